//! Tests that a read-only session cannot write on the primary.

use quorate_net::TlsInterceptor;
use tokio::io::{AsyncRead, AsyncWrite, duplex};

use super::access_mode::{DISABLE_MULTI_STATEMENTS, READ_ONLY_TRANSACTION};
use super::relay::ResponseRules;
use super::*;
use crate::packets::frames::{capabilities, is_continued, message, read_frame, write};
use crate::packets::protocol::{
    CLIENT_SSL, COM_QUERY, COM_REFRESH, COM_RESET_CONNECTION, COM_SET_OPTION, COM_STMT_PREPARE,
    COMPRESSION, HEADER_LOCAL_INFILE, HEADER_OK, SERVER_MORE_RESULTS_EXISTS,
    SERVER_STATUS_AUTOCOMMIT, SERVER_STATUS_IN_TRANS,
};
use crate::packets::response::{MAX_PAYLOAD_LENGTH, error_code, status_flags};
use crate::testing::{
    AllowAll, FakeSessions, certificate, greeting, login_packet, offered_capabilities, packet,
};

/// Protocol 4.1 with multi-statements.
const CAPABILITIES: u32 = 0x1_0205;
const READ_ONLY: u16 = 1792;
const SYNTAX: u16 = 1064;
const IN_XA: u16 = 1399;

/// A minimal model of a session on a writable mysqld.
#[derive(Default)]
struct FakeMysqld {
    is_single_statement: bool,
    session_is_read_only: bool,
    /// Whether the open transaction is read-only, if there is one.
    transaction: Option<bool>,
    in_xa: bool,
    writes: u32,
}

impl FakeMysqld {
    /// Serves one session, and returns how often it has written.
    async fn run(
        mut self,
        mut io: impl AsyncRead + AsyncWrite + Unpin,
        tls: Option<TlsInterceptor>,
    ) -> u32 {
        io.write_all(&greeting()).await.unwrap();
        let first = read_frame(&mut io).await.unwrap().unwrap();
        if capabilities(&first).unwrap() & CLIENT_SSL == 0 {
            return self.session(&mut io, 2).await;
        }
        let mut io = tls.unwrap().accept(io).await.unwrap();
        let login = read_frame(&mut io).await.unwrap().unwrap();
        assert_eq!(capabilities(&login).unwrap(), capabilities(&first).unwrap());
        self.session(&mut io, 3).await
    }

    async fn session(&mut self, io: &mut (impl AsyncRead + AsyncWrite + Unpin), next: u8) -> u32 {
        // Fast authentication succeeds, and the OK follows without a reply from the client.
        write(io, &packet(next, &[1, 3])).await.unwrap();
        write(io, &packet(next + 1, &self.ok())).await.unwrap();
        let mut command = Vec::new();
        while let Ok(Some(frame)) = read_frame(io).await {
            command.extend_from_slice(&frame[HEADER_BYTES..]);
            if !is_continued(&frame[HEADER_BYTES..]) {
                let response = self.respond(&std::mem::take(&mut command));
                write(io, &packet(frame[3] + 1, &response)).await.unwrap();
            }
        }
        self.writes
    }

    fn respond(&mut self, command: &[u8]) -> Vec<u8> {
        let text = String::from_utf8_lossy(&command[1..]);
        let result = match command[0] {
            COM_SET_OPTION => {
                self.is_single_statement = command == DISABLE_MULTI_STATEMENTS;
                return vec![0xfe, 0, 0, 2, 0];
            }
            COM_RESET_CONNECTION => {
                *self = Self {
                    writes: self.writes,
                    ..Self::default()
                };
                Ok(())
            }
            COM_STMT_PREPARE if text.starts_with("SELEC ") => Err(SYNTAX),
            COM_STMT_PREPARE => Err(1295),
            COM_QUERY if self.is_single_statement && text.contains(';') => Err(SYNTAX),
            COM_QUERY => text.split(';').try_for_each(|sql| self.execute(sql.trim())),
            other => panic!("unexpected command {other}"),
        };
        match result {
            Ok(()) => self.ok(),
            Err(code) => [&[0xff][..], &u16::to_le_bytes(code)[..], &b"#HY000"[..]].concat(),
        }
    }

