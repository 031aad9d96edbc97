//! The differences that a port's packets may have from a plain server's, each with its reason.

use bytes::Bytes;

use crate::response::{PacketReader, READ_ONLY_TRANSACTION};

pub(super) const CURSOR_EXISTS: u16 = 1 << 6;
pub(super) const OUT_PARAMETERS: u16 = 1 << 12;
const STATE_CHANGED: u16 = 1 << 14;
const TRACK_STATE_CHANGE: u8 = 2;
const TRACK_GTIDS: u8 = 3;
const TRACK_TRANSACTION_STATE: u8 = 5;
/// The start of the packet for a syntax error.
const SYNTAX_ERROR: &[u8] = b"\xff\x28\x04#42000";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PacketKind {
    /// An OK packet, or the end of rows in that format.
    Ok,
    /// The classic EOF packet that ends a result.
    Eof,
    /// The classic EOF packet after column or parameter definitions.
    DefinitionsEof,
    Prepared,
    /// Any other packet, including an error.
    Data,
    /// The reason why no packet could be read.
    Failure,
}

pub(super) struct Packet {
    pub(super) kind: PacketKind,
    pub(super) payload: Bytes,
}

impl Packet {
    fn flags_offset(&self) -> Option<usize> {
        match self.kind {
            PacketKind::Ok => {
                let mut reader = PacketReader(&self.payload[1..]);
                reader.lenenc_int().and(reader.lenenc_int())?;
                Some(self.payload.len() - reader.0.len())
            }
            PacketKind::Eof | PacketKind::DefinitionsEof => Some(3),
            _ => None,
        }
    }

    pub(super) fn flags(&self) -> u16 {
        let at = self.flags_offset();
        at.map_or(0, |at| {
            u16::from_le_bytes([self.payload[at], self.payload[at + 1]])
        })
    }

    /// Returns the packet without the allowed differences. `is_guarded` is whether the primary
    /// serves the read-only port.
    pub(super) fn comparable(&self, is_guarded: bool) -> String {
        let mut bytes = self.payload.to_vec();
        // 1. The port turns on the reports of GTIDs and of state changes, which it needs itself.
        let mut flags = self.flags() & !STATE_CHANGED;
        if let (PacketKind::Ok, Some(at)) = (self.kind, self.flags_offset()) {
            let rest = bytes.split_off(at + 4);
            bytes.extend(without_own_reports(&rest, is_guarded));
        }
        // 2. The port writes this packet, because the server reports state changes after rows only
        // to clients that do without it. The end of the result has the flags and warnings too, but
        // drivers need to know of OUT parameters before the rows.
        if self.kind == PacketKind::DefinitionsEof {
            flags &= OUT_PARAMETERS;
            bytes[1..3].fill(0);
        }
        // 3. Statement ids are arbitrary, and the port keeps them valid across servers.
        if self.kind == PacketKind::Prepared {
            bytes[1..5].fill(0);
        }
        // 4. The gate keeps a session on the primary from writing with read-only XA transactions.
        if is_guarded {
            flags &= !READ_ONLY_TRANSACTION;
        }
        // 5. The gate sends each statement alone, so a syntax error does not quote the later ones.
        if is_guarded && bytes.starts_with(SYNTAX_ERROR) {
            bytes.truncate(SYNTAX_ERROR.len());
        }
        if let Some(at) = self.flags_offset() {
            bytes[at..at + 2].copy_from_slice(&flags.to_le_bytes());
        }
        format!("{:?} {}", self.kind, bytes.escape_ascii())
    }
}

/// 6. On the primary, the gate ends the transaction of a procedure, which clears the warnings.
pub(super) fn is_lost_at_the_gate(commands: &[&str]) -> bool {
    matches!(commands, [.., call, "SHOW WARNINGS"] if call.starts_with("CALL"))
}

/// Takes the end of an OK packet, and returns its message and the state reports that the client
/// asked for. All lengths in the test are below 251.
fn without_own_reports(bytes: &[u8], is_guarded: bool) -> Vec<u8> {
    fn split(bytes: &[u8]) -> (&[u8], &[u8]) {
        let parts = bytes.split_first();
        parts.map_or((bytes, bytes), |(length, rest)| {
            rest.split_at((*length).into())
        })
    }
    let (message, rest) = split(bytes);
    let (mut reports, rest) = split(rest);
    let mut kept = message.to_vec();
    while let [kind, after @ ..] = reports {
        let report;
        (report, reports) = split(after);
        let is_own = matches!(*kind, TRACK_STATE_CHANGE | TRACK_GTIDS)
            || is_guarded && *kind == TRACK_TRANSACTION_STATE;
        if !is_own {
            kept.push(*kind);
            kept.extend(report);
        }
    }
    [&kept, rest].concat()
}
