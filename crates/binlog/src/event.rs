//! The binlog event envelope: event types, the common header and event checksums.

pub(crate) mod cursor;

use std::fmt;

use bytes::Bytes;

use crate::event::cursor::Cursor;

/// Reason why bytes cannot be parsed as a binlog event of the expected type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EventError {
    #[error("binlog event is truncated")]
    Truncated,
    #[error("invalid binlog event size: the header specifies {size} bytes, got {len}")]
    SizeMismatch { len: usize, size: u32 },
    #[error("binlog event checksum mismatch: stored {found:08x}, computed {expected:08x}")]
    ChecksumMismatch { found: u32, expected: u32 },
    #[error("malformed binlog event: invalid {0}")]
    Malformed(&'static str),
    #[error("unexpected binlog event type: expected {expected:?}, found {found:?}")]
    UnexpectedType {
        expected: EventType,
        found: EventType,
    },
}

/// The type code of a binlog event. Any byte is valid, including codes that this crate does not
/// know.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventType(pub u8);

macro_rules! event_types {
    ($($name:ident = $code:literal),* $(,)?) => {
        impl EventType {
            $(pub const $name: Self = Self($code);)*

            /// Returns the name that MySQL's source code uses for the type, or `None` if this crate
            /// does not know the type.
            #[must_use]
            pub fn name(self) -> Option<&'static str> {
                match self.0 {
                    $($code => Some(stringify!($name)),)*
                    _ => None,
                }
            }
        }
    };
}

event_types! {
    QUERY = 2, STOP = 3, ROTATE = 4, INTVAR = 5, RAND = 13, USER_VAR = 14,
    FORMAT_DESCRIPTION = 15, XID = 16, BEGIN_LOAD_QUERY = 17, EXECUTE_LOAD_QUERY = 18,
    TABLE_MAP = 19, WRITE_ROWS_V1 = 23, UPDATE_ROWS_V1 = 24, DELETE_ROWS_V1 = 25,
    INCIDENT = 26, HEARTBEAT = 27, IGNORABLE = 28, ROWS_QUERY = 29, WRITE_ROWS = 30,
    UPDATE_ROWS = 31, DELETE_ROWS = 32, GTID = 33, ANONYMOUS_GTID = 34, PREVIOUS_GTIDS = 35,
    TRANSACTION_CONTEXT = 36, VIEW_CHANGE = 37, XA_PREPARE = 38, PARTIAL_UPDATE_ROWS = 39,
    TRANSACTION_PAYLOAD = 40, HEARTBEAT_V2 = 41, GTID_TAGGED = 42,
}

impl EventType {
    /// Returns whether events of this type contain row images.
    #[must_use]
    pub fn is_rows(self) -> bool {
        matches!(self.0, 23..=25 | 30..=32 | 39)
    }
}

impl fmt::Debug for EventType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => f.write_str(name),
            None => write!(f, "type {}", self.0),
        }
    }
}

/// The checksum at the end of each binlog event (`binlog_checksum`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ChecksumAlgorithm {
    /// Events have no checksum.
    #[default]
    Off,
    /// Each event ends with a CRC32 (as in zlib) of all its preceding bytes.
    Crc32,
}

impl ChecksumAlgorithm {
    /// Returns the length of the checksum in bytes.
    #[must_use]
    pub fn len(self) -> usize {
        match self {
            Self::Off => 0,
            Self::Crc32 => CHECKSUM_LEN,
        }
    }

    /// Returns the number of bytes after the body of an event of this type. A format description
    /// event has a checksum field even when checksums are off.
    #[inline]
    pub(crate) fn trailer_len(self, event_type: EventType) -> usize {
        match event_type {
            EventType::FORMAT_DESCRIPTION => CHECKSUM_LEN,
            _ => self.len(),
        }
    }

    /// Returns whether the checksum length is zero, that is, whether checksums are off.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self == Self::Off
    }
}

pub(crate) const CHECKSUM_LEN: usize = 4;

/// Header flag on the format description event of a binlog file that has not been closed.
pub const FLAG_BINLOG_IN_USE: u16 = 0x1;
/// Header flag on an event that was generated for the dump stream and is not in any binlog file.
pub const FLAG_ARTIFICIAL: u16 = 0x20;
/// Header flag that allows a server to skip the event if it does not know its type.
pub const FLAG_IGNORABLE: u16 = 0x80;

/// The 19-byte header that starts every binlog event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventHeader {
    pub timestamp: u32,
    pub event_type: EventType,
    pub server_id: u32,
    /// Total size of header, body and checksum, in bytes.
    pub event_size: u32,
    /// End offset of the event in its binlog file, modulo 2^32, or 0 if the event is not in a file.
    pub log_pos: u32,
    pub flags: u16,
}

impl EventHeader {
    pub const LEN: usize = 19;

