//! Tests of protocol state tracking, especially of the sequence ID that an inserted error needs.

use super::*;
use crate::packets::protocol::{CLIENT_COMPRESS, CLIENT_ZSTD_COMPRESSION_ALGORITHM};
use crate::testing::{login_packet, packet};

fn login(capabilities: u32) -> Vec<u8> {
    login_packet(1, capabilities, b"app\0")
}

/// Returns a session whose client has sent its handshake response.
fn after_handshake(capabilities: u32) -> ProtocolTracker {
    let mut framing = ProtocolTracker::default();
    framing.server_sent(&packet(0, &[10, b'9']));
    framing.client_sent(&login(capabilities));
    framing
}

/// Returns an idle, logged-in session.
fn session() -> ProtocolTracker {
    session_with(0)
}

/// Returns a logged-in session that has just sent this command.
fn after_command(command: &[u8]) -> ProtocolTracker {
    let mut framing = session();
    framing.client_sent(&packet(0, command));
    framing
}

fn session_with(capabilities: u32) -> ProtocolTracker {
    let mut framing = after_handshake(0x0205 | capabilities);
    framing.server_sent(&packet(2, &[1, 3]));
    framing.server_sent(&packet(3, &[0, 0, 0, 2, 0, 0, 0]));
    assert_eq!(framing.expected, ExpectedPacket::Command);
    framing
}

#[test]
fn error_replaces_greeting_before_any_packet() {
    assert_eq!(
        ProtocolTracker::default().error_delivery(),
        ErrorPacketPlacement::InsteadOfGreeting
    );
}

#[test]
fn tracks_sequence_id_through_login_and_query() {
    let mut framing = ProtocolTracker::default();
    framing.server_sent(&packet(0, &[10, b'9']));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(2));
    framing.client_sent(&login(0x0205));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(2));
    framing.server_sent(&packet(2, &[1, 3]));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(3));
    framing.server_sent(&packet(3, &[0, 0, 0, 2, 0, 0, 0]));
    // The session is idle: the client will send a command with sequence ID 0 and expect ID 1.
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(1));
    framing.client_sent(&packet(0, b"\x03SELECT 1"));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(1));
    framing.server_sent(&packet(1, &[1]));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(2));
    framing.server_sent(&packet(2, b"\x03column"));
    framing.server_sent(&packet(3, &[0xfe, 0, 0, 2, 0]));
    framing.server_sent(&packet(4, b"\x03row"));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(5));
    framing.server_sent(&packet(5, &[0xfe, 0, 0, 2, 0]));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(1));
}

const DEPRECATE_EOF: u32 = 1 << 24;
const OPTIONAL_METADATA: u32 = 1 << 25;
const NO_ERROR: u8 = 0;
/// An OK packet. The next constant also announces more results.
const OK: &[u8] = &[0, 0xfc, 1, 1, 0, 2, 0, 0, 0];
const OK_MORE: &[u8] = &[0, 0xfc, 1, 1, 0, 10, 0, 0, 0];
/// A classic EOF packet. `END` is the form used with `CLIENT_DEPRECATE_EOF`, and the `_MORE` forms
/// announce more results.
const EOF: &[u8] = &[0xfe, 0, 0, 2, 0];
const EOF_MORE: &[u8] = &[0xfe, 0, 0, 10, 0];
const END: &[u8] = &[0xfe, 0, 0, 2, 0, 0, 0];
const END_MORE: &[u8] = &[0xfe, 0, 0, 10, 0, 0, 0];
const COLUMN: &[u8] = b"\x03def";
const ROW: &[u8] = b"\x011";
/// A binary protocol row, which starts with the same byte as an OK packet.
const BINARY_ROW: &[u8] = &[0, 0, 1, 0, 0, 0];

/// A `COM_STMT_EXECUTE` that asks for a cursor.
const WITH_CURSOR: &[u8] = &[0x17, 1, 0, 0, 0, 1, 1, 0, 0, 0];

/// Feeds in a command and its response. Each response packet is paired with the sequence ID that an
/// error sent right after it must have.
fn assert_sequence_ids(capabilities: u32, command: &[u8], response: &[(&[u8], u8)]) {
    let mut framing = session_with(capabilities);
    framing.client_sent(&packet(0, command));
    for (sequence, (payload, next)) in (1..).zip(response) {
        framing.server_sent(&packet(sequence, payload));
        let delivery = match *next {
            NO_ERROR => ErrorPacketPlacement::Impossible,
            next => ErrorPacketPlacement::Packet(next),
        };
        assert_eq!(
            framing.error_delivery(),
            delivery,
            "after {sequence}: {payload:?}"
        );
    }
}

