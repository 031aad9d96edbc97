//! Tests of response rewriting for clients with fewer capabilities.

use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use super::*;
use crate::packets::frames::packet;

/// The capabilities of an old client: no session tracking, and classic EOF packets.
const NOTHING: u32 = 0;
const COLUMN: &[u8] = b"\x03def";
/// An OK packet with session tracking data. The next constant is the same packet without it.
const CHANGED: &[u8] = &[0, 1, 0, 2, 0x40, 0, 0, 0, 5, 3, 3, 0, 1, b'g'];
const SHORT: &[u8] = &[0, 1, 0, 2, 0, 0, 0];
const CHANGED_MORE: &[u8] = &[0, 1, 0, 10, 0x40, 0, 0, 0, 5, 3, 3, 0, 1, b'g'];
const SHORT_MORE: &[u8] = &[0, 1, 0, 10, 0, 0, 0];
/// The end of rows as the server sends it. The next constant is the form for a client without
/// session tracking.
const END: &[u8] = &[0xfe, 0, 0, 2, 0x40, 0, 0, 0, 5, 3, 3, 0, 1, b'g'];
const SHORT_END: &[u8] = &[0xfe, 0, 0, 2, 0, 0, 0];
const END_MORE: &[u8] = &[0xfe, 0, 0, 10, 0, 0, 0];
/// A classic EOF packet, which old clients expect after rows and after column definitions.
const EOF: &[u8] = &[0xfe, 0, 0, 2, 0];
const EOF_MORE: &[u8] = &[0xfe, 0, 0, 10, 0];
const AUTOCOMMIT: u16 = 2;

fn joined(payloads: &[&[u8]]) -> Vec<u8> {
    let packets = (1..)
        .zip(payloads)
        .map(|(sequence, payload)| packet(sequence, payload));
    packets.flatten().collect()
}

/// Asserts that the client receives `expected` for the server's response, however that is split
/// into writes. `request` is everything that the client sends.
async fn assert_passes(asked: u32, said: &[u8], answer: &[&[u8]], expected: &[&[u8]]) {
    let (bytes, expected) = (joined(answer), joined(expected));
    for piece in [1, 3, 7, bytes.len()] {
        let (near, mut far) = duplex(64 << 10);
        let mut port = BoxIo::new(near);
        answer_as_asked(&mut port, asked, AUTOCOMMIT);
        for _ in 0..2 {
            far.write_all(said).await.unwrap();
            port.read_exact(&mut vec![0; said.len()]).await.unwrap();
            for part in bytes.chunks(piece) {
                port.write_all(part).await.unwrap();
            }
            port.flush().await.unwrap();
            let mut got = vec![0; expected.len()];
            far.read_exact(&mut got).await.unwrap();
            assert_eq!(got, expected, "{answer:?} in chunks of {piece} bytes");
        }
    }
}

#[tokio::test]
async fn every_ok_of_an_answer_loses_what_the_client_did_not_ask_for() {
    let query = packet(0, b"\x03CALL p()");
    for asked in [NOTHING, CLIENT_DEPRECATE_EOF] {
        assert_passes(asked, &query, &[CHANGED], &[SHORT]).await;
        // `COM_CHANGE_USER`: the server sends an authentication switch before the OK.
        let switch = [&[0xfe, b'm', 0][..], CHANGED];
        let short = [&[0xfe, b'm', 0][..], SHORT];
        assert_passes(asked, &packet(0, b"\x11app"), &switch, &short).await;
    }
    let rows = [&[1][..], COLUMN, b"\x011", END];
    let short = [&[1][..], COLUMN, b"\x011", SHORT_END];
    assert_passes(CLIENT_DEPRECATE_EOF, &query, &rows, &short).await;
}

/// These packets were captured from a real server with both kinds of clients.
#[tokio::test]
async fn an_older_client_gets_an_end_behind_each_list() {
    let query = packet(0, b"\x03CALL p()");
    let several = [
        CHANGED_MORE,
        &[1],
        COLUMN,
        b"\x011",
        END_MORE,
        &[1],
        COLUMN,
        END,
    ];
    let older = [
        SHORT_MORE,
        &[1],
        COLUMN,
        EOF,
        b"\x011",
        EOF_MORE,
        &[1],
        COLUMN,
        EOF,
        EOF,
    ];
    assert_passes(NOTHING, &query, &several, &older).await;
    let fields = packet(0, b"\x04t\0");
    assert_passes(NOTHING, &fields, &[COLUMN, SHORT_END], &[COLUMN, EOF]).await;
    // Two columns and one parameter.
    let prepared = &[0, 1, 0, 0, 0, 2, 0, 1, 0, 0, 0, 0][..];
    let lists = [prepared, COLUMN, COLUMN, COLUMN];
    let older = [prepared, COLUMN, EOF, COLUMN, COLUMN, EOF];
    assert_passes(NOTHING, &packet(0, b"\x16SELECT"), &lists, &older).await;
    let execute = packet(0, b"\x17\x01\0\0\0");
    let cursor = [&[1][..], COLUMN, &[0xfe, 0, 0, 0x42, 0, 0, 0]];
    let older = [&[1][..], COLUMN, &[0xfe, 0, 0, 0x42, 0]];
    assert_passes(NOTHING, &execute, &cursor, &older).await;
    let fetch = packet(0, b"\x1c\x01\0\0\0\x01\0\0\0");
    let last = [b"\x00\x001", &[0xfe, 0, 0, 0x82, 0, 0, 0][..]];
    assert_passes(NOTHING, &fetch, &last, &[last[0], &[0xfe, 0, 0, 0x82, 0]]).await;
    let error = b"\xff\x15\x04#42000no";
    let failed = [&[1][..], COLUMN, error];
    assert_passes(NOTHING, &query, &failed, &[&[1], COLUMN, EOF, error]).await;
}

