//! Parses the GTID event that starts each transaction, and adjusts its logical clock for the
//! parallel applier.

use quorate_types::{Gtid, GtidSource, Tag, Uuid};

use crate::event::cursor::Cursor;
use crate::event::{Event, EventError, EventType};

/// The contents of the GTID event that starts a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GtidEvent {
    pub gtid: Gtid,
    /// With `sequence_number`, the logical clock that the parallel applier uses to find
    /// dependencies. Both restart with each binlog file.
    pub last_committed: i64,
    pub sequence_number: i64,
    /// Commit time on the server that first committed the transaction, in microseconds. It is the
    /// same on every server.
    pub original_commit_us: u64,
    /// Commit time on the server that wrote this event, in microseconds.
    pub immediate_commit_us: u64,
    /// Size of the transaction in bytes, including this event, as counted by the server that wrote
    /// it.
    pub transaction_length: u64,
}

const FLAGS_OFFSET: usize = 0;
/// Set for a transaction that has statements or no row events: all DDL, empty transactions, and
/// the second phase of XA transactions.
const MAY_HAVE_STATEMENTS: u8 = 1;
const LOGICAL_CLOCK: u8 = 2;
/// The `last_committed` that makes the applier wait for all earlier transactions.
const UNKNOWN_PARENT: i64 = 0;
const CLOCK_TYPE_OFFSET: usize = 25;
const LAST_COMMITTED_OFFSET: usize = 26;
const SEQUENCE_NUMBER_OFFSET: usize = 34;
/// Offset in the body of a [`EventType::GTID`] event at which the logical clock fields end.
pub const LOGICAL_CLOCK_END: usize = 42;
const SERIALIZATION_VERSION: u64 = 1;

/// Raises `last_committed` in the start of a GTID event's body so that a parallel applier runs at
/// most `max_parallel` transactions concurrently. This only adds dependencies, which is always
/// safe.
///
/// MySQL's applier busy-waits while a transaction is ready to run and all workers are busy
/// (`Mts_submode_logical_clock::get_least_occupied_worker`), for minutes if the replica lags. It
/// sleeps when a transaction waits for a dependency. So `max_parallel` should be the number of
/// applier workers.
///
/// A transaction with statements waits for all earlier ones. Otherwise the applier would roll it
/// back and retry it if it holds a lock that an earlier one needs. After an in-place
/// `ALTER TABLE` on a table whose name needs file name encoding, such as `größe`, InnoDB's
/// dictionary cache then keeps the change (`innobase_dict_cache_reset`), and the retry fails.
pub fn limit_parallelism(body_prefix: &mut [u8; LOGICAL_CLOCK_END], max_parallel: u32) {
    let clock = |at: usize| {
        let bytes = body_prefix[at..at + 8]
            .try_into()
            .expect("slice should have eight bytes");
        i64::from_le_bytes(bytes)
    };
    let (last_committed, sequence_number) =
        (clock(LAST_COMMITTED_OFFSET), clock(SEQUENCE_NUMBER_OFFSET));
    let has_statements = body_prefix[FLAGS_OFFSET] & MAY_HAVE_STATEMENTS != 0;
    let max_parallel = if has_statements { 1 } else { max_parallel };
    let min_last_committed = sequence_number.saturating_sub(max_parallel.into());
    if body_prefix[CLOCK_TYPE_OFFSET] == LOGICAL_CLOCK
        && last_committed != UNKNOWN_PARENT
        && last_committed < min_last_committed
    {
        body_prefix[LAST_COMMITTED_OFFSET..SEQUENCE_NUMBER_OFFSET]
            .copy_from_slice(&min_last_committed.to_le_bytes());
    }
}

impl GtidEvent {
    /// Returns whether the server that wrote this event committed the transaction first, rather
    /// than applying it as a replica.
    #[must_use]
    pub fn is_original(&self) -> bool {
        self.immediate_commit_us == self.original_commit_us
    }

    /// Parses a tagged or untagged GTID event.
    ///
    /// # Errors
    /// If the event has another type or is malformed.
    pub fn parse(event: &Event) -> Result<Self, EventError> {
        Self::parse_body(event.event_type(), event.body())
    }

    /// Parses the body of a tagged or untagged GTID event.
    ///
    /// # Errors
    /// Same as [`GtidEvent::parse`].
    pub fn parse_body(event_type: EventType, body: &[u8]) -> Result<Self, EventError> {
        match event_type {
            EventType::GTID => Self::parse_untagged(body),
            EventType::GTID_TAGGED => Self::parse_tagged(body),
            found => Err(EventError::UnexpectedType {
                expected: EventType::GTID,
                found,
            }),
        }
    }

    fn parse_untagged(body: &[u8]) -> Result<Self, EventError> {
        let mut cursor = Cursor::new(body);
        let _flags = cursor.u8()?;
        let uuid = Uuid(cursor.array()?);
        let sequence = checked_sequence(cursor.u64()?)?;
        let mut parsed = Self {
            gtid: Gtid {
                source: uuid.into(),
                sequence,
            },
            last_committed: 0,
            sequence_number: 0,
            original_commit_us: 0,
            immediate_commit_us: 0,
            transaction_length: 0,
        };
        // Servers before 5.7 end the event here, and servers before 8.0 end it after the logical
        // clock.
        if cursor.is_empty() || cursor.u8()? != LOGICAL_CLOCK {
            return Ok(parsed);
        }
        parsed.last_committed = cursor.u64()? as i64;
        parsed.sequence_number = cursor.u64()? as i64;
        if cursor.is_empty() {
            return Ok(parsed);
        }
        // The highest bit indicates that the original commit time follows. Otherwise both times are
        // equal.
        let immediate = cursor.uint(7)?;
        let has_original = immediate >> 55 == 1;
        parsed.immediate_commit_us = immediate & !(1 << 55);
        parsed.original_commit_us = match has_original {
            true => cursor.uint(7)?,
            false => immediate,
        };
        if !cursor.is_empty() {
            parsed.transaction_length = cursor.lenenc()?;
        }
        Ok(parsed)
    }

