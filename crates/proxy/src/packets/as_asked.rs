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

use crate::packets::Packets;
use crate::packets::answer::{
    Expected, LENGTH_MAX, as_eof, prepared_counts, status, without_changes,
};
use crate::packets::frames::{self, HEADER_BYTES};
use crate::packets::protocol::{
    ASKED_BY_PORT, CLIENT_DEPRECATE_EOF, CLIENT_SESSION_TRACK, HEADER_EOF, HEADER_OK,
    SERVER_MORE_RESULTS_EXISTS, SERVER_SESSION_STATE_CHANGED, SERVER_STATUS_CURSOR_EXISTS,
    SERVER_STATUS_LAST_ROW_SENT,
};

/// Status flags that describe a single response, and so must not carry over to the next.
const OF_ONE_ANSWER: u16 = SERVER_MORE_RESULTS_EXISTS
    | SERVER_STATUS_CURSOR_EXISTS
    | SERVER_STATUS_LAST_ROW_SENT
    | SERVER_SESSION_STATE_CHANGED;

/// Wraps a logged-in client's connection so that responses match the capabilities that it
/// requested. `status` holds the session's current status flags.
pub(crate) fn answer_as_asked(client: &mut BoxIo, asked: u32, status: u16) {
    let inner = std::mem::replace(client, BoxIo::new(empty()));
    *client = BoxIo::new(AsAsked {
        client: inner,
        commands: Packets::default(),
        answers: Rewriting {
            asked,
            packets: Packets::default(),
            next: VecDeque::new(),
            expected: Expected::Command,
            lists: [0; 2],
            owes_end: false,
            status,
            added: 0,
            held: Vec::new(),
            ready: Vec::new(),
        },
        written: 0,
    });
}

/// A client connection that rewrites the responses written to it for the client's capabilities.
struct AsAsked {
    client: BoxIo,
    commands: Packets,
    answers: Rewriting,
    /// How many bytes of the rewritten output have been written to the client.
    written: usize,
}

/// The state machine that converts server responses to the format that the client expects.
struct Rewriting {
    /// The capabilities that the client requested.
    asked: u32,
    packets: Packets,
    /// The command bytes of pipelined commands, whose responses have not started yet.
    next: VecDeque<u8>,
    expected: Expected,
    /// The remaining parameter and column definitions of a prepare response. Each list needs its
    /// own EOF.
    lists: [u64; 2],
    /// Whether the column definitions are complete and their EOF has yet to be inserted.
    owes_end: bool,
    /// The session's most recent status flags.
    status: u16,
    /// The number of packets inserted into the current response, which offsets its sequence IDs.
    added: u8,
    /// Buffers a packet that may need rewriting until it is complete.
    held: Vec<u8>,
    ready: Vec<u8>,
}

impl Rewriting {
    fn on_command(&mut self, command: u8) {
        match self.expected.is_over() {
            true => self.expected = Expected::after_command(command),
            false => self.next.push_back(command),
        }
    }

    /// Returns whether the client expects classic EOF packets after column definitions and after
    /// rows.
    fn has_eof(&self) -> bool {
        self.asked & CLIENT_DEPRECATE_EOF == 0
    }

    fn on_bytes(&mut self, bytes: &[u8]) {
        self.ready.reserve(bytes.len());
        let mut packets = std::mem::take(&mut self.packets);
        packets.advance(bytes, |packet, piece| self.on_piece(packet, piece));
        self.packets = packets;
    }

    fn on_piece(&mut self, packet: &Packets, piece: &[u8]) {
        let starts = packet.starts_with(piece);
        let may_change = packet.begins_with(piece) && self.may_change(packet.length, piece);
        if starts && !may_change && self.owes_end {
            self.end_list(packet.sequence);
        }
        let sequence = packet.sequence.wrapping_add(self.added);
        let to = match may_change || !self.held.is_empty() {
            true => &mut self.held,
            false => &mut self.ready,
        };
        if starts {
            to.extend(&packet.header[..HEADER_BYTES - 1]);
            to.push(sequence);
        }
        to.extend(piece);
        if !packet.is_whole() {
            return;
        }
        if !self.held.is_empty() {
            let held = std::mem::take(&mut self.held);
            self.change(packet.sequence, &held);
        }
        self.on_packet(packet);
        if self.expected.is_over() {
            // Reset the offset, so that unsolicited packets also keep the server's sequence IDs.
            self.added = 0;
        }
        while self.expected.is_over()
            && let Some(command) = self.next.pop_front()
        {
            self.expected = Expected::after_command(command);
        }
    }

