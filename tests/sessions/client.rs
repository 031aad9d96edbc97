//! A low-level MySQL client that can send many command types and exposes every detail of the
//! responses.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use quorate_mysql_wire::{CACHING_SHA2, HandshakeResponse, PacketStream, log_in_again};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_types::Secret;

use crate::answer::{Answer, Column, MORE_RESULTS, Packet};
use crate::script::{Step, Value};

pub(crate) const FOUND_ROWS: u32 = 1 << 1;
pub(crate) const SESSION_TRACK: u32 = 1 << 23;
pub(crate) const DEPRECATE_EOF: u32 = 1 << 24;
/// Capability flags that the client always sets: long password, long flag, connect with database,
/// protocol 4.1, transactions, secure connection, multiple statements and results, and
/// authentication plugins with length-encoded data.
const ALWAYS: u32 = 1 | 1 << 2 | 1 << 3 | 1 << 9 | 1 << 13 | 1 << 15 | 7 << 16 | 1 << 19 | 1 << 21;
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

/// Timeout for a login or a response. It is long enough to include a failover.
const PATIENCE: Duration = Duration::from_secs(40);

pub(crate) struct Client {
    stream: PacketStream,
    abilities: u32,
    /// The server's statement id and parameter count for each prepared statement, keyed by its
    /// number in the script.
    prepared: BTreeMap<u8, (u32, usize)>,
    is_over: bool,
    /// The last read error on the connection.
    why: String,
}

impl Client {
    /// Connects to `port` on the loopback interface and logs in.
    pub(crate) async fn open(
        port: u16,
        (user, password): (&str, &str),
        database: &str,
        abilities: u32,
    ) -> Result<Self, String> {
        let login = HandshakeResponse {
            capabilities: ALWAYS | abilities,
            collation: UTF8MB4,
            user: user.to_owned(),
            auth: Bytes::new(),
            database: Some(database.to_owned()),
            plugin: CACHING_SHA2.to_owned(),
            attributes: Vec::new(),
        };
        let open = async {
            let to = Endpoint::Tcp(format!("127.0.0.1:{port}"));
            let io = TokioNet.connect(&to).await.map_err(|e| e.to_string())?;
            let opened = log_in_again(io, &login, Secret::new(password.to_owned()), None).await;
            opened.map_err(|error| format!("{error}: {error:?}"))
        };
        let opened = tokio::time::timeout(PATIENCE, open).await;
        let (stream, greeting) = opened.map_err(|_| "timed out connecting and logging in".to_owned())??;
        Ok(Self {
            stream,
            abilities: (ALWAYS | abilities) & greeting.capabilities,
            prepared: BTreeMap::new(),
            is_over: false,
            why: String::new(),
        })
    }

    pub(crate) async fn query(&mut self, text: &str) -> Vec<Answer> {
        self.step(&Step::Query(text.to_owned())).await
    }

    /// Sends a command and returns all responses to it. Returns none if the connection was lost
    /// earlier.
    pub(crate) async fn step(&mut self, step: &Step) -> Vec<Answer> {
        let mut answers = Vec::new();
        if !self.is_over {
            let asked = tokio::time::timeout(PATIENCE, self.ask(step, &mut answers)).await;
            let lost = match asked {
                Ok(Some(())) => last_word(&mut answers),
                Ok(None) => Some(format!("the connection was closed: {}", self.why)),
                Err(_) => Some(format!("no response within {PATIENCE:?}")),
            };
            if let Some(why) = lost {
                self.is_over = true;
                answers.push(Answer::Lost(why));
            }
        }
        answers
    }

