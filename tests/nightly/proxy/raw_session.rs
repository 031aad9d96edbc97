//! A client that sends commands byte for byte, and returns the undecoded rows of every result.

use std::time::Duration;

use bytes::Bytes;
use quorate_mysql_wire::{
    CACHING_SHA2, ClientTls, Credential, HandshakeResponse, PacketStream, log_in_as_client,
};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_types::Secret;

/// The maximum length of a packet's payload.
pub(super) const MAX_PAYLOAD: usize = 0xff_ffff;
pub(super) const SESSION_TRACK: u32 = 1 << 23;
pub(super) const QUERY_ATTRIBUTES: u32 = 1 << 27;
/// Long password, connect with database, local files, protocol 4.1, transactions, secure
/// connection, multiple statements and results, authentication plugins with length-encoded data,
/// and no EOF packets.
const BASE_CAPABILITIES: u32 =
    1 | 1 << 3 | 1 << 7 | 1 << 9 | 1 << 13 | 1 << 15 | 7 << 16 | 1 << 19 | 1 << 21 | 1 << 24;
const UTF8MB4: u8 = 45;
const IN_TRANSACTION: u8 = 1;
const MORE_RESULTS: u8 = 1 << 3;

const COM_QUERY: u8 = 3;
const COM_PING: u8 = 14;
const COM_STMT_PREPARE: u8 = 22;
const COM_STMT_EXECUTE: u8 = 23;
const COM_RESET_CONNECTION: u8 = 31;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// One result of a command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StatementResult {
    Ok,
    Rows(Vec<Bytes>),
    Error(u16),
}

pub(super) struct RawSession {
    stream: PacketStream,
    /// The id in the greeting.
    pub(super) connection_id: u32,
    has_attributes: bool,
    /// Whether the last status flags showed an open transaction.
    pub(super) in_transaction: bool,
}

impl RawSession {
    /// Logs in to a loopback port as `app`, with these additional capabilities.
    pub(super) async fn connect(port: u16, capabilities: u32) -> Self {
        Self::connect_with(port, capabilities, None).await
    }

    pub(super) async fn connect_with(port: u16, capabilities: u32, tls: Option<ClientTls>) -> Self {
        let login = HandshakeResponse {
            capabilities: BASE_CAPABILITIES | capabilities,
            collation: UTF8MB4,
            user: "app".to_owned(),
            auth: Bytes::new(),
            database: Some("app".to_owned()),
            plugin: CACHING_SHA2.to_owned(),
            attributes: Vec::new(),
        };
        let to = Endpoint::Tcp(format!("127.0.0.1:{port}"));
        let io = TokioNet.connect(&to).await.expect("failed to connect");
        let opened = log_in_as_client(
            io,
            &login,
            Credential::Password(Secret::new("app".to_owned())),
            tls,
        )
        .await;
        let (stream, greeting) = opened.expect("failed to log in");
        Self {
            stream: PacketStream::new(stream.into_io().0, 2 * MAX_PAYLOAD),
            connection_id: greeting.connection_id,
            has_attributes: capabilities & QUERY_ATTRIBUTES != 0,
            in_transaction: false,
        }
    }

    /// Runs a script and returns all of its results. Its commands are separated by ` // `. Each is
    /// `ping`, `reset`, SQL text, or `?` and a statement to prepare and execute.
    pub(super) async fn run(&mut self, script: &str) -> Vec<StatementResult> {
        let mut results = Vec::new();
        for command in script.split(" // ") {
            let to_latin1 = |byte: u8| if byte == b'~' { 0xa0 } else { byte };
            let text: Vec<u8> = command.bytes().map(to_latin1).collect();
            match text.as_slice() {
                b"ping" => self.send(COM_PING, &[]).await,
                b"reset" => self.send(COM_RESET_CONNECTION, &[]).await,
                [b'?', sql @ ..] => {
                    if let Err(code) = self.send_prepared(sql).await {
                        results.push(StatementResult::Error(code));
                        continue;
                    }
                }
                sql => self.send_query(sql).await,
            }
            results.extend(self.read_results().await);
        }
        results
    }

    /// Executes a `LOAD DATA LOCAL` statement, and sends the file as a single message.
    pub(super) async fn upload(&mut self, sql: &str, file: &[u8]) -> Vec<StatementResult> {
        self.send_query(sql.as_bytes()).await;
        assert_eq!(self.read().await[0], 0xfb, "no file was requested");
        for message in [file, &file[..0]] {
            let written = self.stream.write(message).await;
            written.expect("failed to send the file");
        }
        self.read_results().await
    }

    /// Sends a query without waiting for its response.
    pub(super) async fn send_query(&mut self, sql: &[u8]) {
        // One string attribute, whose value looks like the start of a statement.
        let attributes: &[u8] = match self.has_attributes {
            true => b"\x01\x01\x00\x01\xfe\x00\x01a\x0eSHOW WARNINGS ",
            false => b"",
        };
        self.send(COM_QUERY, &[attributes, sql].concat()).await;
    }

    /// Prepares a statement without parameters, and sends the command that executes it.
    async fn send_prepared(&mut self, sql: &[u8]) -> Result<(), u16> {
        self.send(COM_STMT_PREPARE, sql).await;
        let first = self.read().await;
        if first[0] == 0xff {
            return Err(error_code(&first));
        }
        for _column in 0..first[5] {
            self.read().await;
        }
        // The statement's ID, no cursor, and one iteration.
        let body = [&first[1..5], &[0, 1, 0, 0, 0][..]].concat();
        self.send(COM_STMT_EXECUTE, &body).await;
        Ok(())
    }

    async fn send(&mut self, command: u8, body: &[u8]) {
        self.stream.start_command();
        let payload = [&[command][..], body].concat();
        let written = self.stream.write(&payload).await;
        written.expect("failed to send a command");
    }

    async fn read(&mut self) -> Bytes {
        let packet = tokio::time::timeout(RESPONSE_TIMEOUT, self.stream.read()).await;
        let packet = packet.expect("timed out waiting for a response");
        packet.expect("failed to read a response")
    }

    /// Reads a complete response. The numbers of columns and of affected rows must be below 251.
    async fn read_results(&mut self) -> Vec<StatementResult> {
        let mut results = Vec::new();
        loop {
            let mut last = self.read().await;
            if last[0] == 0 {
                results.push(StatementResult::Ok);
            } else if last[0] != 0xff {
                for _column in 0..last[0] {
                    self.read().await;
                }
                let mut rows = Vec::new();
                last = self.read().await;
                while last[0] < 0xfe || last.len() >= MAX_PAYLOAD {
                    rows.push(last);
                    last = self.read().await;
                }
                results.push(StatementResult::Rows(rows));
            }
            if last[0] == 0xff {
                results.push(StatementResult::Error(error_code(&last)));
                return results;
            }
            self.in_transaction = last[3] & IN_TRANSACTION != 0;
            if last[3] & MORE_RESULTS == 0 {
                return results;
            }
        }
    }
}

fn error_code(error: &[u8]) -> u16 {
    u16::from_le_bytes([error[1], error[2]])
}
