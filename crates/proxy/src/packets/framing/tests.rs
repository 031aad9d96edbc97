//! Tests of protocol state tracking, especially of the sequence ID that an inserted error needs.

use super::*;
use crate::testing::{login_packet, packet};

fn login(capabilities: u32) -> Vec<u8> {
    login_packet(1, capabilities, b"app\0")
}

/// Returns a session whose client has sent its handshake response.
fn greeted(capabilities: u32) -> Framing {
    let mut framing = Framing::default();
    framing.server_sent(&packet(0, &[10, b'9']));
    framing.client_sent(&login(capabilities));
    framing
}

/// Returns an idle, logged-in session.
fn session() -> Framing {
    session_with(0)
}

/// Returns a logged-in session that has just sent this command.
fn after(command: &[u8]) -> Framing {
    let mut framing = session();
    framing.client_sent(&packet(0, command));
    framing
}

fn session_with(capabilities: u32) -> Framing {
    let mut framing = greeted(0x0205 | capabilities);
    framing.server_sent(&packet(2, &[1, 3]));
    framing.server_sent(&packet(3, &[0, 0, 0, 2, 0, 0, 0]));
    assert_eq!(framing.expected, Expected::Command);
    framing
}

#[test]
fn before_the_greeting_an_error_takes_its_place() {
    assert_eq!(Framing::default().ending(), Ending::InsteadOfGreeting);
}

#[test]
fn the_sequence_id_follows_the_conversation() {
    let mut framing = Framing::default();
    framing.server_sent(&packet(0, &[10, b'9']));
    assert_eq!(framing.ending(), Ending::Packet(2));
    framing.client_sent(&login(0x0205));
    assert_eq!(framing.ending(), Ending::Packet(2));
    framing.server_sent(&packet(2, &[1, 3]));
    assert_eq!(framing.ending(), Ending::Packet(3));
    framing.server_sent(&packet(3, &[0, 0, 0, 2, 0, 0, 0]));
    // The session is idle: the client will send a command with sequence ID 0 and expect ID 1.
    assert_eq!(framing.ending(), Ending::Packet(1));
    framing.client_sent(&packet(0, b"\x03SELECT 1"));
    assert_eq!(framing.ending(), Ending::Packet(1));
    framing.server_sent(&packet(1, &[1]));
    assert_eq!(framing.ending(), Ending::Packet(2));
    framing.server_sent(&packet(2, b"\x03column"));
    framing.server_sent(&packet(3, &[0xfe, 0, 0, 2, 0]));
    framing.server_sent(&packet(4, b"\x03row"));
    assert_eq!(framing.ending(), Ending::Packet(5));
    framing.server_sent(&packet(5, &[0xfe, 0, 0, 2, 0]));
    assert_eq!(framing.ending(), Ending::Packet(1));
}

const DEPRECATE_EOF: u32 = 1 << 24;
const OPTIONAL_METADATA: u32 = 1 << 25;
const SILENT: u8 = 0;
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

/// Feeds in a command and its response. Each response packet is paired with the sequence ID that an
/// error sent right after it must have.
fn follow(capabilities: u32, command: &[u8], answer: &[(&[u8], u8)]) {
    let mut framing = session_with(capabilities);
    framing.client_sent(&packet(0, command));
    for (sequence, (payload, next)) in (1..).zip(answer) {
        framing.server_sent(&packet(sequence, payload));
        let ending = match *next {
            SILENT => Ending::Silent,
            next => Ending::Packet(next),
        };
        assert_eq!(framing.ending(), ending, "after {sequence}: {payload:?}");
    }
}

#[test]
fn an_answer_goes_on_until_its_last_result() {
    let call = b"\x03CALL p()";
    follow(0, b"\x03DO 1; DO SLEEP(15)", &[(OK_MORE, 2), (OK, 1)]);
    let rows = [
        (&[1][..], 2),
        (COLUMN, 3),
        (EOF, 4),
        (ROW, 5),
        (EOF_MORE, 6),
    ];
    follow(0, call, &[&rows[..], &[(OK, 1)]].concat());
    let rows = [(&[1][..], 2), (COLUMN, 3), (ROW, 4), (END_MORE, 5)];
    let again = [(&[1][..], 6), (COLUMN, 7), (END_MORE, 8), (OK, 1)];
    follow(DEPRECATE_EOF, call, &[&rows[..], &again].concat());
    // A result set without rows, then result sets with and without column metadata.
    follow(0, call, &[(&[1], 2), (COLUMN, 3), (EOF, 4), (EOF, 1)]);
    let bare = [(&[1, 0][..], 2), (ROW, 3), (END, 1)];
    follow(DEPRECATE_EOF | OPTIONAL_METADATA, call, &bare);
    let whole = [(&[1, 1][..], 2), (COLUMN, 3), (ROW, 4), (END, 1)];
    follow(DEPRECATE_EOF | OPTIONAL_METADATA, call, &whole);
}

