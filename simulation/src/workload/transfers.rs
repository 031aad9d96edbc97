//! Clients whose transactions insert two rows in two statements, so that half a transaction is visible as such. They
//! rely on session migration, and use it as carelessly as real frameworks do.

use std::time::Duration;

use bytes::Bytes;
use quorate_mysql_wire::{
    CACHING_SHA2, Credential, HandshakeResponse, ServerError, log_in_as_client,
};
use quorate_net::{BoxIo, Endpoint, Net};
use quorate_types::Secret;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::migrating::{RESPONSE_TIMEOUT, ROLLED_BACK, StatementOutcome, classify_server_error};
use crate::history::{Reply, Request};
use crate::mysqld::MIGRATING_USER;
use crate::network::{MachineNet, address};
use crate::node::{PROXY_MACHINE, READ_WRITE_PORT};
use crate::random::Random;
use crate::world::SharedSimulationState;

/// The id of the first client. Those of the other workloads are lower, and those of scenarios higher.
const FIRST_CLIENT_ID: u64 = 90;
/// The longest pause before a statement. A client spends most of its time within a transaction.
const THINK_TIME_MAX: Duration = Duration::from_millis(80);
/// Protocol 4.1, transactions, secure connections, and authentication plugins.
const CAPABILITIES: u32 = 1 << 9 | 1 << 13 | 1 << 15 | 1 << 19;
const COM_QUERY: u8 = 3;
const PING: &[u8] = &[14];

/// The way in which a client writes its transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransferStyle {
    /// Rolls back after the first error.
    Careful,
    /// Sends all statements without waiting for their responses.
    Pipelining,
    /// Pings before its `COMMIT`, and skips that if the server shows no transaction.
    Pinging,
    /// Continues after an error, and repeats a `COMMIT` that has failed.
    Continuing,
}

impl TransferStyle {
    pub(crate) const ALL: [Self; 4] = [
        Self::Careful,
        Self::Pipelining,
        Self::Pinging,
        Self::Continuing,
    ];
}

enum Failure {
    Error(ServerError),
    /// The connection is closed or silent, for the given reason.
    Lost(&'static str),
}

impl Failure {
    fn is_rolled_back(&self) -> bool {
        matches!(self, Self::Error(error) if error.code == ROLLED_BACK)
    }
}

/// A session whose commands each have a response of one packet.
struct Session {
    io: BoxIo,
    random: Random,
}

fn query(sql: &str) -> Vec<u8> {
    [&[COM_QUERY], sql.as_bytes()].concat()
}

impl Session {
    async fn open(world: &SharedSimulationState, random: &mut Random) -> Option<Self> {
        let node = match world.with(|state| state.has_proxy) {
            true => PROXY_MACHINE,
            false => *random.pick(&world.nodes()),
        };
        let login = HandshakeResponse {
            capabilities: CAPABILITIES,
            collation: 45,
            user: MIGRATING_USER.to_owned(),
            auth: Bytes::new(),
            database: None,
            plugin: CACHING_SHA2.to_owned(),
            attributes: Vec::new(),
        };
        let open = async {
            let port = Endpoint::Tcp(address(node, READ_WRITE_PORT));
            let io = MachineNet::new(node).connect(&port).await.ok()?;
            let password = Credential::Password(Secret::default());
            log_in_as_client(io, &login, password, None).await.ok()
        };
        let (stream, _) = timeout(RESPONSE_TIMEOUT, open).await.ok()??;
        let (io, random) = (stream.into_io().0, random.fork());
        Some(Self { io, random })
    }

    /// A failure shows in the next response.
    async fn send(&mut self, commands: &[&[u8]]) {
        sleep(self.random.duration(THINK_TIME_MAX)).await;
        let packet = |command: &&[u8]| [&(command.len() as u32).to_le_bytes(), *command].concat();
        let packets: Vec<u8> = commands.iter().flat_map(packet).collect();
        let _ = self.io.write_all(&packets).await;
    }

