//! Splits a stream of bytes into events, buffering only the beginning of each.

use crate::event::{ChecksumAlgorithm, EventError, EventHeader, EventType};

/// Bytes of an event body that are buffered: enough for any table map, and for a sample of rows.
const HEAD_BYTES: usize = 128 << 10;

pub(super) enum Piece<'a> {
    /// The beginning of an event body, or all of it. `body_len` is the length of the whole body.
    Head {
        event_type: EventType,
        body: &'a [u8],
        body_len: usize,
    },
    /// More of the same body.
    Rest(&'a [u8]),
}

pub(super) struct EventHeads {
    algorithm: ChecksumAlgorithm,
    /// The header and the beginning of the body of the current event.
    head: Vec<u8>,
    /// Set once the head was returned: the bytes of the body and of the checksum that are still to come.
    remaining: Option<(usize, usize)>,
}

impl EventHeads {
    pub(super) fn new(algorithm: ChecksumAlgorithm) -> Self {
        Self {
            algorithm,
            head: Vec::new(),
            remaining: None,
        }
    }

    /// Consumes `input` up to the end of the next piece. None once the input is used up.
    pub(super) fn next<'a, 'i: 'a>(
        &'a mut self,
        input: &mut &'i [u8],
    ) -> Result<Option<Piece<'a>>, EventError> {
        if let Some((body_left, checksum_left)) = &mut self.remaining {
            let rest = take(input, *body_left);
            *body_left -= rest.len();
            if !rest.is_empty() {
                return Ok(Some(Piece::Rest(rest)));
            }
            *checksum_left -= take(input, *checksum_left).len();
            if *body_left + *checksum_left > 0 {
                return Ok(None);
            }
            self.remaining = None;
            self.head.clear();
        }
        if !self.fill(input, EventHeader::LEN) {
            return Ok(None);
        }
        let header = EventHeader::parse(&self.head)?;
        let framing = EventHeader::LEN + self.algorithm.len();
        let body_len = (header.event_size as usize).checked_sub(framing);
        let body_len = body_len.ok_or(EventError::Short)?;
        let head_len = body_len.min(HEAD_BYTES);
        if !self.fill(input, EventHeader::LEN + head_len) {
            return Ok(None);
        }
        self.remaining = Some((body_len - head_len, self.algorithm.len()));
        Ok(Some(Piece::Head {
            event_type: header.event_type,
            body: &self.head[EventHeader::LEN..],
            body_len,
        }))
    }

    /// Extends the head from `input`, and returns whether it has at least `len` bytes.
    fn fill(&mut self, input: &mut &[u8], len: usize) -> bool {
        let missing = len.saturating_sub(self.head.len());
        self.head.extend_from_slice(take(input, missing));
        self.head.len() >= len
    }
}

fn take<'i>(input: &mut &'i [u8], len_max: usize) -> &'i [u8] {
    let (taken, rest) = input.split_at(len_max.min(input.len()));
    *input = rest;
    taken
}
