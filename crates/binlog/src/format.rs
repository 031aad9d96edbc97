//! Parser for the format description event, which starts every binlog file.

use bytes::Bytes;

use crate::event::cursor::Cursor;
use crate::event::{ChecksumAlgorithm, Event, EventError, EventHeader, EventType};

/// A format description event: the server version and the checksum algorithm of the events that
/// follow it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormatDescription {
    pub server_version: String,
    pub algorithm: ChecksumAlgorithm,
    /// The original bytes of the complete event.
    pub raw: Bytes,
}

const VERSION_LEN: usize = 50;
/// Offset of the creation timestamp in the event, after the header, the binlog version and the
/// server version.
pub(crate) const CREATED_OFFSET: usize = EventHeader::LEN + 2 + VERSION_LEN;

impl FormatDescription {
    /// Parses a format description event and verifies its checksum.
    ///
    /// # Errors
    /// If the event has another type, is corrupt, or describes a format other than binlog version 4
    /// with 19-byte headers, which all servers since MySQL 5.0 write.
    pub fn parse(bytes: Bytes) -> Result<Self, EventError> {
        let event = Event::parse(bytes, ChecksumAlgorithm::Off)?;
        event.expect_type(EventType::FORMAT_DESCRIPTION)?;
        let mut cursor = Cursor::new(event.body());
        if cursor.u16()? != 4 {
            return Err(EventError::Malformed("binlog version"));
        }
        let version = cursor.take(VERSION_LEN)?;
        let len = version.iter().position(|byte| *byte == 0);
        let version = &version[..len.unwrap_or(VERSION_LEN)];
        let server_version = std::str::from_utf8(version)
            .map_err(|_| EventError::Malformed("server version"))?
            .to_owned();
        let _created = cursor.u32()?;
        if usize::from(cursor.u8()?) != EventHeader::LEN {
            return Err(EventError::Malformed("header length"));
        }
        let algorithm = match cursor.rest().last().ok_or(EventError::Truncated)? {
            0 => ChecksumAlgorithm::Off,
            1 => ChecksumAlgorithm::Crc32,
            _ => return Err(EventError::Malformed("checksum algorithm")),
        };
        let event = Event::parse(event.bytes().clone(), algorithm)?;
        event.verify_checksum()?;
        Ok(Self {
            server_version,
            algorithm,
            raw: event.bytes().clone(),
        })
    }
}
