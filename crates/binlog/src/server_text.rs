//! Definitions that the server wrote itself, such as the `CREATE TABLE` of a `CREATE TABLE … SELECT`, a `GRANT`, or the
//! head of a `CREATE VIEW`. MySQL writes them in UTF-8 and logs the client's character set all the same: a replica reads
//! `für` as `fÃ¼r`.

use bytes::Bytes;

use crate::body::Query;
use crate::event::{ChecksumAlgorithm, Event, EventHeader, EventType};
use crate::frame::frame;

/// Collations of character sets with one byte for a letter. Their own texts are never UTF-8 throughout, but for such as
/// `Ã¼`.
const SINGLE_BYTE: [u16; 50] = [
    2, 4, 5, 7, 8, 9, 14, 15, 16, 20, 21, 22, 23, 25, 26, 27, 29, 30, 31, 34, 36, 40, 41, 42, 44,
    47, 48, 49, 50, 51, 52, 57, 58, 59, 66, 67, 68, 70, 71, 74, 75, 77, 78, 79, 80, 81, 94, 99, 32,
    64,
];
/// utf8mb4_0900_ai_ci.
const UTF8MB4: u16 = 255;

/// Gives the transaction with the character set that its definition is written in, or none if that is the one that it has.
///
/// `events` is a whole transaction with checksums.
#[must_use]
pub fn in_its_character_set(events: &Bytes) -> Option<Bytes> {
    let mut start = EventHeader::parse(events).ok()?.event_size as usize;
    // The rows of a SELECT come behind its definition, and that may come behind a BEGIN.
    loop {
        let header = EventHeader::parse(events.get(start..)?).ok()?;
        let end = start.checked_add(header.event_size as usize)?;
        if header.event_type != EventType::QUERY || end > events.len() {
            return None;
        }
        let event = Event::parse(events.slice(start..end), ChecksumAlgorithm::Crc32).ok()?;
        if let Some(changed) = with_its_character_set(&event) {
            return Some([&events[..start], &changed, &events[end..]].concat().into());
        }
        start = end;
    }
}

/// Clients that say latin1 and send UTF-8 are common: their own texts must stay as they are.
fn is_of_the_server(text: &[u8]) -> bool {
    let place = |part: &str| {
        let mut parts = text.windows(part.len());
        parts.position(|found| found == part.as_bytes())
    };
    let begins = |start: &str| text.starts_with(start.as_bytes());
    let is_ascii_behind = |part| place(part).is_some_and(|at| text[at..].is_ascii());
    begins("CREATE USER ")
        || begins("ALTER USER ")
        // To give a role is logged as it was said.
        || begins("GRANT ") && place(" ON ").is_some()
        || begins("CREATE TABLE ") && text.ends_with(b" START TRANSACTION")
        // Behind its name a view or a routine is as the client defined it.
        || begins("CREATE ALGORITHM=") && is_ascii_behind(" AS ")
        || begins("CREATE DEFINER=")
            && (place(" PROCEDURE `").is_some() || place(" FUNCTION `").is_some())
            && is_ascii_behind("(")
}

fn with_its_character_set(event: &Event) -> Option<Bytes> {
    let query = Query::parse(event).ok()?;
    let is_utf8 = !query.text.is_ascii() && std::str::from_utf8(query.text).is_ok();
    if !is_utf8 || !is_of_the_server(query.text) {
        return None;
    }
    let charset = query.charset?;
    let client = u16::from_le_bytes(*charset.first_chunk()?);
    if !SINGLE_BYTE.contains(&client) {
        return None;
    }
    let at = charset.as_ptr().addr() - event.body().as_ptr().addr();
    let mut body = event.body().to_vec();
    body[at..at + 2].copy_from_slice(&UTF8MB4.to_le_bytes());
    Some(frame(*event.header(), &body, ChecksumAlgorithm::Crc32))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::build::{EventBuilder, any_gtid};

    const LATIN1: u16 = 8;

    /// A statement behind its GTID event.
    fn statement(text: &[u8], client: u16) -> Bytes {
        let builder = EventBuilder::new(1);
        let variables = [&[4][..], &client.to_le_bytes(), &[8, 0, 8, 0]].concat();
        let query = builder.query_with(&variables, "app", text);
        let events = [builder.gtid(any_gtid(), 1, 2), builder.begin("app"), query];
        events.concat().into()
    }

    #[test]
    fn a_text_of_the_server_is_read_as_it_was_written() {
        let text = "CREATE TABLE `t` (\n  `v` enum('für','nein')\n) START TRANSACTION";
        let logged = statement(text.as_bytes(), LATIN1);
        let right = statement(text.as_bytes(), UTF8MB4);
        assert_eq!(in_its_character_set(&logged), Some(right.clone()));
        assert_eq!(in_its_character_set(&right), None);
    }

    #[test]
    fn a_text_of_the_client_stays_in_its_character_set() {
        for text in [
            &b"CREATE TABLE gr\xf6\xdfe (a INT)"[..],
            b"CREATE TABLE t (a INT)",
            "CREATE TABLE `ü` (a INT)".as_bytes(),
            "GRANT `ü` TO app".as_bytes(),
            "CREATE DEFINER=`a`@`%` TRIGGER `ü` BEFORE INSERT ON t FOR EACH ROW SET @a = 1"
                .as_bytes(),
        ] {
            assert_eq!(in_its_character_set(&statement(text, LATIN1)), None);
        }
        let whole = statement("CREATE USER `ü`".as_bytes(), LATIN1);
        assert!(in_its_character_set(&whole).is_some());
        for len in 0..whole.len() {
            let _ = in_its_character_set(&whole.slice(..len));
        }
    }
}
