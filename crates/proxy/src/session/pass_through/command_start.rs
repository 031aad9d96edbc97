//! Keeps the start of a pass-through session's last command, which decides the form of the error
//! that closes the session.

use quorate_sql::{SqlTokenizer, StatementKind};

use crate::packets::error_packet::{AutomaticRetry, PDO_COMMIT};
use crate::packets::protocol::{COM_QUERY, COM_STMT_EXECUTE, COM_STMT_PREPARE, HEADER_OK};
use crate::packets::protocol_tracker::PacketObserver;
use crate::packets::query_attributes::split_attributes;
use crate::packets::response::ExpectedPacket;

/// Enough for a comment and the first keyword.
const STORED_BYTES: usize = 256;

#[derive(Default)]
pub(super) struct CommandStart {
    payload: Vec<u8>,
    /// Whether the command may consist of several statements.
    has_semicolon: bool,
    /// The id of the statement that was prepared last, if it is a `SELECT`. The frameworks that
    /// repeat statements prepare each one just before they execute it.
    prepared_read: Option<[u8; 4]>,
}

impl CommandStart {
    /// Returns whether the command may be sent again although a primary may have executed it. As
    /// with a plain server, that includes a `SELECT` that writes through a function.
    pub(super) fn automatic_retry(&self) -> AutomaticRetry {
        let is_harmless = match self.payload.as_slice() {
            [COM_QUERY, body @ ..] => {
                // No SQL text looks like query attributes.
                let text = split_attributes(body).map_or(body, |(_, text)| text);
                text == PDO_COMMIT || is_read(text) && !self.has_semicolon
            }
            [COM_STMT_EXECUTE, rest @ ..] => {
                self.prepared_read.is_some_and(|id| rest.starts_with(&id))
            }
            _ => true,
        };
        match is_harmless {
            true => AutomaticRetry::Harmless,
            false => AutomaticRetry::Harmful,
        }
    }
}

fn is_read(text: &[u8]) -> bool {
    StatementKind::of(SqlTokenizer::new(text, true)) == StatementKind::Select
}

impl PacketObserver for CommandStart {
    fn on_command(&mut self, is_first: bool, bytes: &[u8], _is_complete: bool) {
        if is_first {
            self.payload.clear();
            self.has_semicolon = false;
        }
        self.has_semicolon |= bytes.contains(&b';');
        let room = STORED_BYTES - self.payload.len();
        self.payload.extend(&bytes[..bytes.len().min(room)]);
    }

    fn on_response(&mut self, head: &[u8], before: ExpectedPacket, _after: ExpectedPacket) {
        if before == ExpectedPacket::PrepareResponse
            && let ([COM_STMT_PREPARE, text @ ..], [HEADER_OK, id @ ..]) = (&self.payload[..], head)
        {
            self.prepared_read = id.first_chunk().copied().filter(|_| is_read(text));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::AutomaticRetry::{Harmful, Harmless};
    use super::*;

    #[test]
    fn only_reads_and_the_commit_of_pdo_look_like_a_lost_connection() {
        let two_statements = format!("\x03SELECT {:999}; DELETE FROM t", 1);
        let mut start = CommandStart::default();
        for (command, expected) in [
            (&b"\x03/* a */ select 1"[..], Harmless),
            (two_statements.as_bytes(), Harmful),
            (b"\x03\x01\x01\0\x01\xfe\0\x01a\x01bSELECT 1", Harmless),
            (b"\x03COMMIT", Harmful),
            (b"\x03COMMIT ", Harmless),
            (b"\x16SELECT ?", Harmless),
            (b"\x17\x07\0\0\0", Harmless),
            (b"\x17\x06\0\0\0", Harmful),
            (b"\x16DELETE FROM t", Harmless),
            (b"\x17\x07\0\0\0", Harmful),
        ] {
            start.on_command(true, command, true);
            assert_eq!(start.automatic_retry(), expected, "{command:?}");
            let before = ExpectedPacket::after_command(command[0]);
            start.on_response(&[0, 7, 0, 0, 0], before, ExpectedPacket::Command);
        }
    }
}
