//! Detects transactions whose results each server computes itself instead of reading them from row
//! events. The node runs a consistency check on the affected tables afterwards (protocol 4.11).

use std::collections::BTreeSet;

use crate::body::QueryEvent;
use crate::event::{CHECKSUM_LEN, ChecksumAlgorithm, EventHeader, EventType};
use crate::origin::next_event;
use crate::statement::{ddl_effects, may_write_rows};

/// The data that may differ between servers after a transaction, because each server computes it
/// independently.
///
/// This applies to an `ALTER TABLE` that assigns new `AUTO_INCREMENT` values, which depend on the
/// order in which a server stores the rows; to values that depend on session settings, such as
/// generated columns and the stopwords of a full-text index; and to anything logged with
/// `binlog_format=STATEMENT`.
///
/// Tables are not identified by name, because the statement text may not reveal them and they can
/// be renamed at any time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NondeterministicChanges {
    /// Time at which the transaction created or altered tables, in seconds since the Unix epoch.
    /// Every server stores this same time with the table definition until the table is next
    /// altered.
    pub ddl_time_s: Option<u32>,
    /// Whether any row value in those tables may differ, not only values derived from the
    /// definition, such as generated columns.
    pub rows_may_differ: bool,
    /// Schemas in which statement-format events wrote rows. An empty name means all schemas.
    pub written_schemas: BTreeSet<String>,
    /// Schemas in which tables were renamed, moved or exchanged with a partition.
    pub moved_schemas: BTreeSet<String>,
    /// Whether `EXCHANGE PARTITION` moved rows into a table with an older definition time.
    pub partition_exchanged: bool,
}

impl NondeterministicChanges {
    /// Analyzes a transaction with checksums, or the start of a large one. Events that cannot be
    /// parsed are ignored.
    #[must_use]
    pub fn from_events(events: &[u8]) -> Self {
        let mut result = Self::default();
        let mut rest = events;
        // Skip the GTID event.
        let _ = next_event(&mut rest, ChecksumAlgorithm::Crc32);
        let timestamp_s = EventHeader::parse(rest).map_or(0, |header| header.timestamp);
        let mut is_standalone = true;
        while let Ok((event_type, body)) = next_event(&mut rest, ChecksumAlgorithm::Crc32) {
            match event_type {
                // Fast path: most transactions start with `BEGIN`, followed by row events.
                EventType::QUERY if body.ends_with(b"BEGIN") => is_standalone = false,
                EventType::QUERY => {
                    let Ok(query) = QueryEvent::parse_body(body) else {
                        continue;
                    };
                    if is_standalone {
                        result.add_ddl(&query, timestamp_s);
                        is_standalone = false;
                    } else if may_write_rows(&query) {
                        result.written_schemas.extend(schemas(&query));
                    }
                }
                // `LOAD DATA`.
                EventType::EXECUTE_LOAD_QUERY => result.written_schemas.extend([String::new()]),
                _ => {}
            }
        }
        result
    }

