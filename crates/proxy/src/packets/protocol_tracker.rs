//! Tracks the protocol state of a forwarded MySQL session.
//!
//! The proxy needs the state to find command boundaries, and to know whether and how it can insert
//! an ERR packet that the client will understand. Only packet headers and the first bytes of
//! payloads are inspected.

use crate::packets::PacketScanner;
use crate::packets::protocol::{CLIENT_SSL, COMPRESSION};
use crate::packets::response::{ExpectedPacket, MAX_PAYLOAD_LENGTH, requests_cursor};

/// Client capabilities that make the session's packets unreadable to a proxy.
pub(crate) const OPAQUE_CAPABILITIES: u32 = CLIENT_SSL | COMPRESSION;
/// The connection attribute with which MariaDB Connector/C identifies itself in a login packet.
pub(crate) const MARIADB_CLIENT: &[u8] = b"_client_name\x0alibmariadb";

/// How an error can be delivered to the client if its session has to be closed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorPacketPlacement {
    /// The client has received nothing yet, so the error replaces the greeting.
    InsteadOfGreeting,
    /// The stream is at a packet boundary, so an error packet with this sequence ID can be sent.
    Packet(u8),
    /// No error can be sent: a packet is incomplete, TLS or compression is in use, the session is
    /// already closing, or the sequence ID that the client expects is unknown.
    Impossible,
}

/// The side of a session that is expected to send the next packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextPacketSender {
    Server,
    /// The client, continuing a login, a multi-packet command or a file upload.
    Client,
    /// The client, starting a new command.
    Command,
}

/// Receives the commands and response packets that a [`ProtocolTracker`] scans.
pub(crate) trait PacketObserver {
    /// Called for each piece of a command's payload. The first flag marks the command's first
    /// piece, and the second marks the last piece of its first packet.
    fn on_command(&mut self, _is_first: bool, _bytes: &[u8], _is_complete: bool) {}

    /// Called for each server packet, with the start of its payload and the expected packet before
    /// and after it.
    fn on_response(&mut self, _head: &[u8], _before: ExpectedPacket, _after: ExpectedPacket) {}
}

impl PacketObserver for () {}

/// Tracks the MySQL protocol state of a session from the bytes forwarded in both directions.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProtocolTracker {
    server: PacketScanner,
    client: PacketScanner,
    /// Whether the most recent packet header came from the client.
    client_sent_last: bool,
    expected: ExpectedPacket,
    /// Whether the server's last packet was an error that closes the session, as opposed to one
    /// that only fails a command.
    is_closed: bool,
    /// Whether the client's current packet is part of a command.
    in_command: bool,
    /// Whether [`ExpectedPacket::is_request_response`] holds for the last command.
    is_request_response: bool,
    /// Whether the last command asked for a cursor.
    wants_cursor: bool,
    /// The client's capability flags, known once its first packet is complete.
    capabilities: Option<u32>,
    /// Whether tracking has stopped, because TLS or compression hides the packets or because a
    /// command was sent before the previous response ended.
    is_opaque: bool,
    is_mariadb_client: bool,
}

impl ProtocolTracker {
    /// Records bytes that were forwarded to the server.
    pub(crate) fn client_sent(&mut self, bytes: &[u8]) {
        self.observe_client_bytes(bytes, &mut ());
    }

    /// Records bytes that were forwarded to the server, and reports commands to the observer.
    pub(crate) fn observe_client_bytes(
        &mut self,
        bytes: &[u8],
        observer: &mut impl PacketObserver,
    ) {
        if self.is_opaque {
            return;
        }
        let (expected, capabilities) = (&mut self.expected, &mut self.capabilities);
        let (in_command, is_request_response) =
            (&mut self.in_command, &mut self.is_request_response);
        let is_mariadb_client = &mut self.is_mariadb_client;
        let wants_cursor = &mut self.wants_cursor;
        let mut is_opaque = false;
        let new_packet = self.client.advance(bytes, |packet, piece| {
            let is_first = packet.is_message_start(piece);
            if is_first {
                *in_command = capabilities.is_some()
                    && packet.sequence == 0
                    && *expected != ExpectedPacket::LocalFile;
            }
            if *in_command {
                observer.on_command(is_first, piece, packet.is_complete());
            } else if capabilities.is_none() {
                let mut parts = piece.windows(MARIADB_CLIENT.len());
                *is_mariadb_client |= parts.any(|part| part == MARIADB_CLIENT);
            }
            if !packet.is_complete() {
                return;
            }
            if capabilities.is_none() {
                let flags = packet.head().first_chunk().copied().unwrap_or_default();
                let flags = u32::from_le_bytes(flags);
                is_opaque |= flags & OPAQUE_CAPABILITIES != 0;
                *capabilities = Some(flags);
            } else if *in_command {
                is_opaque |= !expected.is_response_complete();
                let command = packet.head().first().copied().unwrap_or_default();
                *expected = ExpectedPacket::after_command(command);
                *is_request_response = ExpectedPacket::is_request_response(command);
                *wants_cursor = requests_cursor(packet.head());
            }
        });
        self.is_opaque = is_opaque;
        if new_packet {
            self.client_sent_last = true;
        }
    }

    /// Records bytes that were forwarded to the client.
    pub(crate) fn server_sent(&mut self, bytes: &[u8]) {
        self.observe_server_bytes(bytes, &mut ());
    }

