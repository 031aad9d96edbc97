//! The event that has the others of a transaction in it, compressed.

use std::io::{Error, ErrorKind, Read, Result};

use bytes::Bytes;

use crate::body::Query;
use crate::build::EventBuilder;
use crate::checksum::HEAD_BYTES;
use crate::event::cursor::Cursor;
use crate::event::{EventError, EventHeader, EventType};

/// Memory to unpack with, as a power of two: that of all usual levels.
pub(crate) const WINDOW_LOG_MAX: u32 = 23;

/// Fields, each with number and length, then the data.
pub(crate) struct Payload<'a> {
    is_zstd: bool,
    data: &'a [u8],
}

impl<'a> Payload<'a> {
    pub(crate) fn parse(body: &'a [u8]) -> std::result::Result<Self, EventError> {
        const END: u64 = 0;
        const ALGORITHM: u64 = 2;
        const ZSTD: u64 = 0;
        let mut cursor = Cursor::new(body);
        let mut algorithm = ZSTD;
        loop {
            let field = cursor.lenenc()?;
            if field == END {
                break;
            }
            let value = cursor.lenenc_bytes()?;
            if field == ALGORITHM {
                algorithm = Cursor::new(value).lenenc()?;
            }
        }
        Ok(Self {
            is_zstd: algorithm == ZSTD,
            data: cursor.rest(),
        })
    }

    /// The compressed bytes, unless they use another algorithm than zstd.
    pub(crate) fn zstd_data(&self) -> Option<&'a [u8]> {
        self.is_zstd.then_some(self.data)
    }

    /// The events, which have no checksums. How many bytes come is not known before.
    pub(crate) fn unpack(&self) -> Result<impl Read + 'a> {
        if !self.is_zstd {
            return Err(Error::from(ErrorKind::Unsupported));
        }
        let mut decoder = zstd::stream::read::Decoder::with_buffer(self.data)?;
        decoder.window_log_max(WINDOW_LOG_MAX)?;
        Ok(decoder)
    }

    /// The first event's type and its body, of which only the head is read.
    pub(crate) fn first_event(&self) -> Result<(EventType, Vec<u8>)> {
        let mut events = self.unpack()?;
        let mut head = [0; EventHeader::LEN];
        events.read_exact(&mut head)?;
        let header = EventHeader::parse(&head).map_err(Error::other)?;
        let len = (header.event_size as usize).saturating_sub(EventHeader::LEN);
        let mut body = vec![0; len.min(HEAD_BYTES)];
        events.read_exact(&mut body)?;
        Ok((header.event_type, body))
    }
}

impl EventBuilder {
    /// The others of a transaction in one event. In there they have no checksums.
    ///
    /// # Errors
    /// If there is no memory to compress them.
    pub fn compressed(&self, events: &[u8]) -> Result<Bytes> {
        let data = zstd::stream::encode_all(events, zstd::DEFAULT_COMPRESSION_LEVEL)?;
        // The list of fields is empty.
        let body = [&[0][..], &data].concat();
        Ok(self.event(EventType::TRANSACTION_PAYLOAD, 0, &body))
    }
}

/// Whether what a transaction has compressed may end with `XA PREPARE`, which then nobody sees from outside.
/// Such a transaction starts with `XA START`, any other with `BEGIN`.
pub(crate) fn may_be_prepared(payload: &[u8]) -> bool {
    let first = Payload::parse(payload).map(|payload| payload.first_event());
    let Ok(Ok((EventType::QUERY, statement))) = first else {
        return true;
    };
    Query::parse_body(&statement).map_or(true, |query| query.text != b"BEGIN")
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;
    use crate::build::any_gtid;
    use crate::event::ChecksumAlgorithm;
    use crate::origin::next_event;

    fn hides(parts: &[&[u8]]) -> bool {
        let events = parts.concat();
        let mut rest = events.as_slice();
        let algorithm = ChecksumAlgorithm::Off;
        next_event(&mut rest, algorithm).unwrap();
        let second = next_event(&mut rest, algorithm);
        matches!(second, Ok((EventType::TRANSACTION_PAYLOAD, body)) if may_be_prepared(body))
    }

    #[test]
    fn only_a_compressed_xa_transaction_may_hide_its_end() {
        let builder = EventBuilder {
            algorithm: ChecksumAlgorithm::Off,
            ..EventBuilder::new(1)
        };
        let gtid = builder.gtid(any_gtid(), 0, 1);
        let begin = builder.begin("app");
        let xa = builder.query("", "XA START X'31',X'',1", None);
        // More than one block, of which only the first is there.
        let mut state = 7_u64;
        let noise = iter::repeat_with(|| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 56) as u8
        });
        let rows: Vec<u8> = noise.take(900_000).collect();
        let rows = builder.event(EventType::WRITE_ROWS, 0, &rows);
        let compressed = |events: &[&[u8]]| builder.compressed(&events.concat()).unwrap();

        assert!(!hides(&[&gtid, &compressed(&[&begin])]));
        let long = compressed(&[&begin, &rows]);
        assert!(!hides(&[&gtid, &long[..400_000]]));
        assert!(hides(&[&gtid, &compressed(&[&xa])]));
        assert!(hides(&[&gtid, &compressed(&[&xa, &rows])[..400_000]]));
        assert!(!hides(&[&gtid, &begin, &rows]));
        assert!(!hides(&[&gtid]));
        // Damaged, or compressed in another way.
        assert!(hides(&[&gtid, &long[..60]]));
        let other = builder.event(EventType::TRANSACTION_PAYLOAD, 0, b"body");
        assert!(hides(&[&gtid, &other]));
    }
}
