//! Rewrites responses for clients that requested fewer protocol capabilities than the proxy did.
//!
//! For session migration, the proxy enables `CLIENT_SESSION_TRACK` and `CLIENT_DEPRECATE_EOF`, so
//! that the server reports every change of session state, even after a result set. For a client
//! without these capabilities, this module strips the tracking data and restores the classic EOF
//! packets.

use std::collections::VecDeque;
use std::io::Result;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use quorate_net::BoxIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, empty};

use crate::packets::PacketScanner;
use crate::packets::frames::{self, HEADER_BYTES};
use crate::packets::protocol::{
    CLIENT_DEPRECATE_EOF, CLIENT_SESSION_TRACK, HEADER_EOF, HEADER_OK, MIGRATION_CAPABILITIES,
    SERVER_MORE_RESULTS_EXISTS, SERVER_SESSION_STATE_CHANGED, SERVER_STATUS_CURSOR_EXISTS,
    SERVER_STATUS_LAST_ROW_SENT,
};
use crate::packets::response::{
    ExpectedPacket, MAX_PAYLOAD_LENGTH, prepared_counts, status_flags, strip_session_track,
    to_classic_eof,
};

/// Status flags that describe a single response, and so must not carry over to the next.
const PER_RESPONSE_FLAGS: u16 = SERVER_MORE_RESULTS_EXISTS
    | SERVER_STATUS_CURSOR_EXISTS
    | SERVER_STATUS_LAST_ROW_SENT
    | SERVER_SESSION_STATE_CHANGED;

/// Wraps a logged-in client's connection so that responses match the capabilities that it
/// requested. `status` holds the session's current status flags.
pub(crate) fn downgrade_responses(client: &mut BoxIo, client_capabilities: u32, status: u16) {
    let peer = client.peer();
    let inner = std::mem::replace(client, BoxIo::new(empty()));
    *client = BoxIo::new(CapabilityDowngradeStream {
        client: inner,
        commands: PacketScanner::default(),
        rewriter: ResponseRewriter {
            client_capabilities,
            packets: PacketScanner::default(),
            pipelined: VecDeque::new(),
            expected: ExpectedPacket::Command,
            remaining_definitions: [0; 2],
            is_eof_pending: false,
            status,
            inserted: 0,
            buffered: Vec::new(),
            output: Vec::new(),
        },
        written: 0,
    });
    client.set_peer(peer);
}

/// A client connection that rewrites the responses written to it for the client's capabilities.
struct CapabilityDowngradeStream {
    client: BoxIo,
    commands: PacketScanner,
    rewriter: ResponseRewriter,
    /// How many bytes of the rewritten output have been written to the client.
    written: usize,
}

/// The state machine that converts server responses to the format that the client expects.
struct ResponseRewriter {
    /// The capabilities that the client requested.
    client_capabilities: u32,
    packets: PacketScanner,
    /// The command bytes of pipelined commands, whose responses have not started yet.
    pipelined: VecDeque<u8>,
    expected: ExpectedPacket,
    /// The remaining parameter and column definitions of a prepare response. Each list needs its
    /// own EOF.
    remaining_definitions: [u64; 2],
    /// Whether the column definitions are complete and their EOF has yet to be inserted.
    is_eof_pending: bool,
    /// The session's most recent status flags.
    status: u16,
    /// The number of packets inserted into the current response, which offsets its sequence IDs.
    inserted: u8,
    /// Buffers a packet that may need rewriting until it is complete.
    buffered: Vec<u8>,
    output: Vec<u8>,
}

impl ResponseRewriter {
    fn on_command(&mut self, command: u8) {
        match self.expected.is_response_complete() {
            true => self.expected = ExpectedPacket::after_command(command),
            false => self.pipelined.push_back(command),
        }
    }

    /// Returns whether the client expects classic EOF packets after column definitions and after
    /// rows.
    fn has_eof(&self) -> bool {
        self.client_capabilities & CLIENT_DEPRECATE_EOF == 0
    }

    fn on_bytes(&mut self, bytes: &[u8]) {
        self.output.reserve(bytes.len());
        let mut packets = std::mem::take(&mut self.packets);
        packets.advance(bytes, |packet, piece| self.on_piece(packet, piece));
        self.packets = packets;
    }

    fn on_piece(&mut self, packet: &PacketScanner, piece: &[u8]) {
        let starts = packet.is_packet_start(piece);
        let may_need_rewrite =
            packet.is_message_start(piece) && self.may_need_rewrite(packet.length, piece);
        if starts && !may_need_rewrite && self.is_eof_pending {
            self.insert_eof(packet.sequence);
        }
        let sequence = packet.sequence.wrapping_add(self.inserted);
        let to = match may_need_rewrite || !self.buffered.is_empty() {
            true => &mut self.buffered,
            false => &mut self.output,
        };
        if starts {
            to.extend(&packet.header[..HEADER_BYTES - 1]);
            to.push(sequence);
        }
        to.extend(piece);
        if !packet.is_complete() {
            return;
        }
        if !self.buffered.is_empty() {
            let buffered = std::mem::take(&mut self.buffered);
            self.rewrite_packet(packet.sequence, &buffered);
        }
        self.on_packet(packet);
        if self.expected.is_response_complete() {
            // Reset the offset, so that unsolicited packets also keep the server's sequence IDs.
            self.inserted = 0;
        }
        while self.expected.is_response_complete()
            && let Some(command) = self.pipelined.pop_front()
        {
            self.expected = ExpectedPacket::after_command(command);
        }
    }