    fn execute(&mut self, sql: &str) -> std::result::Result<(), u16> {
        let is_read_only = self.transaction.unwrap_or(self.session_is_read_only);
        let words: Vec<&str> = sql.splitn(4, ' ').collect();
        match words[..] {
            ["SET", "SESSION", "transaction_read_only", _] => self.session_is_read_only = true,
            ["SET", ..] => self.session_is_read_only = false,
            ["XA", "START", _] if self.transaction.is_some() => return Err(1400),
            ["XA", "START", _] => (self.transaction, self.in_xa) = (Some(is_read_only), true),
            ["XA", "COMMIT", ..] => (self.transaction, self.in_xa) = (None, false),
            // The procedure `escapes` commits, changes the access mode and writes.
            ["COMMIT" | "START", ..] | ["CALL", "escapes()"] if self.in_xa => return Err(IN_XA),
            ["CALL", "escapes()"] | ["ANALYZE", ..] => self.writes += 1,
            ["COMMIT" | "ROLLBACK", ..] => self.transaction = None,
            ["START", ..] => self.transaction = Some(is_read_only),
            // Stands for any way of starting a read-write transaction that the gate does not
            // recognize.
            ["DO", "begin_to_write()"] => self.transaction = Some(false),
            ["INSERT", ..] if is_read_only => return Err(READ_ONLY),
            ["INSERT", ..] => self.writes += 1,
            ["SELECT" | "CALL", ..] | ["XA", "END", _] => {}
            _ => panic!("unexpected statement {sql}"),
        }
        Ok(())
    }

    fn ok(&self) -> Vec<u8> {
        let transaction = match self.transaction {
            None => 0,
            Some(false) => SERVER_STATUS_IN_TRANS,
            Some(true) => READ_ONLY_TRANSACTION,
        };
        let [low, high] = (SERVER_STATUS_AUTOCOMMIT | transaction).to_le_bytes();
        vec![HEADER_OK, 0, 0, low, high, 0, 0]
    }
}

/// Runs the commands through the guard, and asserts that none of them writes. Returns the error
/// code of each result, or 0 for a success.
async fn run_session(commands: &[&[u8]], tls: Option<TlsInterceptor>) -> Vec<u16> {
    let (client, mut port) = duplex(1 << 16);
    let (gate, server) = duplex(1 << 16);
    let mysqld = tokio::spawn(FakeMysqld::default().run(server, tls.clone()));
    let sessions = FakeSessions {
        tls: tls.clone(),
        ..FakeSessions::default()
    };
    let session = tokio::spawn(async move {
        let (mut client, mut gate) = (BoxIo::new(client), BoxIo::new(gate));
        serve(&mut client, &mut gate, &mut AllowAll, &sessions).await
    });

    let greeting = read_frame(&mut port).await.unwrap().unwrap();
    assert_eq!(offered_capabilities(&greeting), !COMPRESSION);
    let codes = match tls {
        None => send_commands(&mut port, &login_packet(1, CAPABILITIES, b""), commands).await,
        Some(tls) => {
            let login = |sequence| login_packet(sequence, CAPABILITIES | CLIENT_SSL, b"");
            port.write_all(&login(1)).await.unwrap();
            let mut port = tls.connect(port).await.unwrap();
            send_commands(&mut port, &login(2), commands).await
        }
    };
    assert!(matches!(
        session.await.unwrap(),
        ForwardingStopReason::ClientClosed
    ));
    assert_eq!(mysqld.await.unwrap(), 0);
    codes
}

async fn send_commands(
    port: &mut (impl AsyncRead + AsyncWrite + Unpin),
    login: &[u8],
    commands: &[&[u8]],
) -> Vec<u16> {
    write(port, login).await.unwrap();
    for expected in [1, HEADER_OK] {
        let packet = read_frame(port).await.unwrap().unwrap();
        assert_eq!(packet[HEADER_BYTES], expected);
    }
    let mut codes = Vec::new();
    for command in commands {
        write(port, &message(0, command)).await.unwrap();
        let packets = command.len() / MAX_PAYLOAD_LENGTH as usize + 1;
        for sequence in packets.. {
            let frame = read_frame(port).await.unwrap().unwrap();
            assert_eq!(usize::from(frame[3]), sequence);
            let payload = &frame[HEADER_BYTES..];
            let code = error_code(payload);
            codes.push(code.unwrap_or(0));
            if code.is_some() || status_flags(payload, true) & SERVER_MORE_RESULTS_EXISTS == 0 {
                break;
            }
        }
    }
    port.shutdown().await.unwrap();
    codes
}

/// Asserts the results of a session's commands, with and without TLS.
async fn assert_codes(commands: &[&[u8]], expected: &[u16]) {
    for tls in [None, Some(certificate().1)] {
        assert_eq!(run_session(commands, tls).await, expected);
    }
}

#[tokio::test]
async fn each_statement_starts_in_read_only_mode() {
    const BATCH: &[u8] = b"\x03SET SESSION TRANSACTION READ /* x */ WRITE; INSERT; SELECT 1";
    assert_codes(
        &[b"\x03SELECT 1; SELECT 2;", b"\x03INSERT"],
        &[0, 0, READ_ONLY],
    )
    .await;
    assert_codes(&[BATCH, b"\x03SELECT 1"], &[0, READ_ONLY, 0]).await;
    assert_codes(&[&[COM_RESET_CONNECTION], BATCH], &[0, 0, READ_ONLY]).await;
    assert_codes(&[b"\x03BEGIN; SET a = 0; INSERT"], &[0, 0, READ_ONLY]).await;
}

