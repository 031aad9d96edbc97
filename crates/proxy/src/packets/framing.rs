//! Tracks the protocol state of a forwarded MySQL session.
//!
//! The proxy needs the state to find command boundaries, and to know whether and how it can insert
//! an ERR packet that the client will understand. Only packet headers and the first bytes of
//! payloads are inspected.

use crate::packets::Packets;
use crate::packets::answer::{Expected, LENGTH_MAX};
use crate::packets::protocol::{CLIENT_QUERY_ATTRIBUTES, CLIENT_SSL};

const CLIENT_COMPRESS: u32 = 1 << 5;
const CLIENT_ZSTD_COMPRESSION_ALGORITHM: u32 = 1 << 26;
pub(crate) const COMPRESSION: u32 = CLIENT_COMPRESS | CLIENT_ZSTD_COMPRESSION_ALGORITHM;
/// Client capabilities that make the session's packets unreadable to a proxy.
const HIDING: u32 = CLIENT_SSL | COMPRESSION;
/// The connection attribute with which MariaDB Connector/C identifies itself in a login packet.
const MARIADB_CLIENT: &[u8] = b"_client_name\x0alibmariadb";

/// How an error can be delivered to the client if its session has to be closed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The client has received nothing yet, so the error replaces the greeting.
    InsteadOfGreeting,
    /// The stream is at a packet boundary, so an error packet with this sequence ID can be sent.
    Packet(u8),
    /// No error can be sent: a packet is incomplete, TLS or compression is in use, the session is
    /// already closing, or the sequence ID that the client expects is unknown.
    Silent,
}

/// The side of a session that is expected to send the next packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    Server,
    /// The client, continuing a login, a multi-packet command or a file upload.
    Client,
    /// The client, starting a new command.
    Command,
}

/// Receives the commands and response packets that a [`Framing`] scans.
pub(crate) trait Follow {
    /// Called for each piece of a command's payload. The first flag marks the command's first
    /// piece, and the second marks the last piece of its first packet.
    fn command(&mut self, _begins: bool, _bytes: &[u8], _is_whole: bool) {}

    /// Called for each server packet, with the start of its payload and the expected packet before
    /// and after it.
    fn answer(&mut self, _head: &[u8], _before: Expected, _after: Expected) {}
}

impl Follow for () {}

/// Tracks the MySQL protocol state of a session from the bytes forwarded in both directions.
#[derive(Clone, Debug, Default)]
pub(crate) struct Framing {
    server: Packets,
    client: Packets,
    /// Whether the most recent packet header came from the client.
    client_spoke_last: bool,
    expected: Expected,
    /// Whether the server's last packet was an error that closes the session, as opposed to one
    /// that only fails a command.
    is_over: bool,
    /// Whether the client's current packet is part of a command.
    in_command: bool,
    /// Whether [`Expected::is_plain`] holds for the last command.
    is_plain: bool,
    /// The client's capability flags, known once its first packet is complete.
    capabilities: Option<u32>,
    /// Whether tracking has stopped, because TLS or compression hides the packets or because a
    /// command was sent before the previous response ended.
    hidden: bool,
    is_mariadb_client: bool,
}

impl Framing {
    /// Records bytes that were forwarded to the server.
    pub(crate) fn client_sent(&mut self, bytes: &[u8]) {
        self.client_sent_before(bytes, &mut ());
    }

    /// Records bytes that were forwarded to the server, and reports commands to the observer.
    pub(crate) fn client_sent_before(&mut self, bytes: &[u8], follow: &mut impl Follow) {
        if self.hidden {
            return;
        }
        let (expected, capabilities) = (&mut self.expected, &mut self.capabilities);
        let (in_command, is_plain) = (&mut self.in_command, &mut self.is_plain);
        let is_mariadb_client = &mut self.is_mariadb_client;
        let mut hidden = false;
        let new_packet = self.client.advance(bytes, |packet, piece| {
            let begins = packet.begins_with(piece);
            if begins {
                *in_command =
                    capabilities.is_some() && packet.sequence == 0 && *expected != Expected::File;
            }
            if *in_command {
                follow.command(begins, piece, packet.is_whole());
            } else if capabilities.is_none() {
                let mut parts = piece.windows(MARIADB_CLIENT.len());
                *is_mariadb_client |= parts.any(|part| part == MARIADB_CLIENT);
            }
            if !packet.is_whole() {
                return;
            }
            if capabilities.is_none() {
                let known = packet.head().first_chunk().copied().unwrap_or_default();
                let known = u32::from_le_bytes(known);
                hidden |= known & HIDING != 0;
                *capabilities = Some(known);
            } else if *in_command {
                hidden |= !expected.is_over();
                let command = packet.head().first().copied().unwrap_or_default();
                *expected = Expected::after_command(command);
                *is_plain = Expected::is_plain(command);
            }
        });
        self.hidden = hidden;
        if new_packet {
            self.client_spoke_last = true;
        }
    }

