//! Presents an online schema change to a consumer of the feed as one plain `ALTER TABLE` (decision 9).
//!
//! A consumer that replicates only some tables would skip the copy, and then fail on the statement that swaps the
//! tables. The session that makes the change therefore marks its transactions, and adds the `ALTER TABLE` to that
//! statement as a comment. The marks and the comment are stored in Raft logs, so their format must not change.

use bytes::Bytes;

use crate::body::QueryEvent;
use crate::build::EventBuilder;
use crate::event::{ChecksumAlgorithm, EventHeader, EventType};
use crate::frame::encode_event;
use crate::gtid_event::GtidEvent;
use crate::origin::{first_statement, next_event};

/// The `pseudo_thread_id` of a marked session. Only an administrator may set that variable.
pub const HIDDEN_COPY_THREAD_ID: u32 = 0xFFFF_FF51;
/// The `auto_increment_offset` of a marked session, which MySQL logs but ignores because it exceeds the increment. It
/// distinguishes the session from a client that has really been given that thread id.
pub const HIDDEN_COPY_OFFSET: u16 = 51_966;

const COMMENT_START: &str = " /* quorate_plain_alter ";
const COMMENT_END: &str = " */";

/// The statement that is equivalent to a copy, with the settings that `RENAME TABLE` does not log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EquivalentAlter {
    pub text: String,
    /// The value of `CURRENT_TIMESTAMP` for existing rows, in seconds since the Unix epoch.
    pub started_s: u32,
    /// Empty for the server's default.
    pub time_zone: String,
    pub explicit_defaults_for_timestamp: bool,
}

impl EquivalentAlter {
    /// Returns the comment to append to the `RENAME TABLE` that swaps the tables. That statement must run in the
    /// table's schema, with the client's settings.
    #[must_use]
    pub fn to_comment(&self) -> String {
        format!(
            "{COMMENT_START}{} {} {} {}{COMMENT_END}",
            self.started_s,
            self.explicit_defaults_for_timestamp,
            hex::encode(&self.time_zone),
            hex::encode(&self.text)
        )
    }

    /// Reads the comment of [`Self::to_comment`] at the end of `statement`.
    #[must_use]
    pub fn from_comment(statement: &[u8]) -> Option<Self> {
        let statement = str::from_utf8(statement).ok()?.strip_suffix(COMMENT_END)?;
        let mut fields = statement.rsplit_once(COMMENT_START)?.1.split(' ');
        Some(Self {
            started_s: fields.next()?.parse().ok()?,
            explicit_defaults_for_timestamp: fields.next()?.parse().ok()?,
            time_zone: parse_hex(fields.next()?)?,
            text: parse_hex(fields.next()?)?,
        })
    }

    /// Builds the event for this statement from the event of the swap.
    fn to_event(&self, swap_header: EventHeader, swap: &QueryEvent<'_>) -> Option<Bytes> {
        const TIME_ZONE: u8 = 5;
        const EXPLICIT_DEFAULTS: u8 = 16;
        const REQUIRE_PRIMARY_KEY: u8 = 19;
        let explicit_defaults = self.explicit_defaults_for_timestamp.into();
        let mut variables = vec![EXPLICIT_DEFAULTS, explicit_defaults, REQUIRE_PRIMARY_KEY, 0];
        if !self.time_zone.is_empty() {
            variables.extend([TIME_ZONE, self.time_zone.len().try_into().ok()?]);
            variables.extend(self.time_zone.bytes());
        }
        variables.extend(swap.status_variables);
        let schema = str::from_utf8(swap.schema).ok()?;
        let builder = EventBuilder {
            algorithm: ChecksumAlgorithm::Off,
            ..EventBuilder::new(swap_header.server_id)
        };
        let event = builder.query_with_variables(&variables, schema, self.text.as_bytes());
        let header = EventHeader {
            timestamp: self.started_s,
            ..swap_header
        };
        let body = &event[EventHeader::LEN..];
        Some(encode_event(header, body, ChecksumAlgorithm::Crc32))
    }
}

fn parse_hex(digits: &str) -> Option<String> {
    String::from_utf8(hex::decode(digits).ok()?).ok()
}

