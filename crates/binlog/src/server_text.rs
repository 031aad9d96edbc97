//! Corrects the session context that MySQL logs with statement text that it generated itself, such as the `CREATE TABLE`
//! of a `CREATE TABLE … SELECT`, a `GRANT`, or the head of a `CREATE VIEW`.
//!
//! Such text is in UTF-8 and uses backslash escapes, but the event carries the client's character set and `sql_mode`.
//! A replica would read `für` as `fÃ¼r`, and under `NO_BACKSLASH_ESCAPES` it would double every backslash.

use bytes::Bytes;

use crate::body::{NO_BACKSLASH_ESCAPES, QueryEvent};
use crate::event::{ChecksumAlgorithm, Event, EventHeader, EventType};
use crate::frame::encode_event;

/// Ids of the collations of single-byte character sets. Non-ASCII text in these character sets is
/// practically never valid UTF-8, apart from unlikely sequences such as `Ã¼`.
const SINGLE_BYTE_COLLATIONS: [u16; 50] = [
    2, 4, 5, 7, 8, 9, 14, 15, 16, 20, 21, 22, 23, 25, 26, 27, 29, 30, 31, 34, 36, 40, 41, 42, 44,
    47, 48, 49, 50, 51, 52, 57, 58, 59, 66, 67, 68, 70, 71, 74, 75, 77, 78, 79, 80, 81, 94, 99, 32,
    64,
];
/// Ids of the collations of the East Asian character sets, such as `gbk` and `sjis`. Their text can be valid UTF-8.
const MULTI_BYTE_COLLATIONS: [u16; 19] = [
    1, 12, 13, 19, 24, 28, 84, 85, 86, 87, 88, 91, 95, 96, 97, 98, 248, 249, 250,
];
/// Id of the collation `utf8mb4_0900_ai_ci`.
const UTF8MB4: u16 = 255;
const COMMENT_LINE: &[u8] = b"    COMMENT '";

/// Corrects the character set and `sql_mode` logged with server-generated statement text. Returns
/// the corrected transaction, or `None` if it needs no correction.
///
/// `events` is a complete transaction with checksums.
#[must_use]
pub fn correct_server_text(events: &Bytes) -> Option<Bytes> {
    let mut start = EventHeader::parse(events).ok()?.event_size as usize;
    // For `CREATE TABLE … SELECT`, the definition precedes the row events and may follow a `BEGIN`.
    loop {
        let header = EventHeader::parse(events.get(start..)?).ok()?;
        let end = start.checked_add(header.event_size as usize)?;
        if header.event_type != EventType::QUERY || end > events.len() {
            return None;
        }
        let event = Event::parse(events.slice(start..end), ChecksumAlgorithm::Crc32).ok()?;
        if let Some(changed) = correct_event(&event) {
            return Some([&events[..start], &changed, &events[end..]].concat().into());
        }
        start = end;
    }
}

/// Returns whether the server, not the client, generated the non-ASCII parts of the statement. Many
/// clients declare latin1 but send UTF-8, and their statements must stay unchanged.
fn is_server_generated(text: &[u8]) -> bool {
    let find = |part: &str| {
        let mut parts = text.windows(part.len());
        parts.position(|found| found == part.as_bytes())
    };
    let begins = |start: &str| text.starts_with(start.as_bytes());
    let is_ascii_after = |part| find(part).is_some_and(|at| text[at..].is_ascii());
    begins("CREATE USER ")
        || begins("ALTER USER ")
        // A `GRANT` of a role has no `ON`, and is logged as the client sent it.
        || begins("GRANT ") && find(" ON ").is_some()
        || is_create_select(text)
        // After its name, a view or routine definition is the client's original text, except for a routine's comment.
        || begins("CREATE ALGORITHM=") && is_ascii_after(" AS ")
        || begins("CREATE DEFINER=")
            && (find(" PROCEDURE `").is_some() || find(" FUNCTION `").is_some())
            && find("(").is_some_and(|at| is_ascii_apart_from_comment(&text[at..]))
}

/// The server prints a routine's comment on a line of its own, before the body.
fn is_ascii_apart_from_comment(definition: &[u8]) -> bool {
    let lines = || definition.split(|byte| *byte == b'\n');
    let mut header = lines().take_while(|line| {
        !line
            .get(..5)
            .is_some_and(|word| word.eq_ignore_ascii_case(b"begin"))
    });
    let comment = header.position(|line| line.starts_with(COMMENT_LINE));
    lines()
        .enumerate()
        .all(|(at, line)| line.is_ascii() || Some(at) == comment)
}

fn is_create_select(text: &[u8]) -> bool {
    text.starts_with(b"CREATE TABLE ") && text.ends_with(b" START TRANSACTION")
}

