//! Checks that the transactions with a session's connection id are what its lost command would have
//! written.
//!
//! A privileged connection can set `pseudo_thread_id` to that id, and its binlog events do not show
//! that it did (A45). So the id alone does not prove that the command committed.

use quorate_binlog::{TableAffectedRows, TransactionChangeSummary};
use quorate_types::Gtid;
use tokio::time::timeout;

use crate::packets::frames::LOGIN_STEP_TIMEOUT;
use crate::session::auto_increment::name_literal;
use crate::session::relay::SessionRelay;
use crate::session::server::BackendSession;
use crate::session::state::{SessionState, statement_id};
use crate::sql::analysis::{StatementCommitBehavior, StatementKind};
use crate::sql::logged_form::{ColumnRef, ExpectedRow, RowChangeKind, may_be_logged_as};
use crate::sql::{SqlToken, SqlTokenizer};

/// A statement commits at most the open transaction and then its own.
const MAX_TRANSACTIONS: usize = 2;

/// Returns whether the last command may have committed exactly these transactions. If not, its
/// outcome is unknown. `was_open` is whether a transaction was open before the command.
pub(super) async fn fits_last_command(
    relay: &mut SessionRelay<'_>,
    accepted: &[Gtid],
    was_open: bool,
) -> bool {
    if accepted.len() > MAX_TRANSACTIONS {
        return false;
    }
    let (state, server) = (&relay.tracker.state, &mut relay.server);
    let (outcomes, after) = (&relay.proxy.parts.outcomes, relay.tracker.sent_after);
    let mut transactions = Vec::new();
    for gtid in accepted {
        transactions.push(outcomes.effects(*gtid, after).await);
    }
    if !has_expected_form(state, &transactions, was_open) {
        return false;
    }
    let (Some(expected), [Some(effects)]) = (expected_row(state), transactions.as_slice()) else {
        return true;
    };
    let Some(table) = changed_table(&expected, effects) else {
        return false;
    };
    let positions = timeout(
        LOGIN_STEP_TIMEOUT,
        column_positions(server, &expected, table),
    )
    .await;
    let positions = positions.ok().flatten();
    positions.is_some_and(|positions| has_expected_values(&expected, table, &positions))
}

/// Returns whether the number and the kinds of the transactions fit the last command. A transaction
/// is `None` if its events could not be summarized.
fn has_expected_form(
    state: &SessionState,
    transactions: &[Option<TransactionChangeSummary>],
    was_open: bool,
) -> bool {
    use StatementKind as Kind;
    let (info, Some(tokens)) = (state.command.info(), state.last_tokens()) else {
        return false;
    };
    // A procedure and a multi-statement command may have been interrupted after any commit.
    if info.kind == Kind::Call || tokens.contains(&SqlToken::Symbol(b';')) {
        return false;
    }
    let writes_rows = match info.kind {
        Kind::Insert | Kind::Replace | Kind::Update | Kind::Delete | Kind::Load => true,
        kind => kind == Kind::Query && !info.is_read_only,
    };
    if writes_rows {
        // DML commits only under autocommit, but an error may have ended a transaction unnoticed.
        let may_commit = state.status.autocommits() || state.status.is_stale();
        return may_commit
            && matches!(transactions, [Some(effects)] if names_any_table(&tokens, effects));
    }
    if info.commit_effect == StatementCommitBehavior::Transactional {
        return false;
    }
    let own = match transactions {
        [first, rest @ ..] if was_open && first.as_ref().is_none_or(|first| !first.is_ddl) => rest,
        _ => transactions,
    };
    match own {
        [] => true,
        [Some(effects)] => {
            let logged = SqlTokenizer::new(&effects.statement, state.status.backslash_escapes());
            effects.is_ddl && may_be_logged_as(info.kind, &tokens, &logged.collect::<Vec<_>>())
        }
        // `CREATE TABLE ... SELECT` and annotated statements have no summary.
        [None] => matches!(info.kind, Kind::Create(_) | Kind::Alter(_)),
        _ => false,
    }
}