    fn on_packet(&mut self, packet: &PacketScanner) {
        let before = self.expected;
        self.expected = before.after_packet(
            packet.head(),
            packet.length,
            self.client_capabilities | MIGRATION_CAPABILITIES,
        );
        if !self.has_eof() {
            return;
        }
        match (before, self.expected) {
            (ExpectedPacket::PrepareResponse, ExpectedPacket::Trailing(_)) => {
                let (columns, parameters) = prepared_counts(packet.head());
                self.remaining_definitions = [parameters, columns];
            }
            (ExpectedPacket::Trailing(_), _) => {
                let list = self
                    .remaining_definitions
                    .iter_mut()
                    .find(|remaining| **remaining > 0);
                if let Some(remaining) = list {
                    *remaining -= 1;
                    if *remaining == 0 {
                        self.insert_eof(packet.sequence.wrapping_add(1));
                    }
                }
            }
            (ExpectedPacket::Columns(_), ExpectedPacket::Rows) => self.is_eof_pending = true,
            _ => {}
        }
    }

    /// Inserts an EOF packet before the server packet with this sequence ID.
    fn insert_eof(&mut self, sequence: u8) {
        let [low, high] = self.status.to_le_bytes();
        let end = [HEADER_EOF, 0, 0, low, high];
        let sequence = sequence.wrapping_add(self.inserted);
        self.output.extend(frames::packet(sequence, &end));
        self.inserted = self.inserted.wrapping_add(1);
        self.is_eof_pending = false;
    }

    /// Returns whether a packet that starts with these bytes may be an OK or EOF. The first byte
    /// alone is ambiguous, because a row can start the same way.
    fn may_need_rewrite(&self, length: u32, payload: &[u8]) -> bool {
        match (self.expected, payload.first()) {
            (ExpectedPacket::Rows | ExpectedPacket::Result, Some(&HEADER_EOF)) => {
                length < MAX_PAYLOAD_LENGTH
            }
            (
                ExpectedPacket::Result
                | ExpectedPacket::LocalFile
                | ExpectedPacket::Login
                | ExpectedPacket::LoginReply,
                Some(&HEADER_OK),
            ) => true,
            _ => false,
        }
    }

    /// Rewrites a buffered server packet for the client and appends it to the output.
    fn rewrite_packet(&mut self, sequence: u8, buffered: &[u8]) {
        let payload = &buffered[HEADER_BYTES..];
        let flags = status_flags(payload, false);
        let is_end = payload.first() == Some(&HEADER_EOF);
        if self.is_eof_pending {
            // With a cursor, a single EOF ends both the column definitions and the response.
            match flags & SERVER_STATUS_CURSOR_EXISTS {
                0 => self.insert_eof(sequence),
                _ => self.is_eof_pending = false,
            }
        }
        self.status = flags & !PER_RESPONSE_FLAGS;
        let rewritten = match is_end && self.has_eof() {
            true => to_classic_eof(payload),
            false if self.client_capabilities & CLIENT_SESSION_TRACK == 0 => {
                strip_session_track(payload)
            }
            false => None,
        };
        let sequence = sequence.wrapping_add(self.inserted);
        let payload = rewritten.as_deref().unwrap_or(payload);
        self.output.extend(frames::packet(sequence, payload));
    }
}

/// Scans bytes of a `LOAD DATA LOCAL` upload and subtracts `offset` from each sequence ID. The
/// client continues the response's numbering, which includes inserted packets that the server never
/// sent.
fn lower_sequence_ids(packets: &mut PacketScanner, mut bytes: &mut [u8], offset: u8) {
    while !bytes.is_empty() {
        let count = packets.bytes_to_packet_end(bytes);
        let (packet_bytes, rest) = bytes.split_at_mut(count);
        let at = (HEADER_BYTES - 1).checked_sub(packets.header_bytes);
        if let Some(sequence) = at.and_then(|at| packet_bytes.get_mut(at)) {
            *sequence = sequence.wrapping_sub(offset);
        }
        packets.advance(packet_bytes, |_, _| {});
        bytes = rest;
    }
}

impl CapabilityDowngradeStream {
    /// Writes the pending output to the client.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        while self.written < self.rewriter.output.len() {
            let rest = &self.rewriter.output[self.written..];
            match ready!(Pin::new(&mut self.client).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(std::io::ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }
        // Free the buffer, so that idle sessions hold no memory.
        self.rewriter.output = Vec::new();
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for CapabilityDowngradeStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        let this = &mut *self;
        let rewriter = &mut this.rewriter;
        let filled_before = buffer.filled().len();
        ready!(Pin::new(&mut this.client).poll_read(cx, buffer))?;
        let new = &mut buffer.filled_mut()[filled_before..];
        if rewriter.expected == ExpectedPacket::LocalFile && rewriter.inserted > 0 {
            lower_sequence_ids(&mut this.commands, new, rewriter.inserted);
            return Poll::Ready(Ok(()));
        }
        this.commands.advance(new, |packet, piece| {
            // File contents are never commands, even when their sequence ID wraps to 0.
            let is_command = packet.sequence == 0 && rewriter.expected != ExpectedPacket::LocalFile;
            if let (true, true, Some(command)) =
                (is_command, packet.is_message_start(piece), piece.first())
            {
                rewriter.on_command(*command);
            }
        });
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for CapabilityDowngradeStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        ready!(self.poll_drain(cx))?;
        self.rewriter.on_bytes(bytes);
        // Output that cannot be written now is sent before the next write, or on flush.
        if let Poll::Ready(result) = self.poll_drain(cx) {
            result?;
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.client).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.client).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