    /// Records bytes that were forwarded to the client.
    pub(crate) fn server_sent(&mut self, bytes: &[u8]) {
        self.server_sent_before(bytes, &mut ());
    }

    /// Records bytes that were forwarded to the client, and reports packets to the observer.
    pub(crate) fn server_sent_before(&mut self, bytes: &[u8], follow: &mut impl Follow) {
        if self.hidden {
            return;
        }
        let (expected, is_over) = (&mut self.expected, &mut self.is_over);
        let capabilities = self.capabilities.unwrap_or_default();
        let new_packet = self.server.advance(bytes, |packet, _| {
            if packet.is_whole() {
                let before = *expected;
                *is_over = before.ends_session(packet.head());
                *expected = before.after_packet(packet.head(), packet.length, capabilities);
                follow.answer(packet.head(), before, *expected);
            }
        });
        if new_packet {
            self.client_spoke_last = false;
        }
    }

    /// Returns how many of the client's bytes may be forwarded now: at most one packet, and none
    /// while a response is outstanding.
    ///
    /// The server executes commands one at a time anyway. Holding back pipelined commands makes it
    /// clear which command each response belongs to.
    pub(crate) fn may_pass(&self, bytes: &[u8]) -> usize {
        if self.hidden || self.capabilities.is_none() {
            return bytes.len();
        }
        let is_early = self.is_plain && self.client.at_boundary() && self.turn() == Turn::Server;
        match is_early {
            true => 0,
            false => self.client.rest_of_one(bytes),
        }
    }

    /// Returns whether the client may send a new command and has not started one.
    pub(crate) fn is_between_commands(&self) -> bool {
        !self.hidden && self.turn() == Turn::Command && self.client.header_bytes == 0
    }

    /// Returns whether a complete command was sent and its response has not started.
    pub(crate) fn awaits_an_answer(&self) -> bool {
        !self.hidden
            && self.client_spoke_last
            && self.client.at_boundary()
            && self.server.at_boundary()
            && matches!(
                self.expected,
                Expected::Result | Expected::Prepared | Expected::Rows | Expected::Last(_)
            )
    }

    /// Returns which side sends next. Only meaningful while the packets are being tracked.
    pub(crate) fn turn(&self) -> Turn {
        let last = self.client_spoke_last.then_some(self.client.length);
        if !self.server.at_boundary() {
            return Turn::Server;
        }
        match self.expected {
            _ if last == Some(LENGTH_MAX) => Turn::Client,
            Expected::Command | Expected::Nothing => Turn::Command,
            Expected::LoginReply if last.is_none() => Turn::Client,
            Expected::File if last != Some(0) => Turn::Client,
            _ => Turn::Server,
        }
    }

    /// Returns whether the client accepts error 2013 (lost connection) from a server.
    ///
    /// MariaDB Connector/C treats any client-side error code as a malformed packet. It reports 2013
    /// by itself if the connection just closes.
    pub(crate) fn knows_lost_connections(&self) -> bool {
        !self.is_mariadb_client
    }

    /// Returns whether the session uses query attributes, which precede the SQL text in
    /// `COM_QUERY`.
    pub(crate) fn has_query_attributes(&self) -> bool {
        self.capabilities.unwrap_or_default() & CLIENT_QUERY_ATTRIBUTES != 0
    }

    /// Returns how an error could be delivered to the client if the session were closed now.
    pub(crate) fn ending(&self) -> Ending {
        if !self.server.started && self.server.header_bytes == 0 {
            return Ending::InsteadOfGreeting;
        }
        if self.hidden || !self.server.at_boundary() {
            return Ending::Silent;
        }
        if self.client_spoke_last {
            let client = &self.client;
            let uploads = self.expected == Expected::File && client.length > 0;
            if uploads || client.length == LENGTH_MAX || self.expected == Expected::Nothing {
                return Ending::Silent;
            }
            return Ending::Packet(client.sequence.wrapping_add(1));
        }
        let next = self.server.sequence.wrapping_add(1);
        match self.expected {
            Expected::File => Ending::Silent,
            Expected::Nothing if self.is_over => Ending::Silent,
            // The client's reply uses the next sequence ID, so the error needs the one after it.
            Expected::LoginReply => Ending::Packet(next.wrapping_add(1)),
            // The client's next command has sequence ID 0, and it expects 1 in the response.
            Expected::Command | Expected::Nothing => Ending::Packet(1),
            _ => Ending::Packet(next),
        }
    }
}

#[cfg(test)]
mod tests;