    /// Records bytes that were forwarded to the client, and reports packets to the observer.
    pub(crate) fn observe_server_bytes(
        &mut self,
        bytes: &[u8],
        observer: &mut impl PacketObserver,
    ) {
        if self.is_opaque {
            return;
        }
        let (expected, is_closed) = (&mut self.expected, &mut self.is_closed);
        let capabilities = self.capabilities.unwrap_or_default();
        let after_packet = match self.wants_cursor {
            true => ExpectedPacket::after_cursor_packet,
            false => ExpectedPacket::after_packet,
        };
        let new_packet = self.server.advance(bytes, |packet, _| {
            if packet.is_complete() {
                let before = *expected;
                *is_closed = before.is_fatal_error(packet.head());
                *expected = after_packet(before, packet.head(), packet.length, capabilities);
                observer.on_response(packet.head(), before, *expected);
            }
        });
        if new_packet {
            self.client_sent_last = false;
        }
    }

    /// Returns how many of the client's bytes may be forwarded now: at most one packet, and none
    /// while a response is outstanding.
    ///
    /// The server executes commands one at a time anyway. Holding back pipelined commands makes it
    /// clear which command each response belongs to.
    pub(crate) fn forwardable_len(&self, bytes: &[u8]) -> usize {
        if self.is_opaque || self.capabilities.is_none() {
            return bytes.len();
        }
        match self.is_request_response && self.is_server_next() {
            true => 0,
            false => self.client.bytes_to_packet_end(bytes),
        }
    }

    /// Returns whether any further packet of the client would be sent ahead of a response.
    pub(crate) fn is_server_next(&self) -> bool {
        self.client.at_boundary() && self.next_sender() == NextPacketSender::Server
    }

    /// Returns whether the client may send a new command and has not started one.
    pub(crate) fn is_between_commands(&self) -> bool {
        !self.is_opaque
            && self.next_sender() == NextPacketSender::Command
            && self.client.header_bytes == 0
    }

    /// Returns whether the server is sending a binlog dump, whose response need never end.
    pub(crate) fn is_dumping_binlog(&self) -> bool {
        !self.is_request_response && self.expected == ExpectedPacket::Rows
    }

    /// Returns whether a complete command was sent and its response has not started.
    pub(crate) fn is_awaiting_response(&self) -> bool {
        !self.is_opaque
            && self.client_sent_last
            && self.client.at_boundary()
            && self.server.at_boundary()
            && matches!(
                self.expected,
                ExpectedPacket::Result
                    | ExpectedPacket::PrepareResponse
                    | ExpectedPacket::Rows
                    | ExpectedPacket::Trailing(_)
            )
    }

    /// Returns which side sends next. Only meaningful while the packets are being tracked.
    pub(crate) fn next_sender(&self) -> NextPacketSender {
        let last = self.client_sent_last.then_some(self.client.length);
        if !self.server.at_boundary() {
            return NextPacketSender::Server;
        }
        match self.expected {
            _ if last == Some(MAX_PAYLOAD_LENGTH) => NextPacketSender::Client,
            ExpectedPacket::Command | ExpectedPacket::CommandOrClose => NextPacketSender::Command,
            ExpectedPacket::LoginReply if last.is_none() => NextPacketSender::Client,
            ExpectedPacket::LocalFile if !self.has_uploaded_file() => NextPacketSender::Client,
            _ => NextPacketSender::Server,
        }
    }

    /// Returns whether the client has ended the file that the server requested.
    fn has_uploaded_file(&self) -> bool {
        self.client_sent_last && self.client.is_empty_message()
    }

    /// Returns whether the client accepts error 2013 (lost connection) from a server.
    ///
    /// MariaDB Connector/C treats any client-side error code as a malformed packet. It reports 2013
    /// by itself if the connection just closes.
    pub(crate) fn accepts_lost_connection_error(&self) -> bool {
        !self.is_mariadb_client
    }

    /// Returns how an error could be delivered to the client if the session were closed now.
    pub(crate) fn error_delivery(&self) -> ErrorPacketPlacement {
        if !self.server.started && self.server.header_bytes == 0 {
            return ErrorPacketPlacement::InsteadOfGreeting;
        }
        if self.is_opaque || !self.server.at_boundary() {
            return ErrorPacketPlacement::Impossible;
        }
        if self.client_sent_last {
            let client = &self.client;
            let is_uploading =
                self.expected == ExpectedPacket::LocalFile && !self.has_uploaded_file();
            if is_uploading
                || client.length == MAX_PAYLOAD_LENGTH
                || self.expected == ExpectedPacket::CommandOrClose
            {
                return ErrorPacketPlacement::Impossible;
            }
            return ErrorPacketPlacement::Packet(client.sequence.wrapping_add(1));
        }
        let next = self.server.sequence.wrapping_add(1);
        match self.expected {
            ExpectedPacket::LocalFile => ErrorPacketPlacement::Impossible,
            ExpectedPacket::CommandOrClose if self.is_closed => ErrorPacketPlacement::Impossible,
            // The client's reply uses the next sequence ID, so the error needs the one after it.
            ExpectedPacket::LoginReply => ErrorPacketPlacement::Packet(next.wrapping_add(1)),
            // The client's next command has sequence ID 0, and it expects 1 in the response.
            ExpectedPacket::Command | ExpectedPacket::CommandOrClose => {
                ErrorPacketPlacement::Packet(1)
            }
            _ => ErrorPacketPlacement::Packet(next),
        }
    }
}

#[cfg(test)]
mod boundary_tests;
#[cfg(test)]
mod tests;
