//! A low-level MySQL client that can send many command types and exposes every detail of the
//! responses.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use quorate_mysql_wire::{
    CACHING_SHA2, Credential, HandshakeResponse, PacketStream, log_in_as_client,
};
use quorate_net::{BindAddress, Endpoint, Net, TokioNet};
use quorate_types::Secret;

use crate::response::{ColumnDefinition, MORE_RESULTS, PacketReader, Response};
use crate::script::{ParameterValue, ScriptStep};

pub(crate) const FOUND_ROWS: u32 = 1 << 1;
pub(crate) const SESSION_TRACK: u32 = 1 << 23;
pub(crate) const DEPRECATE_EOF: u32 = 1 << 24;
/// Capability flags that the client always sets: long password, long flag, connect with database,
/// protocol 4.1, transactions, secure connection, multiple statements and results, and
/// authentication plugins with length-encoded data.
const BASE_CAPABILITIES: u32 =
    1 | 1 << 2 | 1 << 3 | 1 << 9 | 1 << 13 | 1 << 15 | 7 << 16 | 1 << 19 | 1 << 21;
const UTF8MB4: u8 = 45;

const COM_INIT_DB: u8 = 2;
const COM_QUERY: u8 = 3;
const COM_PING: u8 = 14;
const COM_CHANGE_USER: u8 = 17;
const COM_STMT_PREPARE: u8 = 22;
const COM_STMT_EXECUTE: u8 = 23;
const COM_STMT_CLOSE: u8 = 25;
const COM_STMT_RESET: u8 = 26;
const COM_RESET_CONNECTION: u8 = 31;

/// Timeout for a login or a response. It is long enough for a failover on an overloaded machine, so
/// a longer silence is a hang, which ends the test at once.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of characters of each command in the report of a hang.
const MAX_HISTORY_CHARS: usize = 300;
pub(crate) const CLOSED_WITHOUT_ERROR: &str = "the connection was closed";

pub(crate) struct RawClient {
    stream: PacketStream,
    capabilities: u32,
    /// The server's statement id and parameter count for each prepared statement, keyed by its
    /// number in the script.
    prepared: BTreeMap<u8, (u32, usize)>,
    is_closed: bool,
    /// The last read error on the connection.
    last_error: String,
    /// The commands sent so far, for the report of a hang.
    sent: Vec<ScriptStep>,
}

impl RawClient {
    /// Connects to `port` on the loopback interface and logs in.
    pub(crate) async fn connect(
        port: u16,
        account: (&str, &str),
        database: &str,
        capabilities: u32,
    ) -> Result<Self, String> {
        Self::connect_from(None, port, account, database, capabilities).await
    }

    pub(crate) async fn connect_from(
        source: Option<std::net::IpAddr>,
        port: u16,
        (user, password): (&str, &str),
        database: &str,
        capabilities: u32,
    ) -> Result<Self, String> {
        let login = HandshakeResponse {
            capabilities: BASE_CAPABILITIES | capabilities,
            collation: UTF8MB4,
            user: user.to_owned(),
            auth: Bytes::new(),
            database: Some(database.to_owned()),
            plugin: CACHING_SHA2.to_owned(),
            attributes: Vec::new(),
        };
        let open = async {
            let to = Endpoint::Tcp(format!("127.0.0.1:{port}"));
            let io = match source {
                Some(source) => TokioNet.connect_from(BindAddress::Local(source), &to).await,
                None => TokioNet.connect(&to).await,
            };
            let io = io.map_err(|e| e.to_string())?;
            let opened = log_in_as_client(
                io,
                &login,
                Credential::Password(Secret::new(password.to_owned())),
                None,
            )
            .await;
            opened.map_err(|error| format!("{error}: {error:?}"))
        };
        let opened = tokio::time::timeout(RESPONSE_TIMEOUT, open).await;
        let (stream, greeting) = opened.unwrap_or_else(|_| {
            panic!("HANG: no login on port {port} within {RESPONSE_TIMEOUT:?}")
        })?;
        Ok(Self {
            stream,
            capabilities: (BASE_CAPABILITIES | capabilities) & greeting.capabilities,
            prepared: BTreeMap::new(),
            is_closed: false,
            last_error: String::new(),
            sent: Vec::new(),
        })
    }

    pub(crate) fn into_stream(self) -> PacketStream {
        self.stream
    }

    pub(crate) async fn query(&mut self, text: &str) -> Vec<Response> {
        self.execute(&ScriptStep::Query(text.to_owned())).await
    }