#[test]
fn prepared_statements_are_followed() {
    // Two columns, one parameter.
    let prepared = &[0, 1, 0, 0, 0, 2, 0, 1, 0, 0, 0, 0][..];
    let lists = [(prepared, 2), (COLUMN, 3), (COLUMN, 4), (COLUMN, 1)];
    follow(DEPRECATE_EOF, b"\x16SELECT", &lists);
    let lists = [
        (prepared, 2),
        (COLUMN, 3),
        (EOF, 4),
        (COLUMN, 5),
        (COLUMN, 6),
        (EOF, 1),
    ];
    follow(0, b"\x16SELECT", &lists);
    follow(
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
    follow(DEPRECATE_EOF, b"\x17\x01", &rows);
    follow(0, b"\x17\x01", &[(OK, 1)]);
    let cursor = &[0xfe, 0, 0, 0x42, 0][..];
    follow(0, b"\x17\x01", &[(&[1], 2), (COLUMN, 3), (cursor, 1)]);
    follow(0, b"\x1c\x01", &[(BINARY_ROW, 2), (EOF, 1)]);
}

#[test]
fn other_answers_are_followed() {
    follow(0, b"\x09", &[(b"Uptime: 7", 1)]);
    follow(0, b"\x04t\0", &[(COLUMN, 2), (COLUMN, 3), (EOF, 1)]);
    follow(0, b"\x0e", &[(OK, 1)]);
    follow(0, b"\x1b\0\0", &[(EOF, 1)]);
    follow(0, b"\x12", &[(BINARY_ROW, 2), (BINARY_ROW, 3)]);
    // `COM_CHANGE_USER` with a switch to another authentication plugin.
    follow(0, b"\x11app\0", &[(b"\xfesha2\0", 3)]);
}

/// The client may send the file in any number of packets.
#[test]
fn amid_a_file_of_the_client_no_number_is_certain() {
    let mut framing = after(b"\x03LOAD DATA LOCAL");
    framing.server_sent(&packet(1, b"\xfbfile"));
    assert_eq!(framing.ending(), Ending::Silent);
    for sequence in [2, 255, 0] {
        framing.client_sent(&packet(sequence, b"lines"));
        assert_eq!(framing.ending(), Ending::Silent);
    }
    framing.client_sent(&packet(1, b""));
    assert_eq!(framing.ending(), Ending::Packet(2));
    framing.server_sent(&packet(2, OK));
    assert_eq!(framing.ending(), Ending::Packet(1));
}

#[test]
fn a_password_that_the_server_asks_for_takes_a_number() {
    let mut framing = greeted(0x0205);
    framing.server_sent(&packet(2, &[1, 4]));
    assert_eq!(framing.ending(), Ending::Packet(4));
    framing.client_sent(&packet(3, &[2]));
    assert_eq!(framing.ending(), Ending::Packet(4));
    framing.server_sent(&packet(4, b"\x01-----BEGIN PUBLIC KEY"));
    assert_eq!(framing.ending(), Ending::Packet(6));
    framing.client_sent(&packet(5, b"encrypted"));
    framing.server_sent(&packet(6, OK));
    assert_eq!(framing.ending(), Ending::Packet(1));
}

/// Covers commands that have no response, and commands sent before the previous response.
#[test]
fn commands_may_follow_each_other() {
    let mut framing = after(b"\x19\x01\0\0\0");
    framing.client_sent(&packet(0, b"\x03SELECT 1"));
    assert_eq!(framing.ending(), Ending::Packet(1));
    framing.client_sent(&packet(0, b"\x03SELECT 2"));
    assert_eq!(framing.ending(), Ending::Silent);
}

#[test]
fn nothing_is_said_amid_a_packet_however_it_was_cut() {
    let mut framing = after(b"\x03SELECT 1");
    let answer = packet(1, b"0123456789");
    for byte in &answer[..answer.len() - 1] {
        framing.server_sent(&[*byte]);
        assert_eq!(framing.ending(), Ending::Silent);
    }
    framing.server_sent(&answer[answer.len() - 1..]);
    assert_eq!(framing.ending(), Ending::Packet(2));
}

#[test]
fn a_packet_that_is_continued_is_not_over() {
    let mut framing = after(b"\x03SELECT 1");
    framing.server_sent(&packet(1, &vec![b'x'; 0xff_ffff]));
    assert_eq!(framing.ending(), Ending::Silent);
    framing.server_sent(&packet(2, b""));
    assert_eq!(framing.ending(), Ending::Packet(3));
}

#[test]
fn tls_and_compression_hide_the_stream() {
    for hiding in [
        CLIENT_SSL,
        CLIENT_COMPRESS,
        CLIENT_ZSTD_COMPRESSION_ALGORITHM,
    ] {
        let mut framing = Framing::default();
        framing.server_sent(&packet(0, &[10, b'9']));
        for byte in login(0x0205 | hiding) {
            framing.client_sent(&[byte]);
        }
        assert_eq!(framing.ending(), Ending::Silent);
        framing.server_sent(b"\x16\x03\x03 anything");
        assert_eq!(framing.ending(), Ending::Silent);
    }
}

#[test]
fn nothing_is_added_to_a_last_word() {
    let framing = after(&[1]);
    assert_eq!(framing.ending(), Ending::Silent);

    let mut framing = after(b"\x03SELECT 1");
    framing.server_sent(&packet(1, b"\xff\x1d\x04#08S01bye"));
    assert_eq!(framing.ending(), Ending::Silent);
}

#[test]
fn after_an_error_of_a_command_the_client_goes_on() {
    let mut framing = after(b"\x03SELECT nosuch");
    framing.server_sent(&packet(1, b"\xff\x1e\x04#42S22unknown column"));
    assert_eq!(framing.ending(), Ending::Packet(1));
    // An unsolicited error closes the session.
    framing.server_sent(&packet(0, b"\xff\xbf\x0f#HY000idle"));
    assert_eq!(framing.ending(), Ending::Silent);
}

#[test]
fn a_command_waits_for_the_answer_to_the_one_before() {
    let commands = [
        packet(0, b"\x03SELECT 1"),
        packet(0, b"\x03SELECT 22"),
        // `COM_STMT_CLOSE` has no response.
        packet(0, &[0x19, 1, 0, 0, 0]),
        packet(0, b"\x0e"),
    ];
    let all = commands.concat();
    for cut in 0..all.len() {
        // Splitting the input at any offset must not change where forwarding pauses.
        let (mut framing, mut sent, mut passed) = (session(), 0, Vec::new());
        while sent < all.len() {
            let here = if sent < cut { cut } else { all.len() };
            let count = framing.may_pass(&all[sent..here]);
            framing.client_sent(&all[sent..][..count]);
            sent += count;
            if count == 0 {
                passed.push(sent);
                framing.server_sent(&packet(1, OK));
            }
        }
        let first = commands[0].len();
        let second = first + commands[1].len();
        assert_eq!(passed, [first, second], "{cut}");
        assert!(!framing.hidden && framing.awaits_an_answer());
    }
}

#[test]
fn who_speaks_amid_an_answer_is_not_kept_waiting() {
    // A replica sends semi-sync ACKs during a binlog dump.
    let framing = after(&[0x1e, 0, 0]);
    let ack = packet(0, &[0xef, 1]);
    assert_eq!(framing.may_pass(&ack), ack.len());
    // The packets of a `LOAD DATA LOCAL` upload.
    let mut framing = after(b"\x03LOAD DATA");
    assert_eq!(framing.may_pass(&packet(2, b"row")), 0);
    framing.server_sent(&packet(1, &[0xfb, b'f']));
    for payload in [&b"row"[..], b""] {
        let file = packet(2, payload);
        assert_eq!(framing.may_pass(&file), file.len());
        framing.client_sent(&file);
    }
    assert_eq!(framing.may_pass(&ack), 0);
    // With TLS the packets cannot be read, so everything is forwarded.
    assert_eq!(greeted(CLIENT_SSL).may_pass(b"\x17\x03\x03"), 3);
}
