//! Detects DDL that creates views and stored programs, so that the node can update its lists of
//! them before its server executes the statement.

use crate::recomputed::EventBodyIter;
use quorate_sql::{DdlTarget, SqlToken, StatementKind};

use crate::body::QueryEvent;
use crate::event::{ChecksumAlgorithm, EventType};
use crate::origin::{CommitTimeAndConnectionId, next_event};

/// Returns the statement text if the transaction may make a name refer to a new view: any `RENAME`,
/// or a statement other than `DROP` that contains the keyword `VIEW`.
///
/// `events` is a transaction with checksums, or the start of a large one.
#[must_use]
pub fn view_ddl_text(events: &[u8]) -> Option<&[u8]> {
    let query = standalone_statement(events)?;
    let may_create_view = match query.kind() {
        StatementKind::Rename => true,
        StatementKind::Drop(_) => false,
        _ => query.tokens().any(|token| token.is_word("VIEW")),
    };
    may_create_view.then_some(query.text)
}

/// Returns the statement text if the transaction may create or alter code that other sessions
/// execute: a function, a procedure, a trigger, a view (which can call functions), or a default that uses
/// `CONNECTION_ID()`.
#[must_use]
pub fn stored_program_ddl_text(events: &[u8]) -> Option<&[u8]> {
    const KINDS: [&str; 4] = ["FUNCTION", "PROCEDURE", "TRIGGER", "VIEW"];
    /// Number of tokens searched for the object kind, which follows `CREATE`, `OR REPLACE` and the
    /// definer's account.
    const TOKENS_MAX: usize = 17;
    let query = standalone_statement(events)?;
    let is_definition = matches!(
        query.kind(),
        StatementKind::Create(_) | StatementKind::Alter(_) | StatementKind::Rename
    );
    let names_program = || {
        query
            .tokens()
            .take(TOKENS_MAX)
            .any(|token| token.is_any(&KINDS))
    };
    let calls_connection_id = || {
        let mut pairs = query.tokens().pairs();
        pairs.any(|(name, next)| name.is_word("connection_id") && next == SqlToken::Symbol(b'('))
    };
    (is_definition && (names_program() || calls_connection_id())).then_some(query.text)
}

/// Returns the text of a statement that defines, renames or drops a table or an index, including `CREATE TABLE … SELECT`.
#[must_use]
pub fn table_ddl_text(events: &[u8]) -> Option<&[u8]> {
    use DdlTarget::{Index, Table};
    use StatementKind::{Alter, Create, Drop, Rename};
    // The statement follows the GTID event, and possibly a `BEGIN`.
    let mut first = EventBodyIter(events).take(3);
    let (_, body) =
        first.find(|(kind, body)| *kind == EventType::QUERY && !body.ends_with(b"\0BEGIN"))?;
    let query = QueryEvent::parse_body(body).ok()?;
    let is_index = || {
        query
            .tokens()
            .nth(2)
            .is_some_and(|token| token.is_word("INDEX"))
    };
    match query.kind() {
        Create(Table | Index) | Alter(Table) | Drop(Table | Index) | Rename => Some(query.text),
        // `CREATE UNIQUE INDEX`.
        Create(_) => is_index().then_some(query.text),
        _ => None,
    }
}

/// Returns the connection id and commit time of a transaction that is a standalone statement.
/// Returns `None` for any other transaction.
#[must_use]
pub fn origin_of_statement(events: &[u8]) -> Option<CommitTimeAndConnectionId> {
    standalone_statement(events)?;
    CommitTimeAndConnectionId::parse(events, ChecksumAlgorithm::Crc32).ok()
}

/// Returns whether the transaction is one statement, which every server executes itself.
#[must_use]
pub fn is_standalone_statement(events: &[u8]) -> bool {
    standalone_statement(events).is_some()
}

/// Returns whether the transaction is one statement whose result can depend on settings. The parts of an XA transaction are not.
#[must_use]
pub fn may_read_settings(events: &[u8]) -> bool {
    standalone_statement(events).is_some_and(|query| !query.text.starts_with(b"XA "))
}

/// Returns the transaction's statement if it is a standalone statement.
pub(crate) fn standalone_statement(events: &[u8]) -> Option<QueryEvent<'_>> {
    let mut rest = events;
    // Skip the GTID event.
    next_event(&mut rest, ChecksumAlgorithm::Crc32).ok()?;
    let (event_type, body) = next_event(&mut rest, ChecksumAlgorithm::Crc32).ok()?;
    // Fast path: most transactions start with `BEGIN`, followed by row events. A NUL precedes the text.
    if event_type != EventType::QUERY || body.ends_with(b"\0BEGIN") {
        return None;
    }
    QueryEvent::parse_body(body).ok()
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::build::{EventBuilder, any_gtid};

    #[test]
    fn detects_only_ddl_that_may_create_view() {
        let builder = EventBuilder::new(1);
        let is_found = |text: &str| {
            let query = builder.query_with_variables(&[], "", text.as_bytes());
            let events = [&builder.gtid(any_gtid(), 0, 1)[..], &query].concat();
            view_ddl_text(&events) == Some(text.as_bytes())
        };
        for text in [
            "CREATE ALGORITHM=UNDEFINED DEFINER=`a`@`%` SQL SECURITY DEFINER VIEW `v` AS select 1 AS `1`",
            "ALTER VIEW v AS select 1 AS `1`",
            "rename table v to w",
            "/* deploy */ RENAME TABLE v TO w",
        ] {
            assert!(is_found(text), "{text}");
        }
        for text in [
            "BEGIN",
            "DROP VIEW v",
            "CREATE TABLE t (views INT)",
            "ALTER TABLE t RENAME COLUMN a TO b",
        ] {
            assert!(!is_found(text), "{text}");
        }
        assert_eq!(view_ddl_text(b"damaged"), None);
    }
}
