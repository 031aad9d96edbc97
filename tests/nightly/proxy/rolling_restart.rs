//! A rolling restart under load cuts no short transaction and leaves no statement without its
//! result. A stopping node waits for long transactions, but only until a second signal.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, Signal, SqlClient, SqlError, assert_servers_equal,
    client_port_tls_config, eventually, free_ports,
};
use quorate_types::NodeId;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::load_balancer::{add_health_listeners, http_get, start_haproxy};
use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The error with which a session is closed between transactions.
const NOT_EXECUTED: u16 = 2006;
const CREATE_TABLE: &str = "CREATE TABLE app.t (id BIGINT PRIMARY KEY)";
/// Longer than the drain timeout of a switchover, and shorter than that of a shutdown.
const LONG_TRANSACTION: Duration = Duration::from_secs(3);
/// The number of transactions that the clients must complete after each restart.
const PROGRESS: u64 = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Workload {
    Transactions,
    Autocommit,
    /// Opens a connection for each transaction.
    Requests,
    Reads,
}

impl Workload {
    fn statements(self, id: u64) -> Vec<String> {
        let insert = format!("INSERT INTO t VALUES ({id})");
        let select = format!("SELECT COUNT(*) FROM t WHERE id = {id}");
        let (begin, commit) = ("BEGIN".to_owned(), "COMMIT".to_owned());
        match self {
            Self::Transactions | Self::Requests => vec![begin, insert, select, commit],
            Self::Autocommit => vec![insert],
            Self::Reads => vec![begin, select, commit],
        }
    }
}

/// The state that the clients share with the test.
#[derive(Default)]
struct LoadState {
    next_id: AtomicU64,
    is_finished: AtomicBool,
}

/// Clients that panic on any error but [`NOT_EXECUTED`] at the start of a transaction.
#[derive(Default)]
struct Load {
    state: Arc<LoadState>,
    clients: JoinSet<BTreeSet<u64>>,
}

impl Load {
    /// Starts clients that take `ports` as their list of hosts.
    fn add(&mut self, ports: &[u16], workloads: &[Workload]) {
        for (first, workload) in (0..3).flat_map(|i| workloads.iter().map(move |one| (i, *one))) {
            let mut ports = ports.to_vec();
            let first = first % ports.len();
            ports.rotate_left(first);
            let state = self.state.clone();
            self.clients.spawn(run_client(ports, workload, state));
        }
    }

    async fn wait_for_progress(&self) {
        let started = || self.state.next_id.load(Ordering::SeqCst);
        let target = started() + PROGRESS;
        let has_progressed = eventually(TIMEOUT, async || started() >= target).await;
        assert!(has_progressed, "the clients make no progress");
    }

    /// Restarts every node, stops the clients, and checks that exactly the acknowledged rows exist.
    async fn restart_all(self, cluster: &mut Cluster) {
        self.wait_for_progress().await;
        for id in cluster.upgrade_order().await {
            cluster.restart_with(id, BINARY).await;
            self.wait_for_progress().await;
        }
        self.state.is_finished.store(true, Ordering::SeqCst);
        let acknowledged = self.clients.join_all().await;
        let acknowledged: BTreeSet<u64> = acknowledged.into_iter().flatten().collect();
        assert_eq!(stored_ids(cluster).await, acknowledged);
        assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    }
}

/// Connects to the first port that accepts a session, as a multi-host driver does.
async fn connect(ports: &[u16]) -> SqlClient {
    let mut errors = Vec::new();
    for port in ports {
        match SqlClient::connect(*port).await {
            Ok(sql) => return sql,
            Err(error) => errors.push(error),
        }
    }
    panic!("failed to connect to {ports:?}: {errors:?}");
}

/// Runs transactions until the load is finished, and returns the IDs of the acknowledged rows.
async fn run_client(ports: Vec<u16>, workload: Workload, state: Arc<LoadState>) -> BTreeSet<u64> {
    let (mut acknowledged, mut session) = (BTreeSet::new(), None);
    'transactions: while !state.is_finished.load(Ordering::SeqCst) {
        let mut sql = match session.take() {
            Some(sql) => sql,
            None => connect(&ports).await,
        };
        let id = state.next_id.fetch_add(1, Ordering::SeqCst);
        for (position, statement) in workload.statements(id).iter().enumerate() {
            match sql.run_within(statement, TIMEOUT).await {
                Ok(()) => sleep(Duration::from_millis(5)).await,
                Err(error) if position == 0 && is_not_executed(&error) => continue 'transactions,
                Err(error) => panic!("{statement} through {ports:?}: {error}"),
            }
        }
        if workload != Workload::Reads {
            acknowledged.insert(id);
        }
        session = (workload != Workload::Requests).then_some(sql);
    }
    acknowledged
}