#[tokio::test]
async fn a_file_ends_with_a_short_ok() {
    let (near, mut far) = duplex(64 << 10);
    let mut port = BoxIo::new(near);
    answer_as_asked(&mut port, NOTHING, AUTOCOMMIT);
    // The sequence IDs of the file's packets wrap around after 255.
    let file = [packet(2, b"a"), packet(0, b"\x01b"), packet(1, b"")].concat();
    let turns = [
        (packet(0, b"\x03LOAD"), packet(1, b"\xfbfile"), None),
        (file, packet(2, CHANGED), Some(packet(2, SHORT))),
        (
            packet(0, b"\x0e"),
            packet(1, CHANGED),
            Some(packet(1, SHORT)),
        ),
    ];
    for (said, answer, short) in turns {
        far.write_all(&said).await.unwrap();
        port.read_exact(&mut vec![0; said.len()]).await.unwrap();
        port.write_all(&answer).await.unwrap();
        let expected = short.unwrap_or(answer);
        let mut got = vec![0; expected.len()];
        far.read_exact(&mut got).await.unwrap();
        assert_eq!(got, expected);
    }
}

/// The proxy sends such a packet when it closes a session before reading the client's next command.
#[tokio::test]
async fn a_word_without_a_command_has_its_own_number() {
    let (near, mut far) = duplex(64 << 10);
    let mut port = BoxIo::new(near);
    answer_as_asked(&mut port, NOTHING, AUTOCOMMIT);
    let query = packet(0, b"\x03SELECT 1");
    far.write_all(&query).await.unwrap();
    port.read_exact(&mut vec![0; query.len()]).await.unwrap();
    let rows = joined(&[&[1], COLUMN, b"\x011", END]);
    let last = packet(1, b"\xff\xdd\x07#08S01gone");
    port.write_all(&[&rows[..], &last].concat()).await.unwrap();
    port.flush().await.unwrap();
    let rows = joined(&[&[1], COLUMN, EOF, b"\x011", EOF]);
    let mut got = vec![0; rows.len() + last.len()];
    far.read_exact(&mut got).await.unwrap();
    assert_eq!(got, [rows, last].concat());
}

/// The server's sequence IDs do not include the packets that were inserted before its file request.
#[tokio::test]
async fn a_file_behind_rows_has_the_numbers_of_its_server() {
    let (near, mut far) = duplex(64 << 10);
    let mut port = BoxIo::new(near);
    answer_as_asked(&mut port, NOTHING, AUTOCOMMIT);
    let query = packet(0, b"\x03SELECT 1; LOAD");
    far.write_all(&query).await.unwrap();
    port.read_exact(&mut vec![0; query.len()]).await.unwrap();
    let asked = joined(&[&[1], COLUMN, END_MORE, b"\xfbfile"]);
    port.write_all(&asked).await.unwrap();
    port.flush().await.unwrap();
    let expected = joined(&[&[1], COLUMN, EOF, EOF_MORE, b"\xfbfile"]);
    let mut got = vec![0; expected.len()];
    far.read_exact(&mut got).await.unwrap();
    assert_eq!(got, expected);
    for (count, piece) in [(6, 2), (7, 30)] {
        let (file, own) = (vec![b'a'; piece], packet(count - 1, &vec![b'a'; piece]));
        far.write_all(&packet(count, &file)).await.unwrap();
        let mut got = vec![0; own.len()];
        for byte in got.chunks_mut(3) {
            port.read_exact(byte).await.unwrap();
        }
        assert_eq!(got, own);
    }
}

#[tokio::test]
async fn rows_and_prepared_statements_pass_as_they_are() {
    // Each of these packets starts like an OK with session tracking data.
    let row = CHANGED;
    let execute = packet(0, b"\x17\x01\0\0\0");
    let answer = [&[1][..], COLUMN, row, SHORT_END];
    assert_passes(CLIENT_DEPRECATE_EOF, &execute, &answer, &answer).await;
    let prepared = [&[0, 1, 0, 0, 0x40, 0, 0, 0, 0, 0, 0, 0][..]];
    assert_passes(NOTHING, &packet(0, b"\x16DO 1"), &prepared, &prepared).await;
    let error = [&b"\xff\x15\x04#42000no"[..]];
    assert_passes(NOTHING, &packet(0, b"\x03SELEKT"), &error, &error).await;
}

#[tokio::test]
async fn commands_may_come_before_the_answer_to_others() {
    let two = [packet(0, b"\x16DO 1"), packet(0, b"\x03DO 1")].concat();
    let answers = [&[0, 1, 0, 0, 0x40, 0, 0, 0, 0, 0, 0, 0][..], CHANGED];
    let short = [answers[0], SHORT];
    assert_passes(NOTHING, &two, &answers, &short).await;
}