    /// Parses the header at the start of `bytes`.
    ///
    /// # Errors
    /// If there are fewer than [`EventHeader::LEN`] bytes, or the event size is smaller than the
    /// header.
    pub fn parse(bytes: &[u8]) -> Result<Self, EventError> {
        let mut cursor = Cursor::new(bytes);
        let header = Self {
            timestamp: cursor.u32()?,
            event_type: EventType(cursor.u8()?),
            server_id: cursor.u32()?,
            event_size: cursor.u32()?,
            log_pos: cursor.u32()?,
            flags: cursor.u16()?,
        };
        if (header.event_size as usize) < Self::LEN {
            return Err(EventError::SizeMismatch {
                len: bytes.len(),
                size: header.event_size,
            });
        }
        Ok(header)
    }

    #[must_use]
    pub fn to_bytes(&self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[0..4].copy_from_slice(&self.timestamp.to_le_bytes());
        bytes[4] = self.event_type.0;
        bytes[5..9].copy_from_slice(&self.server_id.to_le_bytes());
        bytes[9..13].copy_from_slice(&self.event_size.to_le_bytes());
        bytes[13..17].copy_from_slice(&self.log_pos.to_le_bytes());
        bytes[17..19].copy_from_slice(&self.flags.to_le_bytes());
        bytes
    }
}

/// One binlog event, backed by exactly the bytes of its header, body and checksum.
#[derive(Clone, PartialEq, Eq)]
pub struct Event {
    header: EventHeader,
    algorithm: ChecksumAlgorithm,
    bytes: Bytes,
}

impl Event {
    /// Parses the header and validates the event size. Use [`Event::verify_checksum`] to check the
    /// checksum.
    ///
    /// # Errors
    /// If the size in the header differs from the length of `bytes`, or leaves no room for the
    /// checksum.
    pub fn parse(bytes: Bytes, algorithm: ChecksumAlgorithm) -> Result<Self, EventError> {
        let header = EventHeader::parse(&bytes)?;
        let trailer_len = algorithm.trailer_len(header.event_type);
        let size = header.event_size as usize;
        if size != bytes.len() || size < EventHeader::LEN + trailer_len {
            return Err(EventError::SizeMismatch {
                len: bytes.len(),
                size: header.event_size,
            });
        }
        Ok(Self {
            header,
            algorithm,
            bytes,
        })
    }

    #[must_use]
    pub fn header(&self) -> &EventHeader {
        &self.header
    }

    #[must_use]
    pub fn event_type(&self) -> EventType {
        self.header.event_type
    }

    /// Returns the complete event, including header and checksum.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the bytes between the header and the checksum.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        let trailer_len = self.algorithm.trailer_len(self.header.event_type);
        &self.bytes[EventHeader::LEN..self.bytes.len() - trailer_len]
    }

    /// Verifies the event's checksum, if it has one.
    ///
    /// # Errors
    /// If the stored checksum does not match the event's bytes.
    pub fn verify_checksum(&self) -> Result<(), EventError> {
        if self.algorithm == ChecksumAlgorithm::Off {
            return Ok(());
        }
        let (content, found) = self
            .bytes
            .split_last_chunk::<CHECKSUM_LEN>()
            .ok_or(EventError::Truncated)?;
        let found = u32::from_le_bytes(*found);
        let expected = event_crc(self.header.event_type, self.header.flags, content);
        if found == expected {
            Ok(())
        } else {
            Err(EventError::ChecksumMismatch { found, expected })
        }
    }

    pub(crate) fn expect_type(&self, expected: EventType) -> Result<(), EventError> {
        match self.event_type() {
            found if found == expected => Ok(()),
            found => Err(EventError::UnexpectedType { expected, found }),
        }
    }
}

impl fmt::Debug for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Event")
            .field("header", &self.header)
            .field("body_bytes", &self.body().len())
            .finish_non_exhaustive()
    }
}

/// Computes the CRC32 of an event's header and body.
///
/// MySQL sets and clears the in-use flag of a format description event in place, without updating
/// the checksum. The checksum is therefore computed with that flag cleared.
pub(crate) fn event_crc(event_type: EventType, flags: u16, content: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    let (head, body) = content.split_at(content.len().min(EventHeader::LEN));
    let cleared = header_for_checksum(event_type, flags, head);
    hasher.update(cleared.as_ref().map_or(head, |cleared| cleared));
    hasher.update(body);
    hasher.finalize()
}

/// Returns the header with the in-use flag cleared for checksumming, or `None` if the header is
/// checksummed unchanged.
pub(crate) fn header_for_checksum(
    event_type: EventType,
    flags: u16,
    head: &[u8],
) -> Option<[u8; EventHeader::LEN]> {
    if event_type != EventType::FORMAT_DESCRIPTION || flags & FLAG_BINLOG_IN_USE == 0 {
        return None;
    }
    let mut cleared: [u8; EventHeader::LEN] = head.try_into().ok()?;
    cleared[17..].copy_from_slice(&(flags & !FLAG_BINLOG_IN_USE).to_le_bytes());
    Some(cleared)
}
