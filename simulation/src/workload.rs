//! The simulated application clients. They insert rows, and read and write registers, through the
//! nodes' ports, and record each outcome in the history.

pub(crate) mod migrating;
pub(crate) mod transfers;

use std::time::Duration;

use quorate_mysql_wire::{ConnectOptions, Connection, QueryError};
use quorate_net::{Endpoint, Net};
use quorate_types::{NodeId, Secret};
use tokio::time::timeout;

use crate::history::{MissingRow, Reply, Request};
use crate::mysqld::Change;
use crate::network::{MachineNet, address};
use crate::node::{PROXY_MACHINE, READ_ONLY_PORT, READ_WRITE_PORT};
use crate::random::Random;
use crate::world::SharedSimulationState;

/// Name of the turmoil host that runs the clients. It is never partitioned from any node.
pub(crate) const CLIENTS_HOST: &str = "apps";
/// Number of registers, which are rows that all clients read and update concurrently.
pub(crate) const REGISTERS: u64 = 4;
/// Time after which a client gives up waiting, and closes its connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
const THINK_TIME_MAX: Duration = Duration::from_millis(30);
/// Number of attempts to check whether a row with an unknown outcome exists.
const ROW_CHECK_ATTEMPTS: u64 = 4;
/// On average, one in this many requests is a bulk insert.
const BULK_INSERT_ONE_IN: u64 = 60;
/// Average number of requests before a client reconnects.
const REQUESTS_PER_CONNECTION: u64 = 20;
/// The error with which a stopping node closes a session between transactions.
const NOT_EXECUTED: u16 = 2006;

/// Whether a client of the read-write ports relies on session migration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SimulatedClientKind {
    /// Uses short-lived connections, and expects them to close when the primary changes.
    Plain,
    /// Uses long-lived connections, which the proxy migrates to the new primary.
    Migrating,
}

impl SimulatedClientKind {
    /// Returns the average number of requests before the client reconnects.
    fn requests(self) -> u64 {
        match self {
            Self::Plain => REQUESTS_PER_CONNECTION,
            Self::Migrating => migrating::REQUESTS_PER_CONNECTION,
        }
    }

    async fn connect(
        self,
        world: &SharedSimulationState,
        random: &mut Random,
    ) -> Option<(NodeId, Connection)> {
        let nodes = world.nodes();
        let node = *random.pick(&nodes);
        let opened = match self {
            Self::Plain => open(node, READ_WRITE_PORT).await,
            Self::Migrating if world.with(|state| state.has_proxy) => {
                migrating::open(PROXY_MACHINE).await
            }
            Self::Migrating => migrating::open(node).await,
        };
        opened.map(|opened| (node, opened))
    }
}

/// Runs one client of the read-write ports until the simulation ends.
pub(crate) async fn run_client(
    world: SharedSimulationState,
    client: u64,
    kind: SimulatedClientKind,
    mut random: Random,
) {
    let mut connection: Option<(NodeId, Connection)> = None;
    let mut next = 0;
    loop {
        let pause = random.duration(THINK_TIME_MAX);
        tokio::time::sleep(pause).await;
        if !world.with(|state| state.workload_enabled) {
            connection = None;
            continue;
        }
        if connection.is_none() || random.chance(kind.requests()) {
            connection = kind.connect(&world, &mut random).await;
        }
        let Some((node, conn)) = &mut connection else {
            continue;
        };
        let is_on_primary = serves(&world, *node);
        let request = next_request(client, kind, &mut next, &mut random);
        if kind == SimulatedClientKind::Migrating {
            let autocommit = random.chance(3);
            if !migrating::execute(&world, client, conn, request, autocommit).await {
                connection = None;
            }
            continue;
        }
        let reply = execute(&world, client, conn, request).await;
        if !matches!(reply, Reply::Done | Reply::Value(_)) {
            connection = None;
        }
        if let (Request::Write(Change::Insert { key, .. }), Reply::Unknown) = (request, reply)
            && is_on_primary
        {
            check_row_exists(&world, key, &mut random).await;
        }
    }
}

/// Chooses a client's next request. Row keys and register values are never reused.
fn next_request(
    client: u64,
    kind: SimulatedClientKind,
    next: &mut u64,
    random: &mut Random,
) -> Request {
    *next += 1;
    let unique = client << 32 | *next;
    let key = random.below(REGISTERS);
    match random.below(5) {
        _ if kind == SimulatedClientKind::Plain && random.chance(BULK_INSERT_ONE_IN) => {
            let rows = 20 + random.below(200);
            *next += rows;
            Request::Load { key: unique, rows }
        }
        0 => Request::Read { key },
        1 => Request::Write(Change::Set { key, value: unique }),
        _ => Request::Write(Change::Insert {
            key: unique,
            value: random.below(1 << 40),
        }),
    }
}

/// Returns whether a node's gate currently lets writes through.
fn serves(world: &SharedSimulationState, node: NodeId) -> bool {
    let now = turmoil::sim_elapsed().unwrap_or_default();
    world.with(|state| {
        let probe = state.probes.get(&node);
        probe.is_some_and(|probe| probe.serves(state.nets[&node].time(now)).is_some())
    })
}

/// Queries a row whose insert lost its connection, and records it in the history if it is missing.
///
/// Call this only if the insert went through the primary's own port. If a connection between two
/// nodes fails, the insert may still commit at any later time, as with any lost MySQL connection.
async fn check_row_exists(world: &SharedSimulationState, key: u64, random: &mut Random) {
    for _ in 0..ROW_CHECK_ATTEMPTS {
        let Some((_, mut conn)) = connect(world, READ_WRITE_PORT, random).await else {
            continue;
        };
        let sql = format!("SELECT v FROM t WHERE k = {key}");
        let Ok(Ok(result)) = timeout(RESPONSE_TIMEOUT, conn.query(&sql)).await else {
            continue;
        };
        let at = turmoil::sim_elapsed().unwrap_or_default();
        if result.scalar().is_none() {
            world.trace(&format!("row {key} of an interrupted insert is missing"));
            world.with(|state| state.history.missing.push(MissingRow { key, at }));
        }
        return;
    }
}