/// Returns the replacement for a marked transaction: the `ALTER TABLE` for the swap, and an empty transaction with the
/// same GTID for any other. Returns `None` for a transaction that must be sent unchanged.
///
/// `events` is a transaction with checksums, and may end anywhere after its first statement.
#[must_use]
pub fn replace_hidden_copy(events: &[u8]) -> Option<Bytes> {
    let gtid_bytes = EventHeader::parse(events).ok()?.event_size as usize;
    let (gtid_event, rest) = events.split_at_checked(gtid_bytes)?;
    let body = first_statement(rest, ChecksumAlgorithm::Crc32).ok()??;
    if !body.starts_with(&HIDDEN_COPY_THREAD_ID.to_le_bytes()) {
        return None;
    }
    let query = QueryEvent::parse_body(&body).ok()?;
    // A consumer whose initial copy was taken during a change has the temporary schemas.
    let is_cleanup = query.text.starts_with(b"DROP DATABASE IF EXISTS ");
    if query.auto_increment_offset != Some(HIDDEN_COPY_OFFSET) || is_cleanup {
        return None;
    }
    // A change that another cluster made may have begun or ended outside this cluster's log.
    let (gtid_type, gtid) = next_event(&mut &*gtid_event, ChecksumAlgorithm::Crc32).ok()?;
    if !GtidEvent::parse_body(gtid_type, gtid).ok()?.is_original() {
        return None;
    }
    let header = EventHeader::parse(rest).ok()?;
    let is_rename =
        header.event_type == EventType::QUERY && query.text.starts_with(b"RENAME TABLE ");
    if let Some(alter) = EquivalentAlter::from_comment(query.text).filter(|_| is_rename) {
        return Some(
            [gtid_event, &alter.to_event(header, &query)?]
                .concat()
                .into(),
        );
    }
    let builder = EventBuilder {
        timestamp: header.timestamp,
        ..EventBuilder::new(header.server_id)
    };
    let [begin, commit] = ["BEGIN", "COMMIT"].map(|text| builder.query("", text, None));
    Some([gtid_event, &begin, &commit].concat().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::build::any_gtid;

    fn transaction(connection: u32, offset: u16, text: &str) -> Vec<u8> {
        let builder = EventBuilder {
            connection,
            ..EventBuilder::new(1)
        };
        let variables = [&[3, 1, 0][..], &offset.to_le_bytes()].concat();
        let query = builder.query_with_variables(&variables, "shop", text.as_bytes());
        [&builder.gtid(any_gtid(), 0, 1)[..], &query].concat()
    }

    fn marked(text: &str) -> Vec<u8> {
        transaction(HIDDEN_COPY_THREAD_ID, HIDDEN_COPY_OFFSET, text)
    }

    /// Returns the schema and the text of each statement in the replacement.
    fn replaced(events: &[u8]) -> Option<Vec<String>> {
        let replacement = replace_hidden_copy(events)?;
        assert_eq!(replace_hidden_copy(&replacement), None);
        let (mut rest, mut statements) = (&replacement[..], Vec::new());
        next_event(&mut rest, ChecksumAlgorithm::Crc32).unwrap();
        while !rest.is_empty() {
            let (_, body) = next_event(&mut rest, ChecksumAlgorithm::Crc32).unwrap();
            let query = QueryEvent::parse_body(body).unwrap();
            let text = [query.schema, b":", query.text].concat();
            statements.push(String::from_utf8(text).unwrap());
        }
        Some(statements)
    }

    #[test]
    fn swap_becomes_the_alter_and_other_marked_transactions_become_empty() {
        let alter = EquivalentAlter {
            text: "ALTER TABLE t COMMENT 'größe */'".to_owned(),
            started_s: 7,
            time_zone: String::new(),
            explicit_defaults_for_timestamp: true,
        };
        let swap = format!("RENAME TABLE a TO b{}", alter.to_comment());
        assert_eq!(
            replaced(&marked(&swap)).unwrap(),
            [format!("shop:{}", alter.text)]
        );
        for text in ["BEGIN", "RENAME TABLE a TO b", "CREATE TABLE t LIKE u"] {
            assert_eq!(replaced(&marked(text)).unwrap(), [":BEGIN", ":COMMIT"]);
        }
        assert_eq!(replaced(&marked("DROP DATABASE IF EXISTS `x`")), None);
        assert_eq!(replaced(&transaction(9, HIDDEN_COPY_OFFSET, &swap)), None);
        assert_eq!(
            replaced(&transaction(HIDDEN_COPY_THREAD_ID, 2, &swap)),
            None
        );
    }

    #[test]
    fn events_that_end_before_the_statement_are_not_replaced() {
        let events = marked("BEGIN");
        let text_at = events.windows(5).position(|part| part == b"BEGIN").unwrap();
        assert!((0..text_at).all(|len| replace_hidden_copy(&events[..len]).is_none()));
    }
}
