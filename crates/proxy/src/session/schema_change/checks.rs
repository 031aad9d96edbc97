//! The queries with which the proxy finds out, in the client's own session, whether an online
//! schema change would do the same as the client's statement.

use std::io;

use quorate_mysql_wire::ServerError;
use quorate_types::{GUARD_COLUMN, SchemaChangeSpec};

use crate::packets::internal_query::TextRow;
use crate::packets::response::error_code;
use crate::session::relay::SessionRelay;
use crate::sql::alter::{AlterStatement, can_run_separately};

const TABLE_NOT_LOCKED: u16 = 1100;

/// Returns whether this error of one of the proxy's own queries must end the client's statement.
pub(super) fn is_fatal(error: &[u8]) -> bool {
    let fatal_errors = [ServerError::INTERRUPTED, ServerError::LOCK_WAIT_TIMEOUT];
    error_code(error).is_some_and(|code| fatal_errors.contains(&code))
}

/// Runs one of the proxy's own queries. Returns a row or the payload of the error packet.
async fn run_query(
    relay: &mut SessionRelay<'_>,
    sql: &str,
) -> io::Result<Result<TextRow, Vec<u8>>> {
    relay.state_mut().found_rows.invalidate();
    relay.server.query_row(sql).await
}

/// Returns whether the statements of a multi-statement command may be executed one at a time.
pub(super) async fn may_split(
    relay: &mut SessionRelay<'_>,
    statements: &[&[u8]],
) -> io::Result<bool> {
    let state = relay.state();
    if state.command.info().reads_previous_results()
        || !can_run_separately(statements, state.status.backslash_escapes())
    {
        return Ok(false);
    }
    // Check that the session allows multi-statement commands, and that its character set cannot
    // contain a quote byte inside a multibyte character.
    let probe = "DO 0; SELECT CAST(@@character_set_client AS BINARY) LIMIT 1";
    let row = run_query(relay, probe).await?.unwrap_or_default();
    let is_ascii = statements.iter().all(|text| text.is_ascii());
    Ok(matches!(&row[..], [Some(charset)] if is_ascii || charset.starts_with(b"utf8")))
}

/// Resolves the statement against the session's default database and the settings in `names`.
/// Returns `None` if the node might interpret it differently from the server.
pub(super) async fn resolve_alteration(
    relay: &mut SessionRelay<'_>,
    names: &[&str],
    statement: &AlterStatement<'_>,
    text: &[u8],
) -> io::Result<Option<SchemaChangeSpec>> {
    let columns: String = names
        .iter()
        .map(|name| format!(", CAST(@@SESSION.{name} AS BINARY)"))
        .collect();
    // Cast the values to binary, so that they are not converted to the client's character set.
    let sql = format!(
        "SELECT CAST(DATABASE() AS BINARY), CAST(@@character_set_client AS BINARY){columns} \
         LIMIT 1"
    );
    let row = run_query(relay, &sql).await?.unwrap_or_default();
    let mut values = row.into_iter().map(|value| String::from_utf8(value?).ok());
    let (database, charset) = (values.next().flatten(), values.next().flatten());
    let is_utf8 = charset.is_some_and(|name| name.starts_with("utf8"));
    // The schema name must be ASCII or UTF-8 too, even if it is the default database, because
    // it appears in our own queries.
    let schema = statement.schema.clone().or(database);
    let schema = schema.filter(|schema| is_utf8 || schema.is_ascii() && text.is_ascii());
    let settings = names
        .iter()
        .map(|name| Some(((*name).to_owned(), values.next()??)));
    Ok(schema
        .zip(settings.collect())
        .map(|(schema, settings)| SchemaChangeSpec {
            schema,
            table: statement.table.clone(),
            change: statement.alter_clause(),
            settings,
        }))
}

/// Returns whether other sessions can access the table that `name` refers to: it is not a
/// temporary table, and this session has no `LOCK TABLES` in effect. The inner error is an
/// error packet to return to the client.
pub(super) async fn is_table_shared(
    relay: &mut SessionRelay<'_>,
    name: &str,
) -> io::Result<Result<bool, Vec<u8>>> {
    match run_query(relay, &format!("SHOW CREATE TABLE {name}")).await? {
        Ok(row) if matches!(row.get(1), Some(Some(text)) if text.starts_with(b"CREATE TABLE ")) => {
        }
        Err(error) if is_fatal(&error) => return Ok(Err(error)),
        _ => return Ok(Ok(false)),
    }
    // Under `LOCK TABLES`, reading through an alias that was not locked fails with error 1100.
    // Other errors are ignored: an account that may not read the table cannot lock it either.
    let aliased_read = format!("SELECT 1 FROM {name} AS quorate_asks LIMIT 0");
    Ok(match run_query(relay, &aliased_read).await? {
        Err(error) if is_fatal(&error) => Err(error),
        Err(error) => Ok(error_code(&error) != Some(TABLE_NOT_LOCKED)),
        Ok(_) => Ok(true),
    })
}

/// Returns whether `OPTIMIZE TABLE` certainly rebuilds a table wherever `ANALYZE TABLE` succeeds. The server may instead
/// merge only the full-text indexes, refuse the write, or skip both statements for their GTID.
pub(super) async fn optimize_rebuilds(relay: &mut SessionRelay<'_>) -> io::Result<bool> {
    let sql = "SELECT CAST(CAST(@@SESSION.gtid_next AS BINARY) = _binary'AUTOMATIC' AND NOT (@@GLOBAL.innodb_optimize_fulltext_only \
               OR @@GLOBAL.read_only OR @@SESSION.transaction_read_only) AS BINARY) LIMIT 1";
    let has_locks = relay.state().has_locked_tables();
    Ok(!has_locks && run_query(relay, sql).await? == Ok(vec![Some(b"1".to_vec())]))
}

/// Returns whether an online schema change has altered the table `name` since it was last rebuilt.
/// The inner error is an error packet to return to the client.
pub(super) async fn has_dropped_guard_column(
    relay: &mut SessionRelay<'_>,
    name: &str,
) -> io::Result<Result<bool, Vec<u8>>> {
    // InnoDB renames and hides an instantly dropped column. The second form is from before 8.0.32.
    let sql = format!(
        "SHOW EXTENDED COLUMNS FROM {name} WHERE `Field` LIKE '!hidden!_dropped_v%_{GUARD_COLUMN}' \
         OR `Field` LIKE '{GUARD_COLUMN}_dropped_v%'"
    );
    Ok(match run_query(relay, &sql).await? {
        Err(error) if is_fatal(&error) => Err(error),
        result => Ok(result.is_ok_and(|row| !row.is_empty())),
    })
}