    /// Sends a command and returns all responses to it. Returns none if the connection was lost
    /// earlier.
    ///
    /// # Panics
    /// If the response does not arrive in time.
    pub(crate) async fn execute(&mut self, step: &ScriptStep) -> Vec<Response> {
        let mut responses = Vec::new();
        if !self.is_closed {
            self.sent.push(step.clone());
            let result =
                tokio::time::timeout(RESPONSE_TIMEOUT, self.send_step(step, &mut responses)).await;
            let lost = match result {
                Ok(Some(())) => take_disconnect_error(&mut responses),
                Ok(None) => Some(format!("{CLOSED_WITHOUT_ERROR}: {}", self.last_error)),
                Err(_) => panic!(
                    "HANG: no response within {RESPONSE_TIMEOUT:?} to the last of:{}",
                    self.history()
                ),
            };
            if let Some(reason) = lost {
                self.is_closed = true;
                responses.push(Response::ConnectionLost(reason));
            }
        }
        responses
    }

    fn history(&self) -> String {
        let steps = self.sent.iter().map(ToString::to_string);
        let lines = steps.map(|step| format!("\n  {step:.MAX_HISTORY_CHARS$}"));
        lines.collect()
    }

    async fn send_step(&mut self, step: &ScriptStep, responses: &mut Vec<Response>) -> Option<()> {
        match step {
            ScriptStep::Query(text) => {
                self.send(COM_QUERY, text.as_bytes()).await?;
                self.read_responses(responses, false).await
            }
            ScriptStep::Use(database) => {
                self.send_and_read(COM_INIT_DB, database.as_bytes(), responses)
                    .await?;
                // MySQL reports the warning count of the previous statement here, which a new
                // server cannot know after a session migration.
                if let Some(Response::Ok { warnings, .. }) = responses.last_mut() {
                    *warnings = 0;
                }
                Some(())
            }
            ScriptStep::Ping => self.send_and_read(COM_PING, b"", responses).await,
            ScriptStep::Reset => {
                self.send_and_read(COM_RESET_CONNECTION, b"", responses)
                    .await
            }
            ScriptStep::ChangeUser(user, database) => {
                // The authentication response is empty, because the user has no password.
                let mut payload = format!("{user}\0\0{database}\0").into_bytes();
                payload.put_u16_le(UTF8MB4.into());
                payload.put_slice(format!("{CACHING_SHA2}\0").as_bytes());
                self.send_and_read(COM_CHANGE_USER, &payload, responses)
                    .await
            }
            ScriptStep::Prepare(name, text) => self.prepare(*name, text, responses).await,
            ScriptStep::Execute(name, values) => {
                let Some((id, count)) = self.prepared.get(name).copied() else {
                    responses.push(Response::NotSent);
                    return Some(());
                };
                let payload = execute_payload(id, count, values);
                self.send(COM_STMT_EXECUTE, &payload).await?;
                self.read_responses(responses, true).await
            }
            ScriptStep::ResetStatement(name) => {
                let Some((id, _)) = self.prepared.get(name).copied() else {
                    responses.push(Response::NotSent);
                    return Some(());
                };
                self.send_and_read(COM_STMT_RESET, &id.to_le_bytes(), responses)
                    .await
            }
            ScriptStep::Close(name) => {
                // Keep the id, to check that no server later treats it as the id of another
                // statement.
                if let Some((id, _)) = self.prepared.get(name).copied() {
                    self.send(COM_STMT_CLOSE, &id.to_le_bytes()).await?;
                }
                Some(())
            }
        }
    }

    async fn send(&mut self, command: u8, payload: &[u8]) -> Option<()> {
        self.stream.start_command();
        self.stream.queue(&[&[command], payload]).await.ok()?;
        self.stream.flush().await.ok()
    }

    async fn send_and_read(
        &mut self,
        command: u8,
        payload: &[u8],
        responses: &mut Vec<Response>,
    ) -> Option<()> {
        self.send(command, payload).await?;
        self.read_responses(responses, false).await
    }

    async fn read_packet(&mut self) -> Option<Bytes> {
        let packet = self.stream.read().await;
        packet
            .inspect_err(|error| self.last_error = error.to_string())
            .ok()
    }

    fn has_capability(&self, capability: u32) -> bool {
        self.capabilities & capability != 0
    }

    async fn read_responses(
        &mut self,
        responses: &mut Vec<Response>,
        is_binary: bool,
    ) -> Option<()> {
        loop {
            let first = self.read_packet().await?;
            let response = match first.first()? {
                0 => PacketReader(&first).parse_ok()?,
                0xff => PacketReader(&first).parse_error()?,
                // Authentication switch after COM_CHANGE_USER: reply with an empty password.
                0xfe => {
                    self.stream.write(&[0]).await.ok()?;
                    continue;
                }
                // A LOCAL INFILE request, which this client does not support.
                0xfb => return None,
                _ => self.read_result_set(&first, is_binary).await?,
            };
            let status = match &response {
                Response::Ok { status, .. } | Response::ResultSet { status, .. } => *status,
                _ => 0,
            };
            responses.push(response);
            if status & MORE_RESULTS == 0 {
                return Some(());
            }
        }
    }

