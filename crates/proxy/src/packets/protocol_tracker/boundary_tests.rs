//! Property tests of the packet boundaries: payloads around multiples of the maximum length, empty
//! continuation packets, and sequence IDs that wrap around.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use quorate_mysql_wire::PacketStream;
use quorate_net::BoxIo;
use tokio::io::{AsyncWriteExt, duplex};

use super::{ErrorPacketPlacement, NextPacketSender, ProtocolTracker};
use crate::packets::frames::{HEADER_BYTES, message, packet};
use crate::packets::internal_query::{query_row, read_payload};
use crate::packets::protocol::{
    CLIENT_DEPRECATE_EOF, COM_PING, COM_QUERY, COM_STMT_SEND_LONG_DATA,
};
use crate::packets::response::MAX_PAYLOAD_LENGTH;
use crate::testing::login_packet;

const MAX: usize = MAX_PAYLOAD_LENGTH as usize;
const LENGTHS: [usize; 8] = [1, 9, MAX - 4, MAX - 1, MAX, MAX + 1, 2 * MAX, 2 * MAX + 1];
const OK: &[u8] = &[0, 0, 0, 2, 0, 0, 0];
const END_OF_ROWS: &[u8] = &[0xfe, 0, 0, 2, 0, 0, 0];

/// Returns a payload whose continuation packets start with `filler`.
fn payload(first: u8, filler: u8, length: usize) -> Vec<u8> {
    let mut payload = vec![filler; length];
    payload[0] = first;
    payload
}

/// Bytes with which commands, OK packets, file requests, EOF packets and errors start.
fn filler() -> impl Strategy<Value = u8> {
    select(vec![0_u8, 1, 3, 0xfb, 0xfe, 0xff])
}

/// Numbers of small packets after which the next few sequence IDs include 0.
fn count_before_wrap() -> impl Strategy<Value = usize> {
    prop_oneof![0_usize..2, 250_usize..257]
}

/// A logged-in session whose bytes arrive in pieces.
struct Session {
    tracker: ProtocolTracker,
    sequence: u8,
    /// The length of the pieces around each packet header.
    step: usize,
}

impl Session {
    fn new(step: usize) -> Self {
        let mut tracker = ProtocolTracker::default();
        tracker.server_sent(&packet(0, &[10, b'9']));
        tracker.client_sent(&login_packet(1, 0x0205 | CLIENT_DEPRECATE_EOF, b"app\0"));
        tracker.server_sent(&packet(2, OK));
        Self {
            tracker,
            sequence: 0,
            step,
        }
    }

    fn frame(&mut self, payload: &[u8]) -> Vec<u8> {
        let bytes = message(self.sequence, payload);
        self.sequence = self.sequence.wrapping_add((payload.len() / MAX + 1) as u8);
        bytes
    }

    /// Returns where the piece that starts at this offset of a message ends.
    fn piece_end(&self, at: usize, bytes: &[u8]) -> usize {
        let length = match at % (HEADER_BYTES + MAX) {
            offset if (16..MAX - 16).contains(&offset) => MAX - 16 - offset,
            _ => self.step,
        };
        bytes.len().min(at + length)
    }

    /// Forwards a client's message as the pump does. No part of it may be held back.
    fn client_sends(&mut self, payload: &[u8]) {
        let (bytes, mut at) = (self.frame(payload), 0);
        while at < bytes.len() {
            assert!(at == 0 || !self.tracker.is_between_commands(), "{at}");
            let piece = &bytes[at..self.piece_end(at, &bytes)];
            let count = self.tracker.forwardable_len(piece);
            assert!(count > 0, "held back at byte {at} of {}", bytes.len());
            self.tracker.client_sent(&piece[..count]);
            at += count;
        }
    }

    fn server_sends(&mut self, payload: &[u8]) {
        let (bytes, mut at) = (self.frame(payload), 0);
        while at < bytes.len() {
            assert_eq!(self.tracker.next_sender(), NextPacketSender::Server);
            let placement = self.tracker.error_delivery();
            match at {
                0 => assert_eq!(placement, ErrorPacketPlacement::Packet(bytes[3])),
                _ => assert_eq!(placement, ErrorPacketPlacement::Impossible),
            }
            let end = self.piece_end(at, &bytes);
            self.tracker.server_sent(&bytes[at..end]);
            at = end;
        }
    }