#[test]
fn tracks_multi_result_responses() {
    let call = b"\x03CALL p()";
    assert_sequence_ids(0, b"\x03DO 1; DO SLEEP(15)", &[(OK_MORE, 2), (OK, 1)]);
    let rows = [
        (&[1][..], 2),
        (COLUMN, 3),
        (EOF, 4),
        (ROW, 5),
        (EOF_MORE, 6),
    ];
    assert_sequence_ids(0, call, &[&rows[..], &[(OK, 1)]].concat());
    let rows = [(&[1][..], 2), (COLUMN, 3), (ROW, 4), (END_MORE, 5)];
    let again = [(&[1][..], 6), (COLUMN, 7), (END_MORE, 8), (OK, 1)];
    assert_sequence_ids(DEPRECATE_EOF, call, &[&rows[..], &again].concat());
    // A result set without rows, then result sets with and without column metadata.
    assert_sequence_ids(0, call, &[(&[1], 2), (COLUMN, 3), (EOF, 4), (EOF, 1)]);
    let without_metadata = [(&[1, 0][..], 2), (ROW, 3), (END, 1)];
    assert_sequence_ids(DEPRECATE_EOF | OPTIONAL_METADATA, call, &without_metadata);
    let with_metadata = [(&[1, 1][..], 2), (COLUMN, 3), (ROW, 4), (END, 1)];
    assert_sequence_ids(DEPRECATE_EOF | OPTIONAL_METADATA, call, &with_metadata);
}

#[test]
fn tracks_prepared_statement_responses() {
    // Two columns, one parameter.
    let prepared = &[0, 1, 0, 0, 0, 2, 0, 1, 0, 0, 0, 0][..];
    let lists = [(prepared, 2), (COLUMN, 3), (COLUMN, 4), (COLUMN, 1)];
    assert_sequence_ids(DEPRECATE_EOF, b"\x16SELECT", &lists);
    let lists = [
        (prepared, 2),
        (COLUMN, 3),
        (EOF, 4),
        (COLUMN, 5),
        (COLUMN, 6),
        (EOF, 1),
    ];
    assert_sequence_ids(0, b"\x16SELECT", &lists);
    assert_sequence_ids(
        0,
        b"\x16DO 1",
        &[(&[0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0], 1)],
    );

    let rows = [
        (&[1][..], 2),
        (COLUMN, 3),
        (BINARY_ROW, 4),
        (BINARY_ROW, 5),
        (END, 1),
    ];
    assert_sequence_ids(DEPRECATE_EOF, b"\x17\x01", &rows);
    assert_sequence_ids(0, b"\x17\x01", &[(OK, 1)]);
    let cursor = &[0xfe, 0, 0, 0x42, 0][..];
    assert_sequence_ids(0, WITH_CURSOR, &[(&[1], 2), (COLUMN, 3), (cursor, 1)]);
    assert_sequence_ids(0, b"\x1c\x01", &[(BINARY_ROW, 2), (EOF, 1)]);
}

/// The status flags were captured from a real server, for routines that use a cursor.
#[test]
fn rows_follow_the_cursor_flag_of_a_stored_routine() {
    let end = &[0xfe, 0, 0, 0x42, 0][..];
    let function = [(&[1][..], 2), (COLUMN, 3), (end, 4), (ROW, 5), (end, 1)];
    assert_sequence_ids(0, b"\x03SELECT f()", &function);
    let end = &[0xfe, 0, 0, 0x4a, 0][..];
    let procedure = [(&[1][..], 2), (COLUMN, 3), (end, 4), (end, 5), (OK, 1)];
    assert_sequence_ids(0, WITH_CURSOR, &procedure);
}

#[test]
fn classic_eof_follows_omitted_definitions() {
    let rows = [(&[1, 0][..], 2), (EOF, 3), (ROW, 4), (EOF, 1)];
    assert_sequence_ids(OPTIONAL_METADATA, b"\x03SELECT 1", &rows);
    let prepared = &[0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 0, 0][..];
    let lists = [(prepared, 2), (EOF, 3), (EOF, 1)];
    assert_sequence_ids(OPTIONAL_METADATA, b"\x16SELECT ?", &lists);
    let capabilities = DEPRECATE_EOF | OPTIONAL_METADATA;
    assert_sequence_ids(capabilities, b"\x16SELECT ?", &[(prepared, 1)]);
}

#[test]
fn tracks_responses_to_other_commands() {
    assert_sequence_ids(0, b"\x09", &[(b"Uptime: 7", 1)]);
    assert_sequence_ids(0, b"\x04t\0", &[(COLUMN, 2), (COLUMN, 3), (EOF, 1)]);
    assert_sequence_ids(0, b"\x0e", &[(OK, 1)]);
    assert_sequence_ids(0, b"\x1b\0\0", &[(EOF, 1)]);
    assert_sequence_ids(0, b"\x12", &[(BINARY_ROW, 2), (BINARY_ROW, 3)]);
    // `COM_CHANGE_USER` with a switch to another authentication plugin.
    assert_sequence_ids(0, b"\x11app\0", &[(b"\xfesha2\0", 3)]);
}

/// The client may send the file in any number of packets.
#[test]
fn no_error_during_local_file_upload() {
    let mut framing = after_command(b"\x03LOAD DATA LOCAL");
    framing.server_sent(&packet(1, b"\xfbfile"));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Impossible);
    for sequence in [2, 255, 0] {
        framing.client_sent(&packet(sequence, b"lines"));
        assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Impossible);
    }
    framing.client_sent(&packet(1, b""));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(2));
    framing.server_sent(&packet(2, OK));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(1));
}