fn is_not_executed(error: &SqlError) -> bool {
    matches!(error, SqlError::Server { code, .. } if *code == NOT_EXECUTED)
}

async fn stored_ids(cluster: &Cluster) -> BTreeSet<u64> {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    let rows = root.rows("SELECT id FROM app.t").await;
    let rows = rows.expect("failed to read the rows");
    let parse = |row: &Vec<String>| row[0].parse::<u64>().expect("an ID is not a number");
    rows.iter().map(parse).collect()
}

async fn create_table(cluster: &Cluster) {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&[CREATE_TABLE]).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
}

async fn prepare(name: &str, certs: &std::path::Path) -> Cluster {
    let options = ClusterOptions {
        config: client_port_tls_config(&certs.join("certs"), BINARY),
        ..ClusterOptions::default()
    };
    Cluster::prepare(name, BINARY, options).await
}

const WRITES: [Workload; 3] = [
    Workload::Transactions,
    Workload::Autocommit,
    Workload::Requests,
];

#[tokio::test(flavor = "multi_thread")]
async fn behind_haproxy() {
    let certs = tempfile::tempdir().expect("failed to create a directory");
    let mut cluster = prepare("restart-haproxy", certs.path()).await;
    let health = add_health_listeners(&cluster);
    cluster.start_all().await;
    cluster.create_app_account().await;
    create_table(&cluster).await;
    let frontends = free_ports(2);
    let _haproxy = start_haproxy(&cluster, &health, &frontends).await;
    let mut load = Load::default();
    for port in &frontends {
        let is_up = eventually(TIMEOUT, async || SqlClient::connect(*port).await.is_ok());
        assert!(is_up.await, "HAProxy does not accept sessions");
    }
    load.add(&frontends[..1], &WRITES);
    load.add(&frontends[1..], &[Workload::Reads]);
    load.restart_all(&mut cluster).await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_multi_host_client() {
    let (mut cluster, split_ports, _certs) =
        Cluster::start_with_split_ports("restart-multi-host", BINARY).await;
    create_table(&cluster).await;
    let mut load = Load::default();
    load.add(&cluster.read_write_ports(), &WRITES);
    load.add(&split_ports, &[Workload::Transactions]);
    load.add(&cluster.read_only_ports(), &[Workload::Reads]);
    load.restart_all(&mut cluster).await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn without_session_migration() {
    let options = ClusterOptions::default().pass_through();
    let mut cluster = Cluster::start("restart-pass-through", BINARY, options).await;
    create_table(&cluster).await;
    let mut load = Load::default();
    load.add(&cluster.read_write_ports(), &WRITES[..2]);
    load.add(&cluster.read_only_ports(), &[Workload::Reads]);
    load.restart_all(&mut cluster).await;
    cluster.stop();
}

async fn begin(cluster: &Cluster, node: NodeId, id: u64) -> SqlClient {
    let mut sql = cluster.connect(node).await;
    let insert = format!("INSERT INTO t VALUES ({id})");
    sql.run_all(&["BEGIN", &insert]).await;
    sql
}

#[tokio::test(flavor = "multi_thread")]
async fn waits_for_long_transactions_until_a_second_signal() {
    let certs = tempfile::tempdir().expect("failed to create a directory");
    let mut cluster = prepare("restart-long", certs.path()).await;
    let health = add_health_listeners(&cluster);
    cluster.start_all().await;
    cluster.create_app_account().await;
    create_table(&cluster).await;
    let stop = async |cluster: &Cluster, id: NodeId| {
        cluster.node(id).signal(Signal::TERM);
        let fails = async || {
            http_get(health[&id], "/read-write")
                .await
                .starts_with("503 no\nthis node is shutting down")
        };
        assert!(eventually(Duration::from_secs(1), fails).await);
    };

    // One transaction uses the primary's own port, and the other that of a replica.
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let own = begin(&cluster, primary, 1).await;
    let other = begin(&cluster, cluster.others(primary)[0], 2).await;
    stop(&cluster, primary).await;
    for mut sql in [own, other] {
        sleep(LONG_TRANSACTION).await;
        sql.run_all(&["COMMIT"]).await;
    }
    let exit = cluster.node_mut(primary).wait_for_exit(TIMEOUT).await;
    assert_eq!(exit, Some(true));
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;

    let replica = cluster.others(cluster.wait_for_primary(TIMEOUT).await)[0];
    let mut abandoned = begin(&cluster, replica, 3).await;
    stop(&cluster, replica).await;
    cluster.node(replica).signal(Signal::TERM);
    let node = cluster.node_mut(replica);
    let exit = node.wait_for_exit(Duration::from_secs(9)).await;
    assert_eq!(exit, Some(true), "the node waited for its drain timeout");
    assert!(abandoned.run("COMMIT").await.is_err());
    assert_eq!(stored_ids(&cluster).await, BTreeSet::from([1, 2]));
    cluster.stop();
}
