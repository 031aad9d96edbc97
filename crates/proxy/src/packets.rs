//! MySQL packet handling for the proxy and the gate.
//!
//! Sessions are forwarded as byte streams, and are not decoded in full. [`PacketScanner`] finds the
//! packet boundaries in one direction and keeps the start of each payload. The submodules build on
//! it to track the protocol state, and to read, build and rewrite individual packets.

pub(crate) mod disconnect;
pub(crate) mod downgrade;
pub(crate) mod error_packet;
pub(crate) mod frames;
pub(crate) mod greeting;
pub(crate) mod internal_query;
pub(crate) mod protocol;
pub(crate) mod protocol_tracker;
pub(crate) mod query_attributes;
pub(crate) mod response;
pub(crate) mod session_track;

use crate::packets::frames::HEADER_BYTES;
use crate::packets::response::{HEAD_BYTES, MAX_PAYLOAD_LENGTH, OK_HEAD_BYTES};

/// An incremental scanner that tracks the packet boundaries in one direction of a MySQL connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct PacketScanner {
    pub(crate) header: [u8; HEADER_BYTES],
    pub(crate) header_bytes: usize,
    /// The number of payload bytes of the current packet that have not arrived yet.
    remaining: u32,
    /// Whether at least one complete header has been seen.
    pub(crate) started: bool,
    pub(crate) length: u32,
    pub(crate) sequence: u8,
    /// Whether this packet continues the previous one, which had the maximum length.
    is_continuation: bool,
    /// The first bytes of the current payload.
    head: Vec<u8>,
}

impl PacketScanner {
    pub(crate) fn at_boundary(&self) -> bool {
        self.header_bytes == 0 && self.length != MAX_PAYLOAD_LENGTH
    }

    pub(crate) fn head(&self) -> &[u8] {
        &self.head
    }

    /// Returns whether the current packet is complete and is not a continuation packet.
    pub(crate) fn is_complete(&self) -> bool {
        self.remaining == 0 && !self.is_continuation
    }

    /// Returns whether the current packet is an empty message, which ends a file upload. An empty
    /// packet after one of the maximum length only ends that packet's message.
    pub(crate) fn is_empty_message(&self) -> bool {
        self.length == 0 && !self.is_continuation
    }

    /// Returns whether `piece`, the bytes just scanned, is the start of the current packet's
    /// payload.
    pub(crate) fn is_packet_start(&self, piece: &[u8]) -> bool {
        self.length - self.remaining == piece.len() as u32
    }

    /// Returns whether `piece` is the start of a message: the start of the payload of a packet that
    /// is not a continuation.
    pub(crate) fn is_message_start(&self, piece: &[u8]) -> bool {
        !self.is_continuation && self.is_packet_start(piece)
    }

    /// Returns how many of the upcoming bytes belong to the current packet, or to the next one if
    /// none is in progress.
    pub(crate) fn bytes_to_packet_end(&self, bytes: &[u8]) -> usize {
        let missing = HEADER_BYTES - self.header_bytes;
        let remaining = match (missing, bytes.split_at_checked(missing)) {
            (0, _) => self.remaining,
            (_, None) => return bytes.len(),
            (_, Some((new, _))) => {
                let mut header = self.header;
                header[self.header_bytes..].copy_from_slice(new);
                u32::from_le_bytes([header[0], header[1], header[2], 0])
            }
        };
        bytes.len().min(missing + remaining as usize)
    }

    /// Scans the bytes and calls `on_payload` for each piece of payload. Returns whether a packet
    /// header was completed.
    pub(crate) fn advance(
        &mut self,
        mut bytes: &[u8],
        mut on_payload: impl FnMut(&Self, &[u8]),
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
                    self.start_packet();
                    new_packet = true;
                }
            } else {
                let take = bytes.len().min(self.remaining as usize);
                let first = self.head.first().unwrap_or(&bytes[0]);
                let head_limit = if may_be_ok(*first) {
                    OK_HEAD_BYTES
                } else {
                    HEAD_BYTES
                };
                let kept = take.min(head_limit - self.head.len());
                self.head.extend(&bytes[..kept]);
                self.remaining -= take as u32;
                (piece, bytes) = bytes.split_at(take);
            }
            let is_packet_end = self.header_bytes == HEADER_BYTES && self.remaining == 0;
            if is_packet_end || !piece.is_empty() {
                on_payload(self, piece);
            }
            if is_packet_end {
                self.header_bytes = 0;
            }
        }
        new_packet
    }

    fn start_packet(&mut self) {
        let [l0, l1, l2, sequence] = self.header;
        self.is_continuation = self.started && self.length == MAX_PAYLOAD_LENGTH;
        self.length = u32::from_le_bytes([l0, l1, l2, 0]);
        self.remaining = self.length;
        self.sequence = sequence;
        self.head.clear();
        self.started = true;
    }
}

fn may_be_ok(first: u8) -> bool {
    matches!(first, 0 | 0xfe)
}
