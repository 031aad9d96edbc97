use crate::body::Query;
use crate::event::{ChecksumAlgorithm, EventType};
use crate::origin::Origin;
use crate::origin::next_event;
use crate::statement::{Words, without_lead};

/// The text of a statement after which a name may stand for a view that did not before. `events` is a transaction with
/// checksums, or the beginning of a large one.
#[must_use]
pub fn new_view(events: &[u8]) -> Option<&[u8]> {
    let text = statement(events)?.text;
    let mut words = Words::new(without_lead(text));
    let first = words.next()?;
    let makes_one = is(first, "RENAME") || !is(first, "DROP") && words.any(|word| is(word, "VIEW"));
    makes_one.then_some(text)
}

/// The text of a statement that makes something that others run: a function, a procedure, a trigger, or a view of functions.
#[must_use]
pub fn new_program(events: &[u8]) -> Option<&[u8]> {
    const KINDS: [&str; 4] = ["FUNCTION", "PROCEDURE", "TRIGGER", "VIEW"];
    /// Behind CREATE, OR REPLACE and the account of the definer.
    const WORDS_MAX: usize = 16;
    let text = statement(events)?.text;
    let mut words = Words::new(without_lead(text));
    let makes = |first| is(first, "CREATE") || is(first, "ALTER") || is(first, "RENAME");
    let is_one = words.next().is_some_and(makes)
        && (words.take(WORDS_MAX)).any(|word| KINDS.iter().any(|kind| is(word, kind)));
    is_one.then_some(text)
}

/// Who executed a transaction that is one statement, and when. None for rows.
#[must_use]
pub fn origin_of_statement(events: &[u8]) -> Option<Origin> {
    statement(events)?;
    Origin::read(events, ChecksumAlgorithm::Crc32).ok()
}

/// How long a transaction that is one statement took its first server, by the clock of its session. 0 for rows.
#[must_use]
pub fn seconds_of_statement(events: &[u8]) -> u32 {
    statement(events).map_or(0, |statement| statement.took_s)
}

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// Of a transaction that is one.
fn statement(events: &[u8]) -> Option<Query<'_>> {
    let mut rest = events;
    // The GTID.
    next_event(&mut rest, ChecksumAlgorithm::Crc32).ok()?;
    let (event_type, body) = next_event(&mut rest, ChecksumAlgorithm::Crc32).ok()?;
    // Most transactions have a short one, and rows behind it.
    if event_type != EventType::QUERY || body.ends_with(b"BEGIN") {
        return None;
    }
    Query::parse_body(body).ok()
}

#[cfg(test)]
mod tests {
    use quorate_types::{Gtid, Uuid};

    use super::*;
    use crate::build::EventBuilder;

    #[test]
    fn only_some_definitions_make_a_view() {
        let source: Uuid = "3e11fa47-71ca-11e1-9e33-c80aa9429562".parse().unwrap();
        let gtid = Gtid {
            source: source.into(),
            sequence: 1,
        };
        let builder = EventBuilder::new(1);
        let is_found = |text: &str| {
            // Without variables and a schema.
            let body = [&[0; 14][..], text.as_bytes()].concat();
            let query = builder.event(EventType::QUERY, 0, &body);
            let events = [&builder.gtid(gtid, 0, 1)[..], &query].concat();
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