    fn on_packet(&mut self, packet: &Packets) {
        let before = self.expected;
        self.expected =
            before.after_packet(packet.head(), packet.length, self.asked | ASKED_BY_PORT);
        if !self.has_eof() {
            return;
        }
        match (before, self.expected) {
            (Expected::Prepared, Expected::Last(_)) => {
                let (columns, parameters) = prepared_counts(packet.head());
                self.lists = [parameters, columns];
            }
            (Expected::Last(_), _) => {
                let list = self.lists.iter_mut().find(|left| **left > 0);
                if let Some(left) = list {
                    *left -= 1;
                    if *left == 0 {
                        self.end_list(packet.sequence.wrapping_add(1));
                    }
                }
            }
            (Expected::Columns(_), Expected::Rows) => self.owes_end = true,
            _ => {}
        }
    }

    /// Inserts an EOF packet before the server packet with this sequence ID.
    fn end_list(&mut self, sequence: u8) {
        let [low, high] = self.status.to_le_bytes();
        let end = [HEADER_EOF, 0, 0, low, high];
        let sequence = sequence.wrapping_add(self.added);
        self.ready.extend(frames::packet(sequence, &end));
        self.added = self.added.wrapping_add(1);
        self.owes_end = false;
    }

    /// Returns whether a packet that starts with these bytes may be an OK or EOF. The first byte
    /// alone is ambiguous, because a row can start the same way.
    fn may_change(&self, length: u32, payload: &[u8]) -> bool {
        match (self.expected, payload.first()) {
            (Expected::Rows | Expected::Result, Some(&HEADER_EOF)) => length < LENGTH_MAX,
            (
                Expected::Result | Expected::File | Expected::Login | Expected::LoginReply,
                Some(&HEADER_OK),
            ) => true,
            _ => false,
        }
    }

    /// Rewrites a buffered server packet for the client and appends it to the output.
    fn change(&mut self, sequence: u8, held: &[u8]) {
        let payload = &held[HEADER_BYTES..];
        let flags = status(payload, false);
        let is_end = payload.first() == Some(&HEADER_EOF);
        if self.owes_end {
            // With a cursor, a single EOF ends both the column definitions and the response.
            match flags & SERVER_STATUS_CURSOR_EXISTS {
                0 => self.end_list(sequence),
                _ => self.owes_end = false,
            }
        }
        self.status = flags & !OF_ONE_ANSWER;
        let changed = match is_end && self.has_eof() {
            true => as_eof(payload),
            false if self.asked & CLIENT_SESSION_TRACK == 0 => without_changes(payload),
            false => None,
        };
        let sequence = sequence.wrapping_add(self.added);
        let payload = changed.as_deref().unwrap_or(payload);
        self.ready.extend(frames::packet(sequence, payload));
    }
}

/// Scans bytes of a `LOAD DATA LOCAL` upload and subtracts `offset` from each sequence ID. The
/// client continues the response's numbering, which includes inserted packets that the server never
/// sent.
fn lower_numbers(packets: &mut Packets, mut bytes: &mut [u8], by: u8) {
    while !bytes.is_empty() {
        let count = packets.rest_of_one(bytes);
        let (one, rest) = bytes.split_at_mut(count);
        let at = (HEADER_BYTES - 1).checked_sub(packets.header_bytes);
        if let Some(sequence) = at.and_then(|at| one.get_mut(at)) {
            *sequence = sequence.wrapping_sub(by);
        }
        packets.advance(one, |_, _| {});
        bytes = rest;
    }
}

impl AsAsked {
    /// Writes the pending output to the client.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        while self.written < self.answers.ready.len() {
            let rest = &self.answers.ready[self.written..];
            match ready!(Pin::new(&mut self.client).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(std::io::ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }
        // Free the buffer, so that idle sessions hold no memory.
        self.answers.ready = Vec::new();
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for AsAsked {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        let this = &mut *self;
        let answers = &mut this.answers;
        let known = buffer.filled().len();
        ready!(Pin::new(&mut this.client).poll_read(cx, buffer))?;
        let new = &mut buffer.filled_mut()[known..];
        if answers.expected == Expected::File && answers.added > 0 {
            lower_numbers(&mut this.commands, new, answers.added);
            return Poll::Ready(Ok(()));
        }
        this.commands.advance(new, |packet, piece| {
            // File contents are never commands, even when their sequence ID wraps to 0.
            let is_command = packet.sequence == 0 && answers.expected != Expected::File;
            if let (true, true, Some(command)) =
                (is_command, packet.begins_with(piece), piece.first())
            {
                answers.on_command(*command);
            }
        });
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for AsAsked {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        ready!(self.poll_drain(cx))?;
        self.answers.on_bytes(bytes);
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
