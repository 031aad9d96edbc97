//! Streaming parser for the events of the primary's binlog dump.

use bytes::Bytes;
use crc32fast::Hasher;
use quorate_binlog::{
    AssembleError, Assembler, ChecksumAlgorithm, Checksummer, Event, EventError, EventHeader,
    EventType, FormatDescription, HEAD_BYTES, Step,
};
use quorate_mysql_wire::EventChunk;

/// An error in the binlog events that the primary sent.
#[derive(Debug, thiserror::Error)]
pub(super) enum EventStreamError {
    #[error(transparent)]
    Event(#[from] EventError),
    #[error(transparent)]
    Assemble(#[from] AssembleError),
    #[error("invalid first chunk of {1} bytes for an event of {0} bytes")]
    Head(u32, usize),
}

/// The result of parsing one chunk of the binlog dump.
pub(super) enum Seen {
    /// A complete event that was small enough to arrive in one chunk.
    Event { event: Event, step: Step },
    /// The first chunk of a large event.
    Head { header: EventHeader, step: Step },
    /// A later chunk of a large event. `last` is true once the event is complete and its checksum
    /// is verified.
    More { last: bool },
}

/// Streaming parser for binlog events. It verifies event checksums, detects transaction boundaries
/// and computes each transaction's content checksum. Events are not buffered, so they can have any
/// size.
#[derive(Default)]
pub(super) struct EventStream {
    format: Option<FormatDescription>,
    assembler: Assembler,
    content: Checksummer,
    large: Option<Large>,
}

/// The state of a large event that has been received only in part.
struct Large {
    crc: Option<Hasher>,
    /// Bytes of the event that have not arrived yet, including its checksum.
    left: usize,
    /// The bytes of the event's trailing checksum that have arrived so far.
    tail: Vec<u8>,
}

impl EventStream {
    /// Returns the current binlog format, or `None` before the first format description event.
    pub(super) fn format(&self) -> Option<&FormatDescription> {
        self.format.as_ref()
    }

    /// Returns the content checksum of the transaction that just ended, and resets it for the next
    /// one.
    pub(super) fn finish_content(&mut self) -> u32 {
        self.content.finish()
    }

    pub(super) fn push(&mut self, chunk: &EventChunk) -> Result<Seen, EventStreamError> {
        match (chunk.first, chunk.last) {
            (true, true) => self.whole(&chunk.bytes),
            (true, false) => self.head(&chunk.bytes),
            _ => self.more(chunk),
        }
    }

    fn algorithm(&self) -> ChecksumAlgorithm {
        self.format
            .as_ref()
            .map_or(ChecksumAlgorithm::Off, |format| format.algorithm)
    }

    fn whole(&mut self, bytes: &Bytes) -> Result<Seen, EventStreamError> {
        let event = match &self.format {
            Some(format) => Event::parse(bytes.clone(), format.algorithm)?,
            None => unannounced(bytes)?,
        };
        if event.event_type() == EventType::FORMAT_DESCRIPTION {
            self.format = Some(FormatDescription::parse(bytes.clone())?);
        } else {
            event.verify_checksum()?;
        }
        let step = self.assembler.push(&event)?;
        if !matches!(step, Step::Outside) {
            self.content.update(&event);
        }
        Ok(Seen::Event { event, step })
    }

    fn head(&mut self, bytes: &Bytes) -> Result<Seen, EventStreamError> {
        let header = EventHeader::parse(bytes)?;
        let size = header.event_size as usize;
        let checksum = self.algorithm().len();
        if bytes.len() < EventHeader::LEN + HEAD_BYTES + checksum || size <= bytes.len() {
            return Err(EventStreamError::Head(header.event_size, bytes.len()));
        }
        let (body_head, rest) = bytes[EventHeader::LEN..].split_at(HEAD_BYTES);
        let step = self.assembler.push_head(&header, body_head)?;
        // An event outside a transaction is not part of the content checksum, and neither are its
        // later chunks.
        if !matches!(step, Step::Outside) {
            self.content.start(header.event_type, body_head);
        }
        let crc = (checksum > 0).then(|| {
            let mut crc = Hasher::new();
            crc.update(&bytes[..EventHeader::LEN + HEAD_BYTES]);
            crc
        });
        let large = Large {
            crc,
            left: size - EventHeader::LEN - HEAD_BYTES,
            tail: Vec::new(),
        };
        self.large = Some(large);
        self.feed(rest)?;
        Ok(Seen::Head { header, step })
    }

    fn more(&mut self, chunk: &EventChunk) -> Result<Seen, EventStreamError> {
        // If the last frame of a packet has the maximum size, an empty frame follows the end of the
        // event.
        if self.large.is_none() && chunk.bytes.is_empty() {
            return Ok(Seen::More { last: false });
        }
        let last = self.feed(&chunk.bytes)?;
        if chunk.last && !last {
            return Err(EventError::Short.into());
        }
        Ok(Seen::More { last })
    }

    /// Processes the next bytes of the current large event. Returns whether they complete the
    /// event.
    fn feed(&mut self, bytes: &[u8]) -> Result<bool, EventStreamError> {
        let checksum = self.algorithm().len();
        let large = self.large.as_mut().ok_or(EventError::Short)?;
        large.left = large
            .left
            .checked_sub(bytes.len())
            .ok_or(EventError::Malformed("size"))?;
        // All bytes except the trailing checksum belong to the event body.
        let body = (large.left + bytes.len())
            .saturating_sub(checksum)
            .min(bytes.len());
        self.content.go_on(&bytes[..body]);
        if let Some(crc) = &mut large.crc {
            crc.update(&bytes[..body]);
            large.tail.extend_from_slice(&bytes[body..]);
        }
        if large.left > 0 {
            return Ok(false);
        }
        if let Some(large) = self.large.take()
            && let Some(crc) = large.crc
        {
            let found = u32::from_le_bytes(*large.tail.first_chunk().ok_or(EventError::Short)?);
            let expected = crc.finalize();
            if found != expected {
                return Err(EventError::Checksum { found, expected }.into());
            }
        }
        Ok(true)
    }
}

/// Parses an event that precedes the first format description, which in practice is the fake Rotate
/// event. The checksum algorithm is not known yet, so the event is assumed to have a checksum if
/// its last bytes verify as one.
fn unannounced(bytes: &Bytes) -> Result<Event, EventError> {
    let with = Event::parse(bytes.clone(), ChecksumAlgorithm::Crc32);
    match with {
        Ok(event) if event.verify_checksum().is_ok() => Ok(event),
        _ => Event::parse(bytes.clone(), ChecksumAlgorithm::Off),
    }
}
