//! Detects transactions whose results each server computes itself instead of reading them from row
//! events. The node runs a consistency check on the affected tables afterwards (protocol 4.11).

use std::collections::BTreeSet;

use crate::body::Query;
use crate::event::{CHECKSUM_LEN, ChecksumAlgorithm, EventHeader, EventType};
use crate::origin::next_event;
use crate::statement::{definition, writes};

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
pub struct Recomputed {
    /// Time at which the transaction created or altered tables, in seconds since the Unix epoch.
    /// Every server stores this same time with the table definition until the table is next
    /// altered.
    pub defined_s: Option<u32>,
    /// Whether any row value in those tables may differ, not only values derived from the
    /// definition, such as generated columns.
    pub rows: bool,
    /// Schemas in which statement-format events wrote rows. An empty name means all schemas.
    pub written: BTreeSet<String>,
    /// Schemas in which tables were renamed, moved or exchanged with a partition.
    pub moved: BTreeSet<String>,
    /// Whether `EXCHANGE PARTITION` moved rows into a table with an older definition time.
    pub exchanged: bool,
}

impl Recomputed {
    /// Analyzes a transaction with checksums, or the start of a large one. Events that cannot be
    /// parsed are ignored.
    #[must_use]
    pub fn of(events: &[u8]) -> Self {
        let mut found = Self::default();
        let mut rest = events;
        // Skip the GTID event.
        let _ = next_event(&mut rest, ChecksumAlgorithm::Crc32);
        let second = EventHeader::parse(rest).map_or(0, |header| header.timestamp);
        let mut stands_alone = true;
        while let Ok((event_type, body)) = next_event(&mut rest, ChecksumAlgorithm::Crc32) {
            match event_type {
                // Fast path: most transactions start with `BEGIN`, followed by row events.
                EventType::QUERY if body.ends_with(b"BEGIN") => stands_alone = false,
                EventType::QUERY => {
                    let Ok(query) = Query::parse_body(body) else {
                        continue;
                    };
                    if stands_alone {
                        found.add_definition(&query, second);
                        stands_alone = false;
                    } else if writes(query.text) {
                        found.written.extend(schemas(&query));
                    }
                }
                // `LOAD DATA`.
                EventType::EXECUTE_LOAD_QUERY => found.written.extend([String::new()]),
                _ => {}
            }
        }
        found
    }

    fn add_definition(&mut self, query: &Query<'_>, second: u32) {
        let definition = definition(query.text);
        self.defined_s = definition.defines.then_some(second);
        self.rows = definition.makes_values;
        self.exchanged = definition.exchanges;
        if definition.renames || definition.exchanges {
            self.moved.extend(schemas(query));
        }
    }

    #[must_use]
    pub fn is_nothing(&self) -> bool {
        *self == Self::default()
    }
}

fn schemas(query: &Query<'_>) -> Vec<String> {
    match query.written_schemas() {
        Some(names) => names.into_iter().map(str::to_owned).collect(),
        None => vec![String::new()],
    }
}

