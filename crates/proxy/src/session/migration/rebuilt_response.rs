//! Reconstructs the lost OK packet of an autocommitted statement from the Raft log and the SQL
//! text.
//!
//! If the affected row count or the insert id is uncertain, no response is reconstructed.

use quorate_binlog::{TableAffectedRows, TransactionChangeSummary};
use quorate_types::Gtid;
use tokio::time::timeout;

use crate::TicketedConnection;
use crate::packets::frames::LOGIN_STEP_TIMEOUT;
use crate::session::auto_increment::{AutoIncrementInfo, insert_id, set_insert_id};
use crate::session::relay::SessionRelay;
use crate::sql::autocommit::AutocommitStatement;
use crate::sql::names::TableName;

const CLIENT_FOUND_ROWS: u32 = 1 << 1;

/// The affected row count and the last insert id of an OK packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct OkPacketFields {
    pub(super) rows: u64,
    pub(super) id: u64,
}

/// Reconstructs the response to the last command, whose transactions in the log are `accepted`. If
/// `was_open` is set, the first of them may be an earlier transaction that the command committed
/// implicitly.
pub(super) async fn rebuild_response(
    relay: &mut SessionRelay<'_>,
    accepted: &[Gtid],
    was_open: bool,
    writer: Option<TicketedConnection>,
) -> Option<OkPacketFields> {
    let (state, server) = (&relay.tracker.state, &mut relay.server);
    if !state.command.is_reproducible() || state.command.info().sets_insert_id {
        return None;
    }
    let statement = state.last_statement()?;
    let (last, before) = accepted.split_last()?;
    let outcomes = &relay.proxy.parts.outcomes;
    let effects = outcomes
        .effects(*last, relay.tracker.sent_after, writer)
        .await?;
    if let AutocommitStatement::Ddl(rows) = statement {
        let is_match = effects.is_ddl && before.len() <= usize::from(was_open);
        return is_match.then_some(OkPacketFields { rows, id: 0 });
    }
    if was_open || !before.is_empty() || !effects.is_strict {
        return None;
    }
    let counts_found = state.status.capabilities() & CLIENT_FOUND_ROWS != 0;
    let rows = affected_rows(&statement, &effects, counts_found)?;
    let AutocommitStatement::Insert(insert) = &statement else {
        return Some(OkPacketFields { rows, id: 0 });
    };
    let table = target_table_effects(&insert.table, &effects)?;
    let auto_increment = AutoIncrementInfo::fetch(server, Some(table.schema()), table.name());
    let auto_increment = timeout(LOGIN_STEP_TIMEOUT, auto_increment).await;
    let (id, is_generated) = insert_id(insert, table, &auto_increment.ok()??)?;
    if is_generated {
        // Otherwise the session's next `LAST_INSERT_ID()` would return an older value.
        let set = set_insert_id(server, id);
        timeout(LOGIN_STEP_TIMEOUT, set).await.ok()??;
    }
    Some(OkPacketFields { rows, id })
}

/// Finds the row changes of the statement's target table in its transaction. Returns `None` for a
/// view, because row events name only base tables.
fn target_table_effects<'e>(
    table: &TableName,
    effects: &'e TransactionChangeSummary,
) -> Option<&'e TableAffectedRows> {
    let schema = table.schema.as_ref().unwrap_or(&effects.schema);
    let mut tables = effects.tables.iter();
    tables.find(|candidate| candidate.is_table(schema, &table.name))
}

/// Returns the affected row count of a statement, or `None` if it is uncertain.
///
/// Triggers and functions cannot write to the statement's target table. All row events of that
/// table therefore come from the statement, except for cascades of a self-referencing foreign key.
fn affected_rows(
    statement: &AutocommitStatement,
    effects: &TransactionChangeSummary,
    counts_found: bool,
) -> Option<u64> {
    let (table, is_single) = match statement {
        AutocommitStatement::Ddl(_) => return None,
        // `CLIENT_FOUND_ROWS` also counts rows that matched but did not change, and those are not
        // logged.
        AutocommitStatement::Update(_) if counts_found => return None,
        AutocommitStatement::Update(table) | AutocommitStatement::Delete(table) => (table, false),
        // An insert that updates or replaces existing rows reports a different count.
        AutocommitStatement::Insert(insert)
            if insert.may_update && insert.values.single_row().is_none() =>
        {
            return None;
        }
        AutocommitStatement::Insert(insert) => {
            (&insert.table, insert.values.single_row().is_some())
        }
    };
    let table = target_table_effects(table, effects)?;
    let (rows, others) = match statement {
        AutocommitStatement::Update(_) => (table.updated, table.inserted + table.deleted),
        AutocommitStatement::Delete(_) => (table.deleted, table.inserted + table.updated),
        _ => (table.inserted, table.updated + table.deleted),
    };
    let is_insert = matches!(statement, AutocommitStatement::Insert(_));
    let is_certain = match is_insert {
        true => rows == 1 || rows > 1 && !is_single,
        false => rows <= 1 || !table.may_cascade,
    };
    (others == 0 && is_certain).then_some(rows)
}

#[cfg(test)]
mod tests;