/// Runs the client of the read-only ports, which checks that each row it finds has the value that
/// was inserted.
pub(crate) async fn run_reader(world: SharedSimulationState, mut random: Random) {
    let mut connection: Option<(NodeId, Connection)> = None;
    loop {
        let pause = random.duration(THINK_TIME_MAX);
        tokio::time::sleep(pause).await;
        if connection.is_none() || random.chance(REQUESTS_PER_CONNECTION) {
            connection = connect(&world, READ_ONLY_PORT, &mut random).await;
        }
        let rows = world.with(|state| {
            let operations = &state.history.operations;
            let recent = operations.iter().rev().take(50);
            let rows = recent.filter_map(|operation| match operation.request {
                Request::Write(Change::Insert { key, value }) => Some((key, value)),
                _ => None,
            });
            rows.collect::<Vec<_>>()
        });
        let (Some((_, conn)), false) = (&mut connection, rows.is_empty()) else {
            continue;
        };
        let (key, value) = *random.pick(&rows);
        let sql = format!("SELECT v FROM t WHERE k = {key}");
        match timeout(RESPONSE_TIMEOUT, conn.query(&sql)).await {
            Ok(Ok(result)) => {
                let found = result.scalar().and_then(|found| found.parse().ok());
                if found.is_some_and(|found: u64| found != value) {
                    world.trace(&format!(
                        "VIOLATION a replica returned the wrong value {found:?} \
                         for row {key}"
                    ));
                }
            }
            Ok(Err(_)) | Err(_) => connection = None,
        }
    }
}

async fn connect(
    world: &SharedSimulationState,
    port: u16,
    random: &mut Random,
) -> Option<(NodeId, Connection)> {
    let nodes = world.nodes();
    let node = *random.pick(&nodes);
    Some((node, open(node, port).await?))
}

/// Connects to a port of a node as the application user.
pub(crate) async fn open(node: NodeId, port: u16) -> Option<Connection> {
    let password = Secret::new(crate::mysqld::APP_PASSWORD.to_owned());
    open_as(node, port, crate::mysqld::APP_USER, password).await
}

async fn open_as(node: NodeId, port: u16, user: &str, password: Secret) -> Option<Connection> {
    open_at(node, &Endpoint::Tcp(address(node, port)), user, password).await
}

/// Connects to the Unix socket of a node's mysqld as `root`.
pub(crate) async fn open_socket(node: NodeId) -> Option<Connection> {
    let socket = Endpoint::Unix("mysql.sock".into());
    open_at(node, &socket, "root", Secret::default()).await
}

async fn open_at(
    node: NodeId,
    endpoint: &Endpoint,
    user: &str,
    password: Secret,
) -> Option<Connection> {
    let options = ConnectOptions {
        user: user.to_owned(),
        password,
        ..ConnectOptions::default()
    };
    let connect = async {
        let io = MachineNet::new(node).connect(endpoint).await.ok()?;
        Connection::connect(io, &options).await.ok()
    };
    timeout(RESPONSE_TIMEOUT, connect).await.ok()?
}

/// Sends a request, records its outcome in the history and the trace, and returns the outcome.
pub(crate) async fn execute(
    world: &SharedSimulationState,
    client: u64,
    connection: &mut Connection,
    request: Request,
) -> Reply {
    execute_within(world, client, connection, request, RESPONSE_TIMEOUT).await
}

pub(crate) async fn execute_within(
    world: &SharedSimulationState,
    client: u64,
    connection: &mut Connection,
    request: Request,
    limit: Duration,
) -> Reply {
    let sql = match request {
        Request::Write(Change::Insert { key, value }) => {
            format!("INSERT INTO t VALUES ({key}, {value})")
        }
        Request::Write(Change::Set { key, value } | Change::Alter { key, value }) => {
            format!("UPDATE r SET v = {value} WHERE k = {key}")
        }
        Request::Load { key, rows } => {
            let rows: Vec<String> = (key..key + rows)
                .map(|key| format!("({key}, {key})"))
                .collect();
            format!("INSERT INTO t VALUES {}", rows.join(", "))
        }
        Request::Read { key } => format!("SELECT v FROM r WHERE k = {key}"),
    };
    let now = || turmoil::sim_elapsed().unwrap_or_default();
    let index = world.with(|state| state.history.begin(client, request, now()));
    let result = timeout(limit, connection.query(&sql)).await;
    let reply = match (&result, request) {
        (Ok(Ok(result)), Request::Read { .. }) => {
            let value = result.scalar().and_then(|value| value.parse().ok());
            value.map_or(Reply::Unknown, Reply::Value)
        }
        (Ok(Ok(_)), Request::Write(_) | Request::Load { .. }) => Reply::Done,
        // Error 1290: the server is read-only, so the statement was not executed.
        (Ok(Err(QueryError::Server(error))), _) if error.code == 1290 => Reply::Refused,
        (Ok(Err(QueryError::Server(error))), _) if error.code == NOT_EXECUTED => Reply::Refused,
        (_, Request::Read { .. }) => Reply::Refused,
        (Err(_), _) => Reply::GaveUp,
        (Ok(_), _) => Reply::Unknown,
    };
    world.with(|state| state.history.end(index, now(), reply));
    world.trace(&format!("client {client} {request:?}: {reply:?}"));
    reply
}