/// Iterator over the types and bodies of consecutive events with checksums. It stops at the first
/// malformed or truncated event.
pub(crate) struct Events<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Events<'a> {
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

    const SECOND: u32 = 1_766_000_000;

    fn builder() -> EventBuilder {
        EventBuilder {
            timestamp: SECOND,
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
            events.extend(builder().query_with(&variables, "", text));
        }
        events
    }

    fn alone(text: &[u8]) -> Recomputed {
        Recomputed::of(&events(&[(text, Some(&["app", "größe"]))]))
    }

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn schemas_that_logged_statements_write_are_as_the_server_names_them() {
        let wrote =
            |statements: &[(&[u8], Option<&[&str]>)]| Recomputed::of(&events(statements)).written;
        let begin: (&[u8], _) = (b"BEGIN", None);
        // With views, triggers and functions, the statement text does not reveal the modified
        // schemas.
        for text in [
            &b"INSERT INTO v VALUES (1)"[..],
            b"SELECT f()",
            b"/* a */ DELETE t FROM t",
        ] {
            let found = wrote(&[begin, (text, Some(&["audit", "app"]))]);
            assert_eq!(found, names(&["app", "audit"]));
        }
        // The server omits the list if there are too many schemas.
        assert_eq!(wrote(&[begin, (b"UPDATE t SET a = 1", None)]), names(&[""]));
        // Rows and statements in one transaction (`binlog_format=MIXED`).
        let mut mixed = events(&[begin]);
        mixed.extend(builder().event(EventType::TABLE_MAP, 0, b"t"));
        let later = events(&[(b"UPDATE t SET a = 1", Some(&["app"]))]);
        let gtid = EventHeader::parse(&later).expect("GTID event should parse").event_size as usize;
        mixed.extend(&later[gtid..]);
        assert_eq!(Recomputed::of(&mixed).written, names(&["app"]));
        // The rows of `CREATE TABLE … SELECT` follow as row events.
        let created = b"CREATE TABLE `t` (`id` int) START TRANSACTION";
        let brackets: [&[u8]; 4] = [b"SAVEPOINT s", b"ROLLBACK TO s", b"COMMIT", created];
        for text in brackets {
            assert!(Recomputed::of(&events(&[begin, (text, None)])).is_nothing());
        }
    }

    #[test]
    fn statements_after_which_each_server_has_values_of_its_own_are_known_by_their_time() {
        for text in [
            &b"ALTER TABLE t ADD id INT AUTO_INCREMENT PRIMARY KEY, RENAME TO u"[..],
            // The statement as sent by a latin1 client.
            b"alter table `gr\xf6\xdfe` add column (id bigint not null auto_increment, key (id))",
            b"/* weekly */ ALTER TABLE x . t MODIFY id SERIAL",
            b"ALTER /*!50000 TABLE */ t ADD u CHAR(36) DEFAULT (UUID())",
            b"ALTER TABLE t ADD r DOUBLE GENERATED ALWAYS AS (a / 3) STORED",
            b"CREATE TABLE u SELECT UUID() FROM t",
        ] {
            let found = alone(text);
            assert_eq!(found.defined_s, Some(SECOND), "{text:?}");
            assert!(found.rows, "{text:?}");
        }
    }

    #[test]
    fn other_definitions_compute_only_what_they_hold() {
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
            let found = alone(text);
            assert_eq!(found.defined_s, Some(SECOND), "{text:?}");
            assert!(!found.rows, "{text:?}");
        }
        for text in [
            &b"BEGIN"[..],
            b"ALTER USER u IDENTIFIED BY 'AUTO_INCREMENT'",
            b"CREATE VIEW v AS SELECT 1",
            b"TRUNCATE t",
            b"GRANT SELECT ON t TO u",
        ] {
            assert!(alone(text).is_nothing(), "{text:?}");
        }
        assert!(Recomputed::of(b"ALTER TABLE").is_nothing());
    }

    #[test]
    fn tables_that_move_are_followed_by_their_schemas() {
        let moved = names(&["app", "größe"]);
        for (text, exchanged) in [
            (&b"RENAME TABLE t TO x.u"[..], false),
            (b"ALTER TABLE t RENAME x.u", false),
            (b"ALTER TABLE p EXCHANGE PARTITION a WITH TABLE t", true),
        ] {
            let found = alone(text);
            assert_eq!((found.moved, found.exchanged), (moved.clone(), exchanged));
        }
    }

    #[test]
    fn damaged_events_compute_nothing_or_something() {
        let whole = events(&[(b"BEGIN", None), (b"UPDATE t SET a = 1", Some(&["app"]))]);
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 0xff;
            let _ = Recomputed::of(&damaged);
            let _ = Recomputed::of(&whole[..at]);
        }
    }
}
