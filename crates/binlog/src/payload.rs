//! The `Transaction_payload` event, which contains the other events of a transaction in compressed
//! form.

use std::io::{Error, ErrorKind, Read, Result};

use bytes::Bytes;

use crate::body::QueryEvent;
use crate::build::EventBuilder;
use crate::checksum::HEAD_BYTES;
use crate::event::cursor::Cursor;
use crate::event::{EventError, EventHeader, EventType};

/// Base-2 logarithm of the largest zstd window accepted for decompression. 8 MiB is enough for all
/// common compression levels.
pub(crate) const WINDOW_LOG_MAX: u32 = 23;

/// The body of a `Transaction_payload` event: header fields, each with a number and a length,
/// followed by the compressed data.
pub(crate) struct TransactionPayload<'a> {
    is_zstd: bool,
    data: &'a [u8],
}

impl<'a> TransactionPayload<'a> {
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

    /// Returns the compressed bytes, or `None` if the algorithm is not zstd.
    pub(crate) fn zstd_data(&self) -> Option<&'a [u8]> {
        self.is_zstd.then_some(self.data)
    }

    /// Returns a reader of the decompressed events, which have no checksums. Their total size is
    /// not known in advance.
    pub(crate) fn decompress(&self) -> Result<impl Read + 'a> {
        if !self.is_zstd {
            return Err(Error::from(ErrorKind::Unsupported));
        }
        let mut decoder = zstd::stream::read::Decoder::with_buffer(self.data)?;
        decoder.window_log_max(WINDOW_LOG_MAX)?;
        Ok(decoder)
    }

    /// Decompresses the first event, and returns its type and at most [`HEAD_BYTES`] of its body.
    pub(crate) fn first_event(&self) -> Result<(EventType, Vec<u8>)> {
        let mut events = self.decompress()?;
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
    /// Builds a `Transaction_payload` event that contains `events`, which must have no checksums.
    ///
    /// # Errors
    /// If there is not enough memory to compress the events.
    pub fn compressed(&self, events: &[u8]) -> Result<Bytes> {
        let data = zstd::stream::encode_all(events, zstd::DEFAULT_COMPRESSION_LEVEL)?;
        // The list of fields is empty.
        let body = [&[0][..], &data].concat();
        Ok(self.event(EventType::TRANSACTION_PAYLOAD, 0, &body))
    }
}

/// Returns whether a compressed transaction may end with `XA PREPARE`, which is not visible without
/// decompressing all of it. An XA transaction starts with `XA START`, and any other with `BEGIN`.
/// Returns true if the payload cannot be read.
pub(crate) fn may_end_with_xa_prepare(payload: &[u8]) -> bool {
    let first = TransactionPayload::parse(payload).map(|payload| payload.first_event());
    let Ok(Ok((EventType::QUERY, statement))) = first else {
        return true;
    };
    QueryEvent::parse_body(&statement).map_or(true, |query| query.text != b"BEGIN")
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;
    use crate::build::any_gtid;
    use crate::event::ChecksumAlgorithm;
    use crate::origin::next_event;

    fn may_hide_prepare(parts: &[&[u8]]) -> bool {
        let events = parts.concat();
        let mut rest = events.as_slice();
        let algorithm = ChecksumAlgorithm::Off;
        next_event(&mut rest, algorithm).unwrap();
        let second = next_event(&mut rest, algorithm);
        matches!(second, Ok((EventType::TRANSACTION_PAYLOAD, body)) if may_end_with_xa_prepare(body))
    }

    #[test]
    fn only_compressed_xa_may_hide_prepare() {
        let builder = EventBuilder {
            algorithm: ChecksumAlgorithm::Off,
            ..EventBuilder::new(1)
        };
        let gtid = builder.gtid(any_gtid(), 0, 1);
        let begin = builder.begin("app");
        let xa = builder.query("", "XA START X'31',X'',1", None);
        // Incompressible rows span several zstd blocks. The truncated payloads below contain only
        // the first ones.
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

        assert!(!may_hide_prepare(&[&gtid, &compressed(&[&begin])]));
        let long = compressed(&[&begin, &rows]);
        assert!(!may_hide_prepare(&[&gtid, &long[..400_000]]));
        assert!(may_hide_prepare(&[&gtid, &compressed(&[&xa])]));
        assert!(may_hide_prepare(&[
            &gtid,
            &compressed(&[&xa, &rows])[..400_000]
        ]));
        assert!(!may_hide_prepare(&[&gtid, &begin, &rows]));
        assert!(!may_hide_prepare(&[&gtid]));
        // A truncated or unreadable payload counts as possibly prepared.
        assert!(may_hide_prepare(&[&gtid, &long[..60]]));
        let other = builder.event(EventType::TRANSACTION_PAYLOAD, 0, b"body");
        assert!(may_hide_prepare(&[&gtid, &other]));
    }
}
