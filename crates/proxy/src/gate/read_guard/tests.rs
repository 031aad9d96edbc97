//! Tests that a read-only session cannot write on the primary.

use std::sync::{Arc, Mutex};

use quorate_net::TlsInterceptor;
use tokio::io::{AsyncRead, AsyncWrite};

use super::*;
use crate::packets::frames::capabilities;
use crate::packets::protocol::{CLIENT_SSL, COM_RESET_CONNECTION, COMPRESSION};
use crate::testing::{
    FakeSessions, certificate, greeting, login_packet, offered_capabilities, packet,
};

/// Pump hooks that allow everything.
struct AllowAll;

impl PumpHooks for AllowAll {}

/// A minimal model of a writable mysqld.
#[derive(Default)]
struct FakeMysqld {
    session_is_read_only: bool,
    /// Whether the open transaction is read-only, if there is one.
    transaction: Option<bool>,
    rows: Arc<Mutex<u32>>,
}

impl FakeMysqld {
    async fn run(
        mut self,
        mut io: impl AsyncRead + AsyncWrite + Unpin,
        tls: Option<TlsInterceptor>,
    ) {
        io.write_all(&greeting()).await.unwrap();
        let first = read_frame(&mut io).await.unwrap().unwrap();
        if capabilities(&first).unwrap() & CLIENT_SSL == 0 {
            return self.session(&mut io).await;
        }
        let mut io = tls.unwrap().accept(io).await.unwrap();
        let login = read_frame(&mut io).await.unwrap().unwrap();
        assert_eq!(capabilities(&login).unwrap(), capabilities(&first).unwrap());
        self.session(&mut io).await;
    }

    async fn session(&mut self, io: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
        // Fast authentication succeeds, and the OK follows without a reply from the client.
        write(io, &packet(2, &[1, 3])).await.unwrap();
        write(io, &packet(3, &[0, 0, 0, 2, 0, 0, 0])).await.unwrap();
        while let Ok(Some(frame)) = read_frame(io).await {
            let response = self.respond(&frame[HEADER_BYTES..]);
            write(io, &packet(1, &response)).await.unwrap();
        }
    }

    fn respond(&mut self, command: &[u8]) -> Vec<u8> {
        match (command[0], std::str::from_utf8(&command[1..]).unwrap()) {
            (COM_RESET_CONNECTION, _) => {
                (self.session_is_read_only, self.transaction) = (false, None);
            }
            (_, "SET SESSION TRANSACTION READ ONLY") => self.session_is_read_only = true,
            (_, "SET SESSION TRANSACTION READ WRITE") => self.session_is_read_only = false,
            (_, "BEGIN") => self.transaction = Some(self.session_is_read_only),
            // Stands for any way of starting a read-write transaction that the gate does not
            // recognize.
            (_, "BEGIN TO WRITE") => self.transaction = Some(false),
            (_, "ROLLBACK") => self.transaction = None,
            (_, "INSERT" | "CREATE TEMPORARY TABLE t")
                if self.transaction.unwrap_or(self.session_is_read_only) =>
            {
                return b"\xff\x00\x07#25006read-only".to_vec();
            }
            (_, "INSERT") => *self.rows.lock().unwrap() += 1,
            (_, "SELECT" | "CREATE TEMPORARY TABLE t") => {}
            other => panic!("{other:?}"),
        }
        let status = match self.transaction {
            None => 2,
            Some(false) => 3,
            Some(true) => 3 | SERVER_STATUS_IN_TRANS_READONLY,
        };
        [&[0, 0, 0][..], &status.to_le_bytes(), &[0, 0]].concat()
    }
}

/// Runs the commands through the guard. Returns whether each one succeeded, and the number of rows
/// written.
async fn run_session(commands: &[&[u8]], tls: Option<TlsInterceptor>) -> (Vec<bool>, u32) {
    let (client, mut port) = tokio::io::duplex(1 << 16);
    let (gate, server) = tokio::io::duplex(1 << 16);
    let mysqld = FakeMysqld::default();
    let rows = Arc::clone(&mysqld.rows);
    tokio::spawn(mysqld.run(server, tls.clone()));
    let sessions = FakeSessions {
        writing: Some(WritingRoutineKind::Procedures),
        tls: tls.clone(),
        ..FakeSessions::default()
    };
    let session = tokio::spawn(async move {
        let (mut client, mut gate) = (BoxIo::new(client), BoxIo::new(gate));
        serve(&mut client, &mut gate, &mut AllowAll, &sessions).await
    });

    let greeting = read_frame(&mut port).await.unwrap().unwrap();
    assert_eq!(offered_capabilities(&greeting), !COMPRESSION);
    let results = match tls {
        None => send_commands(&mut port, 0x0205, commands).await,
        Some(tls) => {
            let requested = 0x0205 | CLIENT_SSL;
            port.write_all(&login_packet(1, requested, b""))
                .await
                .unwrap();
            let mut port = tls.connect(port).await.unwrap();
            send_commands(&mut port, requested, commands).await
        }
    };
    assert!(matches!(
        session.await.unwrap(),
        ForwardingStopReason::ClientClosed
    ));
    let rows = *rows.lock().unwrap();
    (results, rows)
}

async fn send_commands(
    port: &mut (impl AsyncRead + AsyncWrite + Unpin),
    capabilities: u32,
    commands: &[&[u8]],
) -> Vec<bool> {
    let login = login_packet(2, capabilities, b"");
    write(port, &login).await.unwrap();
    for expected in [1, HEADER_OK] {
        let packet = read_frame(port).await.unwrap().unwrap();
        assert_eq!(packet[HEADER_BYTES], expected);
    }
    let mut results = Vec::new();
    for command in commands {
        write(port, &packet(0, command)).await.unwrap();
        let response = read_frame(port).await.unwrap().unwrap();
        assert_eq!(response[3], 1);
        results.push(response[HEADER_BYTES] == HEADER_OK);
    }
    port.shutdown().await.unwrap();
    results
}

#[tokio::test]
async fn blocks_writes_with_and_without_tls() {
    const INSERT: &[u8] = b"\x03INSERT";
    const SELECT: &[u8] = b"\x03SELECT";
    let cases: [&[(&[u8], bool)]; 6] = [
        &[(SELECT, true), (INSERT, false), (SELECT, true)],
        &[(b"\x03BEGIN", true), (INSERT, false)],
        // Connection pools reset a connection when it is returned.
        &[(&[COM_RESET_CONNECTION], true), (INSERT, false)],
        &[
            (b"\x03SET SESSION TRANSACTION READ WRITE", true),
            (INSERT, false),
        ],
        &[
            (b"\x03START TRANSACTION READ WRITE", false),
            (b"\x03BEGIN TO WRITE", true),
            (INSERT, false),
            (SELECT, true),
            (INSERT, false),
        ],
        &[
            (b"\x03CREATE TEMPORARY TABLE t", true),
            (INSERT, false),
            (b"\x03CALL p()", false),
        ],
    ];
    for case in cases {
        let (commands, expected): (Vec<_>, Vec<_>) = case.iter().copied().unzip();
        for tls in [None, Some(certificate().1)] {
            let actual = run_session(&commands, tls).await;
            assert_eq!(actual, (expected.clone(), 0), "{case:?}");
        }
    }
}