#[test]
fn counts_client_replies_in_full_authentication() {
    let mut framing = after_handshake(0x0205);
    framing.server_sent(&packet(2, &[1, 4]));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(4));
    framing.client_sent(&packet(3, &[2]));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(4));
    framing.server_sent(&packet(4, b"\x01-----BEGIN PUBLIC KEY"));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(6));
    framing.client_sent(&packet(5, b"encrypted"));
    framing.server_sent(&packet(6, OK));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(1));
}

/// Covers commands that have no response, and commands sent before the previous response.
#[test]
fn handles_back_to_back_commands() {
    let mut framing = after_command(b"\x19\x01\0\0\0");
    framing.client_sent(&packet(0, b"\x03SELECT 1"));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(1));
    framing.client_sent(&packet(0, b"\x03SELECT 2"));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Impossible);
}

#[test]
fn no_error_inside_partial_packet() {
    let mut framing = after_command(b"\x03SELECT 1");
    let response = packet(1, b"0123456789");
    for byte in &response[..response.len() - 1] {
        framing.server_sent(&[*byte]);
        assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Impossible);
    }
    framing.server_sent(&response[response.len() - 1..]);
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(2));
}

#[test]
fn no_error_between_continuation_packets() {
    let mut framing = after_command(b"\x03SELECT 1");
    framing.server_sent(&packet(1, &vec![b'x'; 0xff_ffff]));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Impossible);
    framing.server_sent(&packet(2, b""));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(3));
}

#[test]
fn tls_and_compression_hide_the_stream() {
    for capability in [
        CLIENT_SSL,
        CLIENT_COMPRESS,
        CLIENT_ZSTD_COMPRESSION_ALGORITHM,
    ] {
        let mut framing = ProtocolTracker::default();
        framing.server_sent(&packet(0, &[10, b'9']));
        for byte in login(0x0205 | capability) {
            framing.client_sent(&[byte]);
        }
        assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Impossible);
        framing.server_sent(b"\x16\x03\x03 anything");
        assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Impossible);
    }
}

#[test]
fn no_error_after_quit_or_fatal_error() {
    let framing = after_command(&[1]);
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Impossible);

    let mut framing = after_command(b"\x03SELECT 1");
    framing.server_sent(&packet(1, b"\xff\x1d\x04#08S01bye"));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Impossible);
}

#[test]
fn session_continues_after_command_error() {
    let mut framing = after_command(b"\x03SELECT nosuch");
    framing.server_sent(&packet(1, b"\xff\x1e\x04#42S22unknown column"));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Packet(1));
    // An unsolicited error closes the session.
    framing.server_sent(&packet(0, b"\xff\xbf\x0f#HY000idle"));
    assert_eq!(framing.error_delivery(), ErrorPacketPlacement::Impossible);
}

#[test]
fn holds_pipelined_command_until_response_ends() {
    let commands = [
        packet(0, b"\x03SELECT 1"),
        packet(0, b"\x03SELECT 22"),
        // `COM_STMT_CLOSE` has no response.
        packet(0, &[0x19, 1, 0, 0, 0]),
        packet(0, b"\x0e"),
    ];
    let all = commands.concat();
    for split_at in 0..all.len() {
        // Splitting the input at any offset must not change where forwarding pauses.
        let (mut framing, mut sent, mut pauses) = (session(), 0, Vec::new());
        while sent < all.len() {
            let available = if sent < split_at { split_at } else { all.len() };
            let count = framing.forwardable_len(&all[sent..available]);
            framing.client_sent(&all[sent..][..count]);
            sent += count;
            if count == 0 {
                pauses.push(sent);
                framing.server_sent(&packet(1, OK));
            }
        }
        let first = commands[0].len();
        let second = first + commands[1].len();
        assert_eq!(pauses, [first, second], "{split_at}");
        assert!(!framing.is_opaque && framing.is_awaiting_response());
    }
}

#[test]
fn forwards_acks_and_uploads_during_response() {
    // A replica sends semi-sync ACKs during a binlog dump.
    let framing = after_command(&[0x1e, 0, 0]);
    let ack = packet(0, &[0xef, 1]);
    assert_eq!(framing.forwardable_len(&ack), ack.len());
    // The packets of a `LOAD DATA LOCAL` upload.
    let mut framing = after_command(b"\x03LOAD DATA");
    assert_eq!(framing.forwardable_len(&packet(2, b"row")), 0);
    framing.server_sent(&packet(1, &[0xfb, b'f']));
    for payload in [&b"row"[..], b""] {
        let file = packet(2, payload);
        assert_eq!(framing.forwardable_len(&file), file.len());
        framing.client_sent(&file);
    }
    assert_eq!(framing.forwardable_len(&ack), 0);
    // With TLS the packets cannot be read, so everything is forwarded.
    assert_eq!(
        after_handshake(CLIENT_SSL).forwardable_len(b"\x17\x03\x03"),
        3
    );
}