    async fn ask(&mut self, step: &Step, answers: &mut Vec<Answer>) -> Option<()> {
        match step {
            Step::Query(text) => {
                self.send(COM_QUERY, text.as_bytes()).await?;
                self.answers(answers, false).await
            }
            Step::Use(database) => {
                self.simple(COM_INIT_DB, database.as_bytes(), answers)
                    .await?;
                // MySQL reports the warning count of the previous statement here, which a new
                // server cannot know after a session migration.
                if let Some(Answer::Done { warnings, .. }) = answers.last_mut() {
                    *warnings = 0;
                }
                Some(())
            }
            Step::Ping => self.simple(COM_PING, b"", answers).await,
            Step::Reset => self.simple(COM_RESET_CONNECTION, b"", answers).await,
            Step::ChangeUser(user, database) => {
                // The authentication response is empty, because the user has no password.
                let mut payload = format!("{user}\0\0{database}\0").into_bytes();
                payload.put_u16_le(UTF8MB4.into());
                payload.put_slice(format!("{CACHING_SHA2}\0").as_bytes());
                self.simple(COM_CHANGE_USER, &payload, answers).await
            }
            Step::Prepare(name, text) => self.prepare(*name, text, answers).await,
            Step::Execute(name, values) => {
                let Some((id, count)) = self.prepared.get(name).copied() else {
                    answers.push(Answer::NotSent);
                    return Some(());
                };
                let payload = execution(id, count, values);
                self.send(COM_STMT_EXECUTE, &payload).await?;
                self.answers(answers, true).await
            }
            Step::ResetStatement(name) => {
                let Some((id, _)) = self.prepared.get(name).copied() else {
                    answers.push(Answer::NotSent);
                    return Some(());
                };
                self.simple(COM_STMT_RESET, &id.to_le_bytes(), answers)
                    .await
            }
            Step::Close(name) => {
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

    async fn simple(&mut self, command: u8, payload: &[u8], into: &mut Vec<Answer>) -> Option<()> {
        self.send(command, payload).await?;
        self.answers(into, false).await
    }

    async fn read(&mut self) -> Option<Bytes> {
        let packet = self.stream.read().await;
        packet
            .inspect_err(|error| self.why = error.to_string())
            .ok()
    }

    fn has(&self, ability: u32) -> bool {
        self.abilities & ability != 0
    }

    async fn answers(&mut self, into: &mut Vec<Answer>, is_binary: bool) -> Option<()> {
        loop {
            let first = self.read().await?;
            let answer = match first.first()? {
                0 => Packet(&first).done()?,
                0xff => Packet(&first).refused()?,
                // Authentication switch after COM_CHANGE_USER: reply with an empty password.
                0xfe => {
                    self.stream.write(&[0]).await.ok()?;
                    continue;
                }
                // A LOCAL INFILE request, which this client does not support.
                0xfb => return None,
                _ => self.rows(&first, is_binary).await?,
            };
            let status = match &answer {
                Answer::Done { status, .. } | Answer::Rows { status, .. } => *status,
                _ => 0,
            };
            into.push(answer);
            if status & MORE_RESULTS == 0 {
                return Some(());
            }
        }
    }

    async fn columns(&mut self, count: usize) -> Option<Vec<Column>> {
        let mut columns = Vec::new();
        for _ in 0..count {
            columns.push(Packet(&self.read().await?).column()?);
        }
        if count > 0 && !self.has(DEPRECATE_EOF) {
            self.read().await?;
        }
        Some(columns)
    }

    async fn rows(&mut self, first: &[u8], is_binary: bool) -> Option<Answer> {
        let count = Packet(first).integer()?.try_into().ok()?;
        let columns = self.columns(count).await?;
        let mut rows = Vec::new();
        loop {
            let packet = self.read().await?;
            match packet.first()? {
                0xff => return Packet(&packet).refused(),
                0xfe if packet.len() < 0xff_ffff => {
                    let (status, warnings) = Packet(&packet).end(self.has(DEPRECATE_EOF))?;
                    return Some(Answer::Rows {
                        columns,
                        rows,
                        status,
                        warnings,
                    });
                }
                _ if is_binary => rows.push(Packet(&packet).binary_row(&columns)?),
                _ => rows.push(Packet(&packet).row(&columns)?),
            }
        }
    }

    async fn prepare(&mut self, name: u8, text: &str, into: &mut Vec<Answer>) -> Option<()> {
        self.prepared.remove(&name);
        self.send(COM_STMT_PREPARE, text.as_bytes()).await?;
        let first = self.read().await?;
        let mut packet = Packet(&first);
        if packet.number(1)? == 0xff {
            into.push(Packet(&first).refused()?);
            return Some(());
        }
        let id = packet.number(4)?.try_into().ok()?;
        let (columns, parameters) = (packet.number(2)?, packet.number(2)?);
        let parameters = self.columns(parameters.try_into().ok()?).await?;
        let columns = self.columns(columns.try_into().ok()?).await?;
        self.prepared.insert(name, (id, parameters.len()));
        into.push(Answer::Prepared {
            parameters,
            columns,
        });
        Some(())
    }
}

/// If the last response is an error that announces the end of the connection, removes it and
/// returns its text.
fn last_word(answers: &mut Vec<Answer>) -> Option<String> {
    const ENDED: [u16; 6] = [0, 1053, 1079, 2006, 2013, 4031];
    match answers.last() {
        Some(Answer::Refused { code, .. }) if ENDED.contains(code) => {
            answers.pop().map(|last| last.to_string())
        }
        _ => None,
    }
}

fn execution(id: u32, count: usize, values: &[Value]) -> Vec<u8> {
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
            .chain(std::iter::repeat(&Value::Null))
            .take(count)
    };
    let mut nulls = vec![0; count.div_ceil(8)];
    for (index, _) in values()
        .enumerate()
        .filter(|(_, value)| **value == Value::Null)
    {
        nulls[index / 8] |= 1 << (index % 8);
    }
    payload.put_slice(&nulls);
    payload.put_u8(1);
    for value in values() {
        payload.put_u16_le(match value {
            Value::Integer(_) => INTEGER,
            _ => TEXT,
        });
    }
    for value in values() {
        match value {
            Value::Null => {}
            Value::Integer(number) => payload.put_i64_le(*number),
            Value::Text(text) => {
                payload.put_u8(text.len() as u8);
                payload.put_slice(text.as_bytes());
            }
        }
    }
    payload
}