    /// Returns whether the response shows an open transaction.
    async fn receive(&mut self) -> Result<bool, Failure> {
        let read = async {
            let mut payload = vec![0; (self.io.read_u32_le().await? & 0xff_ffff) as usize];
            self.io.read_exact(&mut payload).await.map(|_| payload)
        };
        let payload = timeout(RESPONSE_TIMEOUT, read).await;
        let payload = payload.map_err(|_| Failure::Lost("timed out"))?;
        match payload.as_deref() {
            Ok([0, _, _, status, ..]) => Ok(status & 1 != 0),
            Ok([0xff, low, high, text @ ..]) => Err(Failure::Error(ServerError::new(
                u16::from_le_bytes([*low, *high]),
                "",
                String::from_utf8_lossy(text),
            ))),
            _ => Err(Failure::Lost("lost the connection to the proxy")),
        }
    }

    async fn run(&mut self, command: &[u8]) -> Result<bool, Failure> {
        self.send(&[command]).await;
        self.receive().await
    }

    /// Inserts the rows `key` and `key + 1`. The outer error is one before the `COMMIT`.
    async fn transfer(
        &mut self,
        style: TransferStyle,
        key: u64,
    ) -> Result<Result<(), Failure>, Failure> {
        let [first, second] =
            [key, key + 1].map(|key| query(&format!("INSERT INTO app.t VALUES ({key}, {key})")));
        let (statements, commit) = ([&query("BEGIN")[..], &first, &second], query("COMMIT"));
        if style == TransferStyle::Pipelining {
            self.send(&[&statements[..], &[&commit]].concat()).await;
        }
        for statement in statements {
            let result = match style {
                TransferStyle::Pipelining => self.receive().await,
                _ => self.run(statement).await,
            };
            match (result, style) {
                (Ok(_), _) => {}
                // The proxy may have sent the `COMMIT` to a server.
                (Err(lost @ Failure::Lost(_)), TransferStyle::Pipelining) => return Ok(Err(lost)),
                (Err(failure), TransferStyle::Pipelining | TransferStyle::Continuing)
                    if failure.is_rolled_back() => {}
                (Err(failure), _) => return Err(failure),
            }
        }
        let committed = match style {
            TransferStyle::Pipelining => self.receive().await,
            TransferStyle::Pinging if !self.run(PING).await? => Ok(false),
            TransferStyle::Continuing => match self.run(&commit).await {
                Err(failure) if failure.is_rolled_back() => Ok(self.run(&commit).await?),
                result => result,
            },
            _ => self.run(&commit).await,
        };
        Ok(committed.map(drop))
    }
}

/// Runs one client until the simulation ends.
pub(crate) async fn run_transfers(
    world: SharedSimulationState,
    style: TransferStyle,
    mut random: Random,
) {
    let client = FIRST_CLIENT_ID + style as u64;
    let (mut session, mut key) = (None, client << 32);
    let now = || turmoil::sim_elapsed().unwrap_or_default();
    loop {
        sleep(random.duration(THINK_TIME_MAX)).await;
        if !world.with(|state| state.workload_enabled) {
            session = None;
            continue;
        }
        let Some(open) = &mut session else {
            session = Session::open(&world, &mut random).await;
            continue;
        };
        key += 2;
        let request = Request::Load { key, rows: 2 };
        let index = world.with(|state| state.history.begin(client, request, now()));
        let result = open.transfer(style, key).await;
        let outcome = match &result {
            Ok(Ok(())) => StatementOutcome::Reply(Reply::Done),
            Ok(Err(Failure::Error(error))) => classify_server_error(error),
            Ok(Err(Failure::Lost(reason))) => StatementOutcome::Unknown((*reason).to_owned()),
            Err(_) => StatementOutcome::Reply(Reply::Refused),
        };
        outcome.record(&world, client, index, request);
        if let Err(failure) = result.and_then(|committed| committed)
            && (!failure.is_rolled_back() || open.run(&query("ROLLBACK")).await.is_err())
        {
            session = None;
        }
    }
}