    /// Asserts that the last command is complete, and that the next one is tracked correctly.
    fn assert_idle(&mut self) {
        assert!(self.tracker.is_between_commands());
        self.sequence = 0;
        self.client_sends(&[COM_PING]);
        assert!(self.tracker.is_awaiting_response());
        self.server_sends(OK);
        assert!(self.tracker.is_between_commands());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn tracks_queries_of_any_length(
        length in select(LENGTHS.to_vec()),
        filler in filler(),
        step in 1_usize..12,
    ) {
        let mut session = Session::new(step);
        session.client_sends(&payload(COM_QUERY, filler, length));
        assert!(session.tracker.is_awaiting_response());
        assert_eq!(session.tracker.forwardable_len(&packet(0, &[COM_PING])), 0);
        session.server_sends(OK);
        session.assert_idle();
    }

    #[test]
    fn tracks_long_data_of_any_length(
        lengths in vec(select(LENGTHS.to_vec()), 1..3),
        filler in filler(),
        step in 1_usize..12,
    ) {
        let mut session = Session::new(step);
        for length in lengths {
            session.sequence = 0;
            session.client_sends(&payload(COM_STMT_SEND_LONG_DATA, filler, length));
        }
        session.assert_idle();
    }

    #[test]
    fn tracks_uploads_of_any_length(
        small in count_before_wrap(),
        lengths in vec(select(LENGTHS.to_vec()), 0..3),
        filler in filler(),
        step in 1_usize..12,
    ) {
        let mut session = Session::new(step);
        session.client_sends(b"\x03LOAD DATA LOCAL");
        session.server_sends(b"\xfbfile");
        for length in std::iter::repeat_n(1, small).chain(lengths) {
            session.client_sends(&payload(filler, filler, length));
            assert_eq!(session.tracker.error_delivery(), ErrorPacketPlacement::Impossible);
        }
        session.client_sends(b"");
        session.server_sends(OK);
        session.assert_idle();
    }

    #[test]
    fn tracks_rows_of_any_length(
        small in count_before_wrap(),
        lengths in vec(select(LENGTHS.to_vec()), 1..3),
        filler in filler(),
        step in 1_usize..12,
    ) {
        let mut session = Session::new(step);
        session.client_sends(b"\x03SELECT");
        session.server_sends(&[1]);
        session.server_sends(b"\x03def");
        for length in std::iter::repeat_n(1, small).chain(lengths) {
            // A value of 16 MiB or more starts with the same byte as the end of the rows.
            let first = if length > MAX { 0xfe } else { 0 };
            session.server_sends(&payload(first, filler, length));
        }
        session.server_sends(END_OF_ROWS);
        session.assert_idle();
    }
}

#[tokio::test]
async fn built_messages_match_an_independent_reader() {
    for length in LENGTHS {
        let sent = payload(1, 2, length);
        let (near, mut far) = duplex(1 << 20);
        let mut reader = PacketStream::new(BoxIo::new(near), usize::MAX);
        let bytes = message(0, &sent);
        let (written, received) = tokio::join!(far.write_all(&bytes), reader.read());
        written.unwrap();
        assert!(received.unwrap() == sent, "{length}");
    }
}

#[tokio::test]
async fn internal_query_skips_the_rest_of_a_long_row() {
    for (length, filler) in [(MAX, 0), (MAX + 7, 0xfe), (2 * MAX + 1, 0xff)] {
        let row = payload(0xfe, filler, length);
        let payloads: [&[u8]; 5] = [&[1], b"\x03def", &row, END_OF_ROWS, b"next"];
        let bytes = payloads.map(|payload| message(1, payload)).concat();
        let (near, mut far) = duplex(bytes.len());
        far.write_all(&bytes).await.unwrap();
        let mut server = BoxIo::new(near);
        let result = query_row(&mut server, b"\x03SELECT", CLIENT_DEPRECATE_EOF).await;
        assert!(result.unwrap().is_ok(), "{length}");
        assert_eq!(read_payload(&mut server).await.unwrap(), b"next");
    }
}
