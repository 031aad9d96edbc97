//! Detects the properties of a table DDL statement that need special handling on a replica's
//! applier.

use quorate_sql::{SqlToken, StatementKind, contains_ignore_case};

use crate::body::QueryEvent;
use crate::event::{ChecksumAlgorithm, EventHeader, EventType};
use crate::origin::next_event;
use crate::statement::ddl_effects;

/// A statement that creates, alters, rebuilds or truncates a table.
///
/// The flags are derived from a keyword search, so they may be set without need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableDdlStatementInfo {
    /// Start time of the statement, in seconds since the Unix epoch. Every server records this as
    /// the table's `CREATE_TIME`.
    pub started_s: u32,
    pub adds_foreign_key: bool,
    /// The statement may fill a new column with `CONNECTION_ID()`.
    pub reads_connection_id: bool,
}

impl TableDdlStatementInfo {
    /// Parses a transaction with checksums. Returns `None` for any other kind of transaction, and for malformed events.
    #[must_use]
    pub fn from_events(events: &[u8]) -> Option<Self> {
        let mut rest = events;
        // Skip the GTID event.
        next_event(&mut rest, ChecksumAlgorithm::Crc32).ok()?;
        let started_s = EventHeader::parse(rest).ok()?.timestamp;
        let (event_type, body) = next_event(&mut rest, ChecksumAlgorithm::Crc32).ok()?;
        if event_type != EventType::QUERY || body.ends_with(b"BEGIN") {
            return None;
        }
        let query = QueryEvent::parse_body(body).ok()?;
        let kind = query.kind();
        (ddl_effects(&query).defines_tables || kind == StatementKind::Truncate).then(|| Self {
            started_s,
            // Search the raw text, which holds even if the server generated the statement and logged
            // it with the wrong `sql_mode`.
            adds_foreign_key: contains_ignore_case(query.text, b"REFERENCES"),
            // A column that is merely named `connection_id` is not followed by `(`.
            reads_connection_id: matches!(kind, StatementKind::Alter(_))
                && query.tokens().pairs().any(|(word, next)| {
                    word.is_word("CONNECTION_ID") && next == SqlToken::Symbol(b'(')
                }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::build::{EventBuilder, any_gtid};

    fn events(text: &str) -> Vec<u8> {
        let builder = EventBuilder::new(1);
        let query = builder.query_with_variables(&[], "", text.as_bytes());
        [&builder.gtid(any_gtid(), 0, 1)[..], &query].concat()
    }

    #[test]
    fn derives_flags_from_statement_text() {
        for (text, expected) in [
            (
                "create table c (k int, foreign key (k) references p (id))",
                Some((true, false)),
            ),
            (
                "/* x */ ALTER TABLE c ADD FOREIGN KEY (k) REFERENCES`p`(id)",
                Some((true, false)),
            ),
            (
                "ALTER TABLE t ADD w INT DEFAULT (1 + connection_id /**/ ())",
                Some((false, true)),
            ),
            ("ALTER TABLE t ADD connection_id INT", Some((false, false))),
            (
                "CREATE TABLE t (w INT DEFAULT (CONNECTION_ID()))",
                Some((false, false)),
            ),
            ("TRUNCATE t", Some((false, false))),
            ("GRANT REFERENCES ON t TO u", None),
            ("BEGIN", None),
        ] {
            let ddl = TableDdlStatementInfo::from_events(&events(text));
            let flags = ddl.map(|ddl| (ddl.adds_foreign_key, ddl.reads_connection_id));
            assert_eq!(flags, expected, "{text}");
        }
    }

    #[test]
    fn ignores_events_truncated_before_text() {
        let events = events("ALTER TABLE t ADD w INT");
        let text_at = events.windows(5).position(|part| part == b"ALTER").unwrap();
        assert!(
            (0..=text_at).all(|len| TableDdlStatementInfo::from_events(&events[..len]).is_none())
        );
    }
}
