//! Follows the packets of a MySQL session that passes by, to know whether and how an ERR packet of
//! our own would be understood in it. It reads headers and the beginnings of payloads.

use crate::packets::Packets;
use crate::packets::answer::{Expected, LENGTH_MAX};
use crate::packets::protocol::{CLIENT_QUERY_ATTRIBUTES, CLIENT_SSL};

const CLIENT_COMPRESS: u32 = 1 << 5;
const CLIENT_ZSTD_COMPRESSION_ALGORITHM: u32 = 1 << 26;
pub(crate) const COMPRESSION: u32 = CLIENT_COMPRESS | CLIENT_ZSTD_COMPRESSION_ALGORITHM;
/// What a client may ask for and then nobody between reads its packets.
const HIDING: u32 = CLIENT_SSL | COMPRESSION;
/// How MariaDB's C library calls itself in a login.
const MARIADB_CLIENT: &[u8] = b"_client_name\x0alibmariadb";

/// How the server's part of a session can be ended so that the client knows why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// Nothing was said yet.
    InsteadOfGreeting,
    /// Between two packets, by one with this sequence id.
    Packet(u8),
    /// Only by closing: amid a packet, under TLS or compression, after the last word was said, or where
    /// the number that the client expects is not known.
    Silent,
}

/// Who speaks next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    Server,
    /// The client, with more of a login, a command or a file.
    Client,
    /// The client, with a command.
    Command,
}

/// Who wants to know more of a session than the places of its packets.
pub(crate) trait Follow {
    /// A part of a command, as it was sent; the first one begins it. `is_whole` with the last one of its first packet.
    fn command(&mut self, _begins: bool, _bytes: &[u8], _is_whole: bool) {}

    /// A packet of the server, by its beginning, and what is expected before and after it.
    fn answer(&mut self, _head: &[u8], _before: Expected, _after: Expected) {}
}

impl Follow for () {}

/// Both directions of a session, as far as they were passed on.
#[derive(Clone, Debug, Default)]
pub(crate) struct Framing {
    server: Packets,
    client: Packets,
    /// The packet whose header came last is the client's.
    client_spoke_last: bool,
    expected: Expected,
    /// The server's last packet was an error that ended the session, and not only a command.
    is_over: bool,
    /// The client's packet belongs to a command.
    in_command: bool,
    /// [`Expected::is_plain`] holds for the last command.
    is_plain: bool,
    /// The client's first packet tells them.
    capabilities: Option<u32>,
    /// TLS or compression hides the packets, or commands came before the answer to others.
    hidden: bool,
    is_mariadb_client: bool,
}

impl Framing {
    /// These bytes went to the server.
    pub(crate) fn client_sent(&mut self, bytes: &[u8]) {
        self.client_sent_before(bytes, &mut ());
    }

    /// The same, before the eyes of somebody.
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

    /// These bytes went to the client.
    pub(crate) fn server_sent(&mut self, bytes: &[u8]) {
        self.server_sent_before(bytes, &mut ());
    }

    /// The same, before the eyes of somebody.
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

    /// How many of these bytes of the client may pass now: one packet, and no command before the answer to another. A
    /// server hears them one after the other anyway, and so it is always known to which of them an answer belongs.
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

    /// The client may begin a command, and has sent nothing of it.
    pub(crate) fn is_between_commands(&self) -> bool {
        !self.hidden && self.turn() == Turn::Command && self.client.header_bytes == 0
    }

    /// A whole command was sent, and nothing of its answer has come.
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

    /// Known only where nothing is hidden.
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

    /// Whether the client can be told the number of a lost connection. MariaDB's C library takes each number of a
    /// client's own error for a malformed packet, and says 2013 itself where a connection just ends.
    pub(crate) fn knows_lost_connections(&self) -> bool {
        !self.is_mariadb_client
    }

    /// Whether a query's text stands behind its attributes.
    pub(crate) fn has_query_attributes(&self) -> bool {
        self.capabilities.unwrap_or_default() & CLIENT_QUERY_ATTRIBUTES != 0
    }

    /// How the client could be told now that the session ends.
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
            // The client's packet takes the next number.
            Expected::LoginReply => Ending::Packet(next.wrapping_add(1)),
            // The client's next command has number 0 and expects 1.
            Expected::Command | Expected::Nothing => Ending::Packet(1),
            _ => Ending::Packet(next),
        }
    }
}

#[cfg(test)]
mod tests;
