//! Detects DDL that creates views and stored programs, so that the node can update its lists of
//! them before its server executes the statement.

use crate::body::Query;
use crate::event::{ChecksumAlgorithm, EventType};
use crate::origin::{Origin, next_event};
use crate::statement::{Words, is_one_of, without_lead};

/// Returns the statement text if the transaction may make a name refer to a new view: any `RENAME`,
/// or a statement other than `DROP` that contains the keyword `VIEW`.
///
/// `events` is a transaction with checksums, or the start of a large one.
#[must_use]
pub fn new_view(events: &[u8]) -> Option<&[u8]> {
    let text = statement(events)?.text;
    let mut words = Words::new(without_lead(text));
    let first = words.next()?;
    let is = |word, name| is_one_of(word, &[name]);
    let makes_one = is(first, "RENAME") || !is(first, "DROP") && words.any(|word| is(word, "VIEW"));
    makes_one.then_some(text)
}

/// Returns the statement text if the transaction may create or alter code that other sessions
/// execute: a function, a procedure, a trigger, or a view (which can call functions).
#[must_use]
pub fn new_program(events: &[u8]) -> Option<&[u8]> {
    const KINDS: [&str; 4] = ["FUNCTION", "PROCEDURE", "TRIGGER", "VIEW"];
    /// Number of words searched for the object kind, which follows `CREATE`, `OR REPLACE` and the
    /// definer's account.
    const WORDS_MAX: usize = 16;
    let text = statement(events)?.text;
    let mut words = Words::new(without_lead(text));
    let makes = |first| is_one_of(first, &["CREATE", "ALTER", "RENAME"]);
    let is_one = words.next().is_some_and(makes)
        && words.take(WORDS_MAX).any(|word| is_one_of(word, &KINDS));
    is_one.then_some(text)
}

/// Returns the connection id and commit time of a transaction that is a standalone statement.
/// Returns `None` for any other transaction.
#[must_use]
pub fn origin_of_statement(events: &[u8]) -> Option<Origin> {
    statement(events)?;
    Origin::read(events, ChecksumAlgorithm::Crc32).ok()
}

/// Returns the transaction's statement if it is a standalone statement.
fn statement(events: &[u8]) -> Option<Query<'_>> {
    let mut rest = events;
    // Skip the GTID event.
    next_event(&mut rest, ChecksumAlgorithm::Crc32).ok()?;
    let (event_type, body) = next_event(&mut rest, ChecksumAlgorithm::Crc32).ok()?;
    // Fast path: most transactions start with `BEGIN`, followed by row events.
    if event_type != EventType::QUERY || body.ends_with(b"BEGIN") {
        return None;
    }
    Query::parse_body(body).ok()
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::build::{EventBuilder, any_gtid};

    #[test]
    fn only_some_definitions_make_a_view() {
        let builder = EventBuilder::new(1);
        let is_found = |text: &str| {
            let query = builder.query_with(&[], "", text.as_bytes());
            let events = [&builder.gtid(any_gtid(), 0, 1)[..], &query].concat();
            new_view(&events) == Some(text.as_bytes())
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
        assert_eq!(new_view(b"damaged"), None);
    }
}