#[tokio::test]
async fn rolls_back_a_read_write_transaction() {
    let commands: [&[u8]; 3] = [b"\x03DO begin_to_write()", b"\x03INSERT", b"\x03SELECT 1"];
    assert_codes(&commands, &[0, READ_ONLY, 0]).await;
}

#[tokio::test]
async fn mysqld_never_accepts_multi_statements() {
    // For the gate, the semicolons are in a string. For the fake server, they are not.
    const MISREAD: &[u8] = b"\x03SELECT '; SET a = 0; INSERT '";
    let enable: &[u8] = &[COM_SET_OPTION, 0, 0];
    let commands: [&[u8]; 5] = [MISREAD, enable, MISREAD, &[COM_RESET_CONNECTION], MISREAD];
    assert_codes(&commands, &[SYNTAX, 0, SYNTAX, 0, SYNTAX]).await;
    assert_codes(
        &[&DISABLE_MULTI_STATEMENTS, b"\x03SELECT 1; SELECT 2"],
        &[0, SYNTAX],
    )
    .await;
}

#[tokio::test]
async fn procedures_cannot_leave_their_transaction() {
    const ESCAPE: &[u8] = b"\x03CALL escapes()";
    assert_codes(
        &[b"\x03CALL looks()", ESCAPE, b"\x03COMMIT"],
        &[0, READ_ONLY, 0],
    )
    .await;
    let begin: &[u8] = b"\x03BEGIN; CALL looks()";
    assert_codes(&[begin, ESCAPE, b"\x03COMMIT"], &[0, 0, READ_ONLY, 0]).await;
    let snapshot: &[u8] = b"\x03START TRANSACTION WITH CONSISTENT SNAPSHOT";
    assert_codes(&[snapshot, ESCAPE], &[0, READ_ONLY]).await;
}

#[tokio::test]
async fn rejects_unknown_statements_and_commands() {
    let commands: [&[u8]; 4] = [
        b"\x03ANALYZE TABLE t",
        b"\x03SELEC 1",
        &[COM_REFRESH, 4],
        b"",
    ];
    assert_codes(&commands, &[READ_ONLY, SYNTAX, READ_ONLY, READ_ONLY]).await;
}

#[tokio::test]
async fn checks_commands_of_several_packets() {
    let mut read = b"\x03SELECT ".to_vec();
    read.resize(MAX_PAYLOAD_LENGTH as usize, b'1');
    let batch = [&read[..], &b"; SET a = 0; INSERT"[..]].concat();
    let codes = run_session(&[&read[..], &batch[..]], None).await;
    assert_eq!(codes, [0, 0, 0, READ_ONLY]);
}

#[tokio::test]
async fn no_packet_of_a_file_can_be_taken_for_a_statement() {
    const PART: &[u8] = b"\x03INSERT";
    const PARTS: usize = 600;
    let (client, mut port) = duplex(1 << 16);
    let (server, mut mysqld) = duplex(1 << 16);
    let (mut client, mut server) = (BoxIo::new(client), BoxIo::new(server));
    let mut hooks = AllowAll;
    let mut relay = PacketRelay::new(&mut client, &mut server, &mut hooks, CAPABILITIES);
    let parts = std::iter::repeat_n(PART, PARTS).chain([&b""[..]]);
    for (index, part) in parts.enumerate() {
        let frame = packet((index + 1) as u8, part);
        write(&mut port, &frame).await.unwrap();
    }
    let receive = async {
        read_frame(&mut mysqld).await.unwrap().unwrap();
        let request = packet(1, &[HEADER_LOCAL_INFILE]);
        write(&mut mysqld, &request).await.unwrap();
        let (mut file, mut sequence) = (Vec::new(), 2_u8);
        loop {
            let frame = read_frame(&mut mysqld).await.unwrap().unwrap();
            let payload = &frame[HEADER_BYTES..];
            assert_eq!(frame[3], sequence);
            assert!(sequence != 0 || payload.len() <= 1);
            sequence = sequence.wrapping_add(1);
            if payload.is_empty() {
                break;
            }
            file.extend_from_slice(payload);
        }
        let ok = packet(sequence, &FakeMysqld::default().ok());
        write(&mut mysqld, &ok).await.unwrap();
        file
    };
    let rules = ResponseRules {
        allows_upload: true,
        ..ResponseRules::default()
    };
    let (last, file) = tokio::join!(relay.forward(b"\x03LOAD", rules), receive);
    assert!(last.is_ok_and(|last| last[0] == HEADER_OK));
    assert_eq!(file, PART.repeat(PARTS));
}

#[test]
fn parses_the_server_version() {
    assert_eq!(
        parse_version(b"8.4.2-log"),
        Some(ServerVersion::Exact(80402))
    );
    assert_eq!(parse_version(b"8.4"), None);
}