fn correct_event(event: &Event) -> Option<Bytes> {
    let query = QueryEvent::parse(event).ok()?;
    let (charset, sql_mode) = (wrong_charset(&query), wrong_sql_mode(&query));
    charset.or(sql_mode)?;
    let mut body = event.body().to_vec();
    let mut overwrite = |field: &[u8], value: &[u8]| {
        let at = field.as_ptr().addr() - event.body().as_ptr().addr();
        body[at..at + value.len()].copy_from_slice(value);
    };
    if let Some(field) = charset {
        overwrite(field, &UTF8MB4.to_le_bytes());
    }
    if let Some((field, mode)) = sql_mode.zip(query.sql_mode) {
        overwrite(field, &(mode & !NO_BACKSLASH_ESCAPES).to_le_bytes());
    }
    Some(encode_event(
        *event.header(),
        &body,
        ChecksumAlgorithm::Crc32,
    ))
}

/// Returns the event's character set field if it does not match the text.
fn wrong_charset<'a>(query: &QueryEvent<'a>) -> Option<&'a [u8]> {
    let is_utf8 = !query.text.is_ascii() && std::str::from_utf8(query.text).is_ok();
    let charset = query.charset?;
    let client = query.client_collation()?;
    let is_wrong = SINGLE_BYTE_COLLATIONS.contains(&client) && is_server_generated(query.text)
        || MULTI_BYTE_COLLATIONS.contains(&client) && is_create_select(query.text);
    (is_utf8 && is_wrong).then_some(charset)
}

/// Returns the event's `sql_mode` field if it does not match the text.
fn wrong_sql_mode<'a>(query: &QueryEvent<'a>) -> Option<&'a [u8]> {
    let is_wrong = query.sql_mode? & NO_BACKSLASH_ESCAPES != 0 && is_create_select(query.text);
    query.sql_mode_bytes.filter(|_| is_wrong)
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::build::{EventBuilder, any_gtid};

    const LATIN1: u16 = 8;

    /// Builds a GTID event, `BEGIN`, and a statement from a client with the collation `client`.
    fn statement(text: &[u8], client: u16) -> Bytes {
        let builder = EventBuilder::new(1);
        let variables = [&[4][..], &client.to_le_bytes(), &[8, 0, 8, 0]].concat();
        let query = builder.query_with_variables(&variables, "app", text);
        let events = [builder.gtid(any_gtid(), 1, 2), builder.begin("app"), query];
        events.concat().into()
    }

    #[test]
    fn corrects_charset_of_server_generated_text() {
        let text = "CREATE TABLE `t` (\n  `v` enum('für','nein')\n) START TRANSACTION";
        let logged = statement(text.as_bytes(), LATIN1);
        let expected = statement(text.as_bytes(), UTF8MB4);
        assert_eq!(correct_server_text(&logged), Some(expected.clone()));
        const GBK: u16 = 28;
        assert_eq!(
            correct_server_text(&statement(text.as_bytes(), GBK)),
            Some(expected.clone())
        );
        assert_eq!(correct_server_text(&expected), None);
    }

    #[test]
    fn only_generated_create_table_gets_backslash_escapes() {
        let transaction = |text: &str, mode: u64| -> Bytes {
            let builder = EventBuilder::new(1);
            let variables = [&[1][..], &mode.to_le_bytes()].concat();
            let query = builder.query_with_variables(&variables, "app", text.as_bytes());
            [builder.gtid(any_gtid(), 1, 2), query].concat().into()
        };
        let create = r"CREATE TABLE `t` (`e` enum('a\\b'))";
        let generated = format!("{create} START TRANSACTION");
        let logged = |text| transaction(text, NO_BACKSLASH_ESCAPES | 4);
        let corrected = correct_server_text(&logged(&generated));
        assert_eq!(corrected, Some(transaction(&generated, 4)));
        assert_eq!(correct_server_text(&logged(create)), None);
    }

    #[test]
    fn leaves_client_text_unchanged() {
        for text in [
            &b"CREATE TABLE gr\xf6\xdfe (a INT)"[..],
            b"CREATE TABLE t (a INT)",
            "CREATE TABLE `ü` (a INT)".as_bytes(),
            "GRANT `ü` TO app".as_bytes(),
            "CREATE DEFINER=`a`@`%` TRIGGER `ü` BEFORE INSERT ON t FOR EACH ROW SET @a = 1"
                .as_bytes(),
        ] {
            assert_eq!(correct_server_text(&statement(text, LATIN1)), None);
        }
        let intact = statement("CREATE USER `ü`".as_bytes(), LATIN1);
        assert!(correct_server_text(&intact).is_some());
        for len in 0..intact.len() {
            let _ = correct_server_text(&intact.slice(..len));
        }
    }
}