/// Returns whether a statement names a table whose rows the transaction may have changed. DDL has no
/// such table.
fn names_any_table(tokens: &[SqlToken<'_>], effects: &TransactionChangeSummary) -> bool {
    let mut names = tokens.iter().filter_map(SqlToken::identifier);
    names.any(|name| {
        let mut tables = effects.tables.iter();
        tables.any(|table| table.name().eq_ignore_ascii_case(&name))
    })
}

/// Predicts the first changed row from the last command's text and parameters.
fn expected_row(state: &SessionState) -> Option<ExpectedRow> {
    let literals = state.command.complete().and_then(|payload| {
        let prepared = state.prepared.get(statement_id(payload)?)?;
        prepared.parameter_literals(payload, state.status.has_attributes())
    });
    let mut literals = literals.iter().flatten();
    let mut tokens = Vec::new();
    for token in state.last_tokens()? {
        let is_parameter = token == SqlToken::Symbol(b'?');
        match is_parameter.then(|| literals.next()).flatten() {
            Some(literal) => tokens.extend(SqlTokenizer::new(literal, false)),
            None => tokens.push(token),
        }
    }
    ExpectedRow::parse(&tokens)
}

/// Returns the statement's table, if the transaction changed it in the expected way. Finds nothing
/// for a view, because row events name only base tables.
fn changed_table<'e>(
    expected: &ExpectedRow,
    effects: &'e TransactionChangeSummary,
) -> Option<&'e TableAffectedRows> {
    let schema = expected.table.schema.as_ref().unwrap_or(&effects.schema);
    let table = effects.tables.iter().find(|table| {
        // With `lower_case_table_names`, the binlog has the names in lowercase.
        table.schema().eq_ignore_ascii_case(schema)
            && table.name().eq_ignore_ascii_case(&expected.table.name)
    })?;
    let total = table.inserted + table.updated + table.deleted;
    let is_expected = match expected.kind {
        // Only a trigger or a function has changed rows.
        _ if total == 0 => true,
        RowChangeKind::Insert => table.inserted == total,
        RowChangeKind::Upsert => table.inserted + table.updated > 0,
        RowChangeKind::Update => table.updated == total,
        RowChangeKind::Delete => table.deleted > 0 && table.inserted == 0,
    };
    is_expected.then_some(table)
}

/// Returns the names of the columns with an expected value, those of the old row first.
fn column_names(expected: &ExpectedRow) -> Vec<&[u8]> {
    let all = expected.old.iter().chain(&expected.new);
    let names = all.filter_map(|(column, _)| match column {
        ColumnRef::Name(name) => Some(name.as_slice()),
        ColumnRef::Position { .. } => None,
    });
    names.collect()
}

/// Looks up the one-based position of each of [`column_names`], or 0 if it is no visible column.
/// Row events do not record the names.
async fn column_positions(
    server: &mut BackendSession,
    expected: &ExpectedRow,
    table: &TableAffectedRows,
) -> Option<Vec<usize>> {
    let mut fields = Vec::new();
    for name in column_names(expected) {
        let name = name_literal(name);
        fields.push(format!(
            "MAX(IF(COLUMN_NAME = {name}, ORDINAL_POSITION, 0))"
        ));
    }
    if fields.is_empty() {
        return Some(Vec::new());
    }
    let sql = format!(
        "SELECT CONCAT_WS(' ', {}) FROM information_schema.COLUMNS \
         WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {}",
        fields.join(", "),
        name_literal(table.schema()),
        name_literal(table.name()),
    );
    let response: String = server.query_value(&sql).await.ok()??;
    response
        .split(' ')
        .map(|field| field.parse().ok())
        .collect()
}

/// Returns whether the first changed row has the values that the statement's constants demand.
fn has_expected_values(
    expected: &ExpectedRow,
    table: &TableAffectedRows,
    positions: &[usize],
) -> bool {
    let is_other_row = match expected.kind {
        RowChangeKind::Insert => false,
        RowChangeKind::Upsert => table.updated > 0,
        // A foreign key may refer to its own table, and its changes may be logged first.
        RowChangeKind::Update | RowChangeKind::Delete => {
            table.may_cascade && table.updated + table.deleted > 1
        }
    };
    let mut positions = positions.iter();
    let old = expected.old.iter().map(|one| (one, &table.first_old_row));
    let new = expected.new.iter().map(|one| (one, &table.first_new_row));
    let differs = old.chain(new).any(|((column, value), row)| {
        let index = match column {
            ColumnRef::Name(_) => positions.next().and_then(|at| at.checked_sub(1)),
            // Invisible columns take no value, and would shift the positions.
            ColumnRef::Position { index, count } => {
                (*count == table.column_count()).then_some(*index)
            }
        };
        row.as_ref()
            .zip(index)
            .is_some_and(|(row, index)| row.differs_from(index, value))
    });
    is_other_row || !differs
}

#[cfg(test)]
mod tests;