    fn add_ddl(&mut self, query: &QueryEvent<'_>, timestamp_s: u32) {
        let ddl = ddl_effects(query);
        self.ddl_time_s = ddl.defines_tables.then_some(timestamp_s);
        self.rows_may_differ = ddl.generates_values;
        self.partition_exchanged = ddl.exchanges_partition;
        if ddl.renames_tables || ddl.exchanges_partition {
            self.moved_schemas.extend(schemas(query));
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

fn schemas(query: &QueryEvent<'_>) -> Vec<String> {
    match query.written_schemas() {
        Some(names) => names.into_iter().map(str::to_owned).collect(),
        None => vec![String::new()],
    }
}

/// Iterator over the types and bodies of consecutive events with checksums. It stops at the first
/// malformed or truncated event.
pub(crate) struct EventBodyIter<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for EventBodyIter<'a> {
    type Item = (EventType, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let header = EventHeader::parse(self.0).ok()?;
        let size = header.event_size as usize;
        let body = self
            .0
            .get(EventHeader::LEN..size.checked_sub(CHECKSUM_LEN)?)?;
        self.0 = self.0.get(size..)?;
        Some((header.event_type, body))
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::build::{EventBuilder, any_gtid};

    const TIMESTAMP_S: u32 = 1_766_000_000;

    fn builder() -> EventBuilder {
        EventBuilder {
            timestamp: TIMESTAMP_S,
            ..EventBuilder::new(1)
        }
    }

    /// Builds a transaction from statement texts, each with the modified schemas that the server
    /// logged, if any.
    fn events(statements: &[(&[u8], Option<&[&str]>)]) -> Vec<u8> {
        let mut events = builder().gtid(any_gtid(), 0, 1).to_vec();
        for (text, written) in statements {
            let mut variables = vec![0, 0, 0, 0, 0];
            if let Some(names) = written {
                variables.extend([12, names.len() as u8]);
                for name in *names {
                    variables.extend(name.bytes().chain([0]));
                }
            }
            events.extend(builder().query_with_variables(&variables, "", text));
        }
        events
    }

    fn analyze_standalone(text: &[u8]) -> NondeterministicChanges {
        NondeterministicChanges::from_events(&events(&[(text, Some(&["app", "größe"]))]))
    }

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn takes_written_schemas_from_status_variables() {
        let written_schemas = |statements: &[(&[u8], Option<&[&str]>)]| {
            NondeterministicChanges::from_events(&events(statements)).written_schemas
        };
        let begin: (&[u8], _) = (b"BEGIN", None);
        // With views, triggers and functions, the statement text does not reveal the modified
        // schemas.
        for text in [
            &b"INSERT INTO v VALUES (1)"[..],
            b"SELECT f()",
            b"/* a */ DELETE t FROM t",
        ] {
            let result = written_schemas(&[begin, (text, Some(&["audit", "app"]))]);
            assert_eq!(result, names(&["app", "audit"]));
        }
        // The server omits the list if there are too many schemas.
        assert_eq!(
            written_schemas(&[begin, (b"UPDATE t SET a = 1", None)]),
            names(&[""])
        );
        // Rows and statements in one transaction (`binlog_format=MIXED`).
        let mut mixed = events(&[begin]);
        mixed.extend(builder().event(EventType::TABLE_MAP, 0, b"t"));
        let later = events(&[(b"UPDATE t SET a = 1", Some(&["app"]))]);
        let gtid = EventHeader::parse(&later)
            .expect("GTID event should parse")
            .event_size as usize;
        mixed.extend(&later[gtid..]);
        assert_eq!(
            NondeterministicChanges::from_events(&mixed).written_schemas,
            names(&["app"])
        );
        // The rows of `CREATE TABLE … SELECT` follow as row events.
        let created = b"CREATE TABLE `t` (`id` int) START TRANSACTION";
        let control_statements: [&[u8]; 4] = [b"SAVEPOINT s", b"ROLLBACK TO s", b"COMMIT", created];
        for text in control_statements {
            assert!(
                NondeterministicChanges::from_events(&events(&[begin, (text, None)])).is_empty()
            );
        }
    }

    #[test]
    fn detects_ddl_that_generates_row_values() {
        for text in [
            &b"ALTER TABLE t ADD id INT AUTO_INCREMENT PRIMARY KEY, RENAME TO u"[..],
            // The statement as sent by a latin1 client.
            b"alter table `gr\xf6\xdfe` add column (id bigint not null auto_increment, key (id))",
            b"/* weekly */ ALTER TABLE x . t MODIFY id SERIAL",
            b"ALTER /*!50000 TABLE */ t ADD u CHAR(36) DEFAULT (UUID())",
            b"ALTER TABLE t ADD r DOUBLE GENERATED ALWAYS AS (a / 3) STORED",
            b"CREATE TABLE u SELECT UUID() FROM t",
        ] {
            let result = analyze_standalone(text);
            assert_eq!(result.ddl_time_s, Some(TIMESTAMP_S), "{text:?}");
            assert!(result.rows_may_differ, "{text:?}");
        }
    }

    #[test]
    fn other_ddl_does_not_flag_rows() {
        for text in [
            &b"ALTER TABLE t AUTO_INCREMENT = 100"[..],
            b"ALTER TABLE t AUTO_INCREMENT 100",
            b"ALTER TABLE t ADD note TEXT, ADD FULLTEXT (a)",
            // Deterministic: the binlog records both the timestamp and the time zone.
            b"ALTER TABLE t ADD made DATETIME DEFAULT CURRENT_TIMESTAMP",
            b"CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY)",
            b"CREATE FULLTEXT INDEX i ON t (a)",
            b"OPTIMIZE TABLE t",
        ] {
            let result = analyze_standalone(text);
            assert_eq!(result.ddl_time_s, Some(TIMESTAMP_S), "{text:?}");
            assert!(!result.rows_may_differ, "{text:?}");
        }
        for text in [
            &b"BEGIN"[..],
            b"ALTER USER u IDENTIFIED BY 'AUTO_INCREMENT'",
            b"CREATE VIEW v AS SELECT 1",
            b"TRUNCATE t",
            b"GRANT SELECT ON t TO u",
        ] {
            assert!(analyze_standalone(text).is_empty(), "{text:?}");
        }
        assert!(NondeterministicChanges::from_events(b"ALTER TABLE").is_empty());
    }

    #[test]
    fn records_schemas_of_moved_tables() {
        let moved = names(&["app", "größe"]);
        for (text, exchanged) in [
            (&b"RENAME TABLE t TO x.u"[..], false),
            (b"ALTER TABLE t RENAME x.u", false),
            (b"ALTER TABLE p EXCHANGE PARTITION a WITH TABLE t", true),
        ] {
            let result = analyze_standalone(text);
            assert_eq!(
                (result.moved_schemas, result.partition_exchanged),
                (moved.clone(), exchanged)
            );
        }
    }

    #[test]
    fn damaged_events_do_not_panic() {
        let intact = events(&[(b"BEGIN", None), (b"UPDATE t SET a = 1", Some(&["app"]))]);
        for at in 0..intact.len() {
            let mut damaged = intact.clone();
            damaged[at] ^= 0xff;
            let _ = NondeterministicChanges::from_events(&damaged);
            let _ = NondeterministicChanges::from_events(&intact[..at]);
        }
    }
}