    async fn read_columns(&mut self, count: usize) -> Option<Vec<ColumnDefinition>> {
        let mut columns = Vec::new();
        for _ in 0..count {
            columns.push(PacketReader(&self.read_packet().await?).parse_column()?);
        }
        if count > 0 && !self.has_capability(DEPRECATE_EOF) {
            self.read_packet().await?;
        }
        Some(columns)
    }

    async fn read_result_set(&mut self, first: &[u8], is_binary: bool) -> Option<Response> {
        let count = PacketReader(first).lenenc_int()?.try_into().ok()?;
        let columns = self.read_columns(count).await?;
        let mut rows = Vec::new();
        loop {
            let packet = self.read_packet().await?;
            match packet.first()? {
                0xff => return PacketReader(&packet).parse_error(),
                0xfe if packet.len() < 0xff_ffff => {
                    let (status, warnings) =
                        PacketReader(&packet).parse_eof(self.has_capability(DEPRECATE_EOF))?;
                    return Some(Response::ResultSet {
                        columns,
                        rows,
                        status,
                        warnings,
                    });
                }
                _ if is_binary => rows.push(PacketReader(&packet).parse_binary_row(&columns)?),
                _ => rows.push(PacketReader(&packet).parse_text_row(&columns)?),
            }
        }
    }

    async fn prepare(&mut self, name: u8, text: &str, responses: &mut Vec<Response>) -> Option<()> {
        self.prepared.remove(&name);
        self.send(COM_STMT_PREPARE, text.as_bytes()).await?;
        let first = self.read_packet().await?;
        let mut packet = PacketReader(&first);
        if packet.fixed_int(1)? == 0xff {
            responses.push(PacketReader(&first).parse_error()?);
            return Some(());
        }
        let id = packet.fixed_int(4)?.try_into().ok()?;
        let (columns, parameters) = (packet.fixed_int(2)?, packet.fixed_int(2)?);
        let parameters = self.read_columns(parameters.try_into().ok()?).await?;
        let columns = self.read_columns(columns.try_into().ok()?).await?;
        self.prepared.insert(name, (id, parameters.len()));
        responses.push(Response::Prepared {
            parameters,
            columns,
        });
        Some(())
    }
}

/// If the last response is an error that announces the end of the connection, removes it and
/// returns its text.
fn take_disconnect_error(responses: &mut Vec<Response>) -> Option<String> {
    const DISCONNECT_ERRORS: [u16; 6] = [0, 1053, 1079, 2006, 2013, 4031];
    match responses.last() {
        Some(Response::Error { code, .. }) if DISCONNECT_ERRORS.contains(code) => {
            responses.pop().map(|last| last.to_string())
        }
        _ => None,
    }
}

fn execute_payload(id: u32, count: usize, values: &[ParameterValue]) -> Vec<u8> {
    const INTEGER: u16 = 8;
    const TEXT: u16 = 253;
    let mut payload = Vec::new();
    payload.put_u32_le(id);
    payload.put_slice(&[0, 1, 0, 0, 0]);
    if count == 0 {
        return payload;
    }
    // Send exactly `count` parameters: drop extra values from the script, and pad with NULL.
    let values = || {
        values
            .iter()
            .chain(std::iter::repeat(&ParameterValue::Null))
            .take(count)
    };
    let mut nulls = vec![0; count.div_ceil(8)];
    for (index, _) in values()
        .enumerate()
        .filter(|(_, value)| **value == ParameterValue::Null)
    {
        nulls[index / 8] |= 1 << (index % 8);
    }
    payload.put_slice(&nulls);
    payload.put_u8(1);
    for value in values() {
        payload.put_u16_le(match value {
            ParameterValue::Integer(_) => INTEGER,
            _ => TEXT,
        });
    }
    for value in values() {
        match value {
            ParameterValue::Null => {}
            ParameterValue::Integer(number) => payload.put_i64_le(*number),
            ParameterValue::Text(text) => {
                payload.put_u8(text.len() as u8);
                payload.put_slice(text.as_bytes());
            }
        }
    }
    payload
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "HANG")]
    async fn silent_server_fails_the_test() {
        let (io, _server) = tokio::io::duplex(1024);
        let mut client = RawClient {
            stream: PacketStream::new(quorate_net::BoxIo::new(io), usize::MAX),
            capabilities: BASE_CAPABILITIES,
            prepared: BTreeMap::new(),
            is_closed: false,
            last_error: String::new(),
            sent: Vec::new(),
        };
        client.query("SELECT 1").await;
    }
}
