//! MySQL packet handling for the proxy and the gate.
//!
//! Sessions are forwarded as byte streams, and are not decoded in full. [`Packets`] finds the
//! packet boundaries in one direction and keeps the start of each payload. The submodules build on
//! it to track the protocol state, and to read, build and rewrite individual packets.

pub(crate) mod answer;
pub(crate) mod as_asked;
pub(crate) mod ask;
pub(crate) mod changes;
pub(crate) mod error_packet;
pub(crate) mod frames;
pub(crate) mod framing;
pub(crate) mod greeting;
pub(crate) mod last_word;
pub(crate) mod protocol;

use crate::packets::answer::{HEAD_BYTES, LENGTH_MAX, OK_BYTES};
use crate::packets::frames::HEADER_BYTES;

/// An incremental scanner that tracks the packet boundaries in one direction of a MySQL connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Packets {
    pub(crate) header: [u8; HEADER_BYTES],
    pub(crate) header_bytes: usize,
    /// The number of payload bytes of the current packet that have not arrived yet.
    left: u32,
    /// Whether at least one complete header has been seen.
    pub(crate) started: bool,
    pub(crate) length: u32,
    pub(crate) sequence: u8,
    /// Whether this packet continues the previous one, which had the maximum length.
    continues: bool,
    /// The first bytes of the current payload.
    head: Vec<u8>,
}

impl Packets {
    pub(crate) fn at_boundary(&self) -> bool {
        self.header_bytes == 0 && self.length != LENGTH_MAX
    }

    pub(crate) fn head(&self) -> &[u8] {
        &self.head
    }

    /// Returns whether the current packet is complete and is not a continuation packet.
    pub(crate) fn is_whole(&self) -> bool {
        self.left == 0 && !self.continues
    }

    /// Returns whether `piece`, the bytes just scanned, is the start of the current packet's
    /// payload.
    pub(crate) fn starts_with(&self, piece: &[u8]) -> bool {
        self.length - self.left == piece.len() as u32
    }

    /// Returns whether `piece` is the start of a message: the start of the payload of a packet that
    /// is not a continuation.
    pub(crate) fn begins_with(&self, piece: &[u8]) -> bool {
        !self.continues && self.starts_with(piece)
    }

    /// Returns how many of the upcoming bytes belong to the current packet, or to the next one if
    /// none is in progress.
    pub(crate) fn rest_of_one(&self, bytes: &[u8]) -> usize {
        let missing = HEADER_BYTES - self.header_bytes;
        let left = match (missing, bytes.split_at_checked(missing)) {
            (0, _) => self.left,
            (_, None) => return bytes.len(),
            (_, Some((new, _))) => {
                let mut header = self.header;
                header[self.header_bytes..].copy_from_slice(new);
                u32::from_le_bytes([header[0], header[1], header[2], 0])
            }
        };
        bytes.len().min(missing + left as usize)
    }

    /// Scans the bytes and calls `on_payload` for each piece of payload. Returns whether a packet
    /// header was completed.
    pub(crate) fn advance(
        &mut self,
        mut bytes: &[u8],
        mut passed: impl FnMut(&Self, &[u8]),
    ) -> bool {
        let mut new_packet = false;
        while !bytes.is_empty() {
            let mut piece = &[][..];
            if self.header_bytes < HEADER_BYTES {
                let take = bytes.len().min(HEADER_BYTES - self.header_bytes);
                self.header[self.header_bytes..][..take].copy_from_slice(&bytes[..take]);
                self.header_bytes += take;
                bytes = &bytes[take..];
                if self.header_bytes == HEADER_BYTES {
                    self.begin();
                    new_packet = true;
                }
            } else {
                let take = bytes.len().min(self.left as usize);
                let first = self.head.first().unwrap_or(&bytes[0]);
                let of_interest = if may_be_ok(*first) {
                    OK_BYTES
                } else {
                    HEAD_BYTES
                };
                let known = take.min(of_interest - self.head.len());
                self.head.extend(&bytes[..known]);
                self.left -= take as u32;
                (piece, bytes) = bytes.split_at(take);
            }
            let is_over = self.header_bytes == HEADER_BYTES && self.left == 0;
            if is_over || !piece.is_empty() {
                passed(self, piece);
            }
            if is_over {
                self.header_bytes = 0;
            }
        }
        new_packet
    }

    fn begin(&mut self) {
        let [l0, l1, l2, sequence] = self.header;
        self.continues = self.started && self.length == LENGTH_MAX;
        self.length = u32::from_le_bytes([l0, l1, l2, 0]);
        self.left = self.length;
        self.sequence = sequence;
        self.head.clear();
        self.started = true;
    }
}

fn may_be_ok(first: u8) -> bool {
    matches!(first, 0 | 0xfe)
}
