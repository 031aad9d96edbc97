//! Reconstructs the lost OK packet of an autocommitted statement from the Raft log and the SQL
//! text.
//!
//! If the affected row count or the insert id is uncertain, no response is reconstructed. The log has no warnings, so
//! the response reports none.

use quorate_binlog::{TableAffectedRows, TransactionChangeSummary};
use quorate_types::Gtid;
use tokio::time::timeout;

use crate::TicketedConnection;
use crate::packets::frames::LOGIN_STEP_TIMEOUT;
use crate::session::auto_increment::{AutoIncrementInfo, insert_id, set_insert_id};
use crate::session::relay::SessionRelay;
use crate::sql::autocommit::{AutocommitStatement, InsertStatement};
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
    if was_open || !before.is_empty() {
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
    // A trigger can replace the id, or have it generated.
    if id != 0 && !state.changed_only_rows() {
        return None;
    }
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
    let (name, insert) = match statement {
        AutocommitStatement::Ddl(_) => return None,
        // `CLIENT_FOUND_ROWS` also counts rows that matched but did not change, and those are not
        // logged.
        AutocommitStatement::Update(_) if counts_found => return None,
        AutocommitStatement::Update(table) | AutocommitStatement::Delete(table) => (table, None),
        AutocommitStatement::Insert(insert) => (&insert.table, Some(insert)),
    };
    let table = target_table_effects(name, effects)?;
    if let Some(insert) = insert {
        return inserted_rows(insert, table);
    }
    let rows = match statement {
        AutocommitStatement::Update(_) => table.updated,
        _ => table.deleted,
    };
    let is_certain =
        rows == table.inserted + table.updated + table.deleted && (rows <= 1 || !table.may_cascade);
    is_certain.then_some(rows)
}

/// Returns the affected row count of an `INSERT` or a `REPLACE`, in which a changed row counts twice.
fn inserted_rows(insert: &InsertStatement, table: &TableAffectedRows) -> Option<u64> {
    let (written, is_single) = (
        table.inserted + table.updated,
        insert.values.single_row().is_some(),
    );
    let is_certain = match (insert.replaces, insert.may_update) {
        _ if is_single && written != 1 => false,
        // Among several rows, one that stays as it is may count without being logged.
        (_, true) if !is_single => false,
        (true, _) => table.deleted == 0 || !table.may_cascade,
        (false, true) => table.deleted == 0,
        (false, false) => table.deleted == 0 && table.updated == 0 && written > 0,
    };
    is_certain.then_some(table.inserted + table.deleted + 2 * table.updated)
}

#[cfg(test)]
mod tests;
