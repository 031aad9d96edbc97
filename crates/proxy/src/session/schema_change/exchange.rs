//! Makes `EXCHANGE PARTITION` work on a table that an online schema change has altered.
//!
//! The cutover drops a guard column instantly (decision 9), and InnoDB refuses to exchange such a
//! table until it is rebuilt.

use quorate_sql::contains_ignore_case;

use super::AlterOutcome;
use super::checks::has_dropped_guard_column;
use super::info::mark_plain;
use crate::packets::response::error_code;
use crate::session::error::Interrupt;
use crate::session::relay::SessionRelay;

/// MySQL's `ER_PARTITION_EXCHANGE_DIFFERENT_OPTION`.
const DIFFERENT_OPTION: u16 = 1731;
/// The attribute that this error names if a table has a row version. It is not translated.
const INSTANT_COLUMNS: &[u8] = b"INSTANT COLUMN";

/// Handles the statement `sql`, which exchanges a partition between `tables`, and which the server
/// must execute itself for `reason`.
///
/// Returns `Plain` only if the statement has not been executed, or has certainly failed: a second
/// exchange would undo the first.
pub(super) async fn prepare_exchange(
    relay: &mut SessionRelay<'_>,
    sql: &str,
    tables: [String; 2],
    reason: String,
    may_rebuild: bool,
) -> Result<AlterOutcome, Interrupt> {
    // Check before the statement, because a query after it would clear its diagnostics.
    let mut altered = Vec::new();
    for table in tables {
        match has_dropped_guard_column(relay, &table).await? {
            Ok(true) => altered.push(table),
            Ok(false) => {}
            Err(error) => return Ok(AlterOutcome::Response(error)),
        }
    }
    if altered.is_empty() {
        return Ok(AlterOutcome::Plain(reason));
    }
    // The server checks the privileges and the definitions first, so a statement that is wrong
    // in these respects causes no rebuild.
    let mut response = execute(relay, sql).await?;
    if error_code(&response) != Some(DIFFERENT_OPTION)
        || !contains_ignore_case(&response, INSTANT_COLUMNS)
    {
        return Ok(AlterOutcome::Response(mark_plain(response, &reason)));
    }
    // The statement committed the open transaction, but an error packet does not report that.
    relay.state_mut().status.on_transaction_ended();
    let names = altered.join(" and ");
    if !may_rebuild {
        let remedy = format!(
            ". Quorate: after an online schema change, rebuild {names} with ALTER TABLE ... FORCE, \
             ALGORITHM=INPLACE, or set applications.alter_table to online_or_plain"
        );
        response.extend_from_slice(remedy.as_bytes());
        return Ok(AlterOutcome::Response(response));
    }
    // This must precede the rebuild. If the server is lost, the rebuild's transaction in the Raft
    // log would otherwise be taken for the exchange.
    relay.state_mut().commits.mark_missed_commit();
    for table in &altered {
        let rebuild = format!("ALTER TABLE {table} FORCE, ALGORITHM=INPLACE");
        let response = execute(relay, &rebuild).await?;
        if error_code(&response).is_some() {
            return Ok(AlterOutcome::Response(response));
        }
    }
    Ok(AlterOutcome::Plain(format!(
        "rebuilt {names} to remove the row version of an online schema change"
    )))
}

/// Executes a statement that may take long. Returns the payload of its OK or error packet.
async fn execute(relay: &mut SessionRelay<'_>, sql: &str) -> Result<Vec<u8>, Interrupt> {
    let (lost, execution) = (relay.server_lost(), relay.server.execute(sql));
    relay.client.wait_for(lost, execution).await
}
