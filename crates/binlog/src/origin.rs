//! Reads the commit time and the client connection of a transaction from its first events.

use crate::event::cursor::Cursor;
use crate::event::{ChecksumAlgorithm, EventError, EventHeader, EventType};
use crate::gtid_event::GtidEvent;
use crate::payload::TransactionPayload;

/// The commit time of a transaction and the client connection that committed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitTimeAndConnectionId {
    /// Commit time on the server that wrote these events, in microseconds since the Unix epoch.
    pub commit_us: u64,
    /// `CONNECTION_ID()` of the session that committed the transaction, or `None` if the events do
    /// not record it. This is the session's `pseudo_thread_id`, which can be set to any value.
    pub connection: Option<u32>,
    /// Whether the transaction was first committed on this server. Otherwise an applier or a
    /// replay of `mysqlbinlog` output wrote it, and `connection` was copied from another binlog.
    pub is_original: bool,
}

impl CommitTimeAndConnectionId {
    /// Parses the start of a transaction in binlog format. `events` may be truncated after the
    /// fixed fields of the first statement.
    ///
    /// # Errors
    /// If the transaction does not start with a GTID event, or an event is malformed.
    pub fn parse(events: &[u8], algorithm: ChecksumAlgorithm) -> Result<Self, EventError> {
        let mut rest = events;
        let (first, body) = next_event(&mut rest, algorithm)?;
        let gtid = GtidEvent::parse_body(first, body)?;
        let mut connection = None;
        while !rest.is_empty() {
            connection = match next_event(&mut rest, algorithm)? {
                (EventType::QUERY, body) => Some(Cursor::new(body).u32()?),
                (EventType::TRANSACTION_PAYLOAD, body) => payload_connection_id(body)?,
                // Context events precede the statement that uses them.
                (EventType::INTVAR | EventType::RAND | EventType::USER_VAR, _) => continue,
                _ => None,
            };
            break;
        }
        Ok(Self {
            commit_us: gtid.immediate_commit_us,
            connection,
            is_original: gtid.is_original(),
        })
    }
}

/// Removes the next event from `rest`, and returns its type and body. The body is truncated if
/// `rest` ends inside it.
pub(crate) fn next_event<'a>(
    rest: &mut &'a [u8],
    algorithm: ChecksumAlgorithm,
) -> Result<(EventType, &'a [u8]), EventError> {
    let header = EventHeader::parse(rest)?;
    let size = header.event_size as usize;
    let size_error = || EventError::SizeMismatch {
        len: rest.len(),
        size: header.event_size,
    };
    let end = size.checked_sub(algorithm.len()).ok_or_else(size_error)?;
    let body = rest.get(EventHeader::LEN..end.min(rest.len()));
    let body = body.ok_or_else(size_error)?;
    *rest = rest.get(size..).unwrap_or_default();
    Ok((header.event_type, body))
}

fn payload_connection_id(body: &[u8]) -> Result<Option<u32>, EventError> {
    match TransactionPayload::parse(body)?.first_event() {
        Ok((EventType::QUERY, statement)) => Cursor::new(&statement).u32().map(Some),
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::build::{EventBuilder, any_gtid};

    const CONNECTION: u32 = 70_017;

    fn builder() -> EventBuilder {
        EventBuilder {
            commit_us: 1_766_000_000_000_000,
            connection: CONNECTION,
            ..EventBuilder::new(1)
        }
    }

    fn gtid() -> Bytes {
        builder().gtid(any_gtid(), 0, 1)
    }

    fn query(text: &str) -> Bytes {
        builder().query("app", text, None)
    }

    fn compressed(algorithm: u8, events: &[u8]) -> Bytes {
        let data = zstd::stream::encode_all(events, 3).unwrap();
        // Payload fields: size, compression algorithm, end marker.
        let body = [&[1, 1, data.len() as u8, 2, 1, algorithm, 0][..], &data[..]].concat();
        builder().event(EventType::TRANSACTION_PAYLOAD, 0, &body)
    }

    fn read(events: &[&[u8]]) -> Result<Option<u32>, EventError> {
        let origin = CommitTimeAndConnectionId::parse(&events.concat(), ChecksumAlgorithm::Crc32)?;
        assert_eq!(origin.commit_us, builder().commit_us);
        Ok(origin.connection)
    }

    #[test]
    fn reads_connection_from_first_statement() {
        let variable = builder().event(EventType::INTVAR, 0, &[2; 9]);
        let rows = builder().event(EventType::WRITE_ROWS, 0, &[0; 40]);
        let expected = Ok(Some(CONNECTION));
        assert_eq!(read(&[&gtid(), &query("BEGIN"), &rows]), expected);
        assert_eq!(
            read(&[&gtid(), &variable, &query("CREATE TABLE t")]),
            expected
        );
        assert_eq!(read(&[&gtid(), &compressed(0, &query("BEGIN"))]), expected);
        // The first fragment of a large transaction.
        let long = query(&"x".repeat(400));
        assert_eq!(read(&[&gtid(), &long[..100]]), expected);
    }

    #[test]
    fn connection_is_none_without_readable_statement() {
        let unknown_algorithm = compressed(9, &query("BEGIN"));
        assert_eq!(read(&[&gtid(), &unknown_algorithm]), Ok(None));
        let incident = builder().event(EventType::INCIDENT, 0, &[1, 0, 0]);
        assert_eq!(read(&[&gtid(), &incident]), Ok(None));
        assert_eq!(read(&[&gtid()]), Ok(None));
    }

    #[test]
    fn damaged_events_do_not_panic() {
        let intact = [&gtid()[..], &compressed(0, &query("BEGIN"))].concat();
        for at in 0..intact.len() {
            let mut damaged = intact.clone();
            damaged[at] ^= 0xff;
            let _ = CommitTimeAndConnectionId::parse(&damaged, ChecksumAlgorithm::Crc32);
            let _ = CommitTimeAndConnectionId::parse(&intact[..at], ChecksumAlgorithm::Crc32);
        }
        assert!(
            CommitTimeAndConnectionId::parse(&query("BEGIN"), ChecksumAlgorithm::Crc32).is_err()
        );
        assert!(CommitTimeAndConnectionId::parse(&[], ChecksumAlgorithm::Off).is_err());
    }
}