    /// Parses a tagged GTID event, which uses MySQL's serialization library: version, message size
    /// and last mandatory field, then pairs of field number and value in ascending order. Absent
    /// fields are omitted.
    fn parse_tagged(body: &[u8]) -> Result<Self, EventError> {
        let mut cursor = Cursor::new(body);
        if cursor.varlen()? != SERIALIZATION_VERSION {
            return Err(EventError::Malformed("serialization version"));
        }
        let size = cursor.varlen()?;
        if usize::try_from(size).ok() != Some(body.len()) {
            return Err(EventError::Malformed("message size"));
        }
        let last_mandatory = cursor.varlen()?;
        let (mut uuid, mut tag, mut sequence) = (None, Tag::EMPTY, None);
        let (mut last_committed, mut sequence_number) = (0, 0);
        let (mut immediate, mut original, mut length) = (0, None, 0);
        let mut next_field = 0;
        while !cursor.is_empty() {
            let field = cursor.varlen()?;
            if field < next_field {
                return Err(EventError::Malformed("field order"));
            }
            next_field = field.saturating_add(1);
            match field {
                1 => uuid = Some(varlen_uuid(&mut cursor)?),
                2 => sequence = Some(cursor.varlen_signed()? as u64),
                3 => tag = varlen_tag(&mut cursor)?,
                4 => last_committed = cursor.varlen_signed()?,
                5 => sequence_number = cursor.varlen_signed()?,
                6 => immediate = cursor.varlen()?,
                7 => original = Some(cursor.varlen()?),
                8 => length = cursor.varlen()?,
                // Flags, server versions, group commit ticket.
                0 | 9..=11 => drop(cursor.varlen()?),
                unknown if unknown <= last_mandatory => {
                    return Err(EventError::Malformed("field (unknown but mandatory)"));
                }
                // Fields do not encode their length, so nothing after an unknown field can be
                // parsed.
                _ => break,
            }
        }
        let missing = EventError::Malformed("tagged GTID");
        Ok(Self {
            gtid: Gtid {
                source: GtidSource {
                    uuid: uuid.ok_or(missing)?,
                    tag,
                },
                sequence: checked_sequence(sequence.ok_or(missing)?)?,
            },
            last_committed,
            sequence_number,
            original_commit_us: original.unwrap_or(immediate),
            immediate_commit_us: immediate,
            transaction_length: length,
        })
    }
}

fn checked_sequence(sequence: u64) -> Result<u64, EventError> {
    match sequence {
        1..=Gtid::SEQUENCE_LAST => Ok(sequence),
        _ => Err(EventError::Malformed("GTID sequence number")),
    }
}

/// Reads a UUID. Each byte is encoded as a separate variable-length integer, so values from 128
/// take two bytes.
fn varlen_uuid(cursor: &mut Cursor<'_>) -> Result<Uuid, EventError> {
    let mut uuid = [0; 16];
    for byte in &mut uuid {
        *byte = u8::try_from(cursor.varlen()?).map_err(|_| EventError::Malformed("UUID"))?;
    }
    Ok(Uuid(uuid))
}

fn varlen_tag(cursor: &mut Cursor<'_>) -> Result<Tag, EventError> {
    let malformed = EventError::Malformed("tag");
    let len = usize::try_from(cursor.varlen()?).map_err(|_| malformed)?;
    let text = cursor.take(len)?;
    if text.is_empty() {
        return Ok(Tag::EMPTY);
    }
    let text = std::str::from_utf8(text).map_err(|_| malformed)?;
    text.parse().map_err(|_| malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_dependency_only_above_parallelism_limit() {
        let limited = |kind: u8, last_committed: i64, sequence_number: i64| {
            let mut body_prefix = [6; LOGICAL_CLOCK_END];
            body_prefix[CLOCK_TYPE_OFFSET] = kind;
            body_prefix[LAST_COMMITTED_OFFSET..][..8]
                .copy_from_slice(&last_committed.to_le_bytes());
            body_prefix[SEQUENCE_NUMBER_OFFSET..].copy_from_slice(&sequence_number.to_le_bytes());
            let before = body_prefix;
            limit_parallelism(&mut body_prefix, 4);
            assert_eq!(
                body_prefix[..LAST_COMMITTED_OFFSET],
                before[..LAST_COMMITTED_OFFSET]
            );
            assert_eq!(
                body_prefix[SEQUENCE_NUMBER_OFFSET..],
                before[SEQUENCE_NUMBER_OFFSET..]
            );
            i64::from_le_bytes(
                body_prefix[LAST_COMMITTED_OFFSET..][..8]
                    .try_into()
                    .unwrap(),
            )
        };
        assert_eq!(limited(LOGICAL_CLOCK, 1, 100), 96);
        assert_eq!(limited(LOGICAL_CLOCK, UNKNOWN_PARENT, 100), UNKNOWN_PARENT);
        assert_eq!(limited(LOGICAL_CLOCK, 97, 100), 97);
        assert_eq!(limited(LOGICAL_CLOCK, 1, 5), 1);
        assert_eq!(limited(LOGICAL_CLOCK, 1, i64::MIN), 1);
        // With another clock type the meaning of these bytes is unknown, so they stay unchanged.
        assert_eq!(limited(1, 1, 100), 1);
    }
}
