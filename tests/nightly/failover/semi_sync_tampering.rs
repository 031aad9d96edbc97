//! Tests manual changes to the semi-sync settings of the primary.
//!
//! The primary is fenced, killed and repaired. No acknowledged row is lost, not even one that was
//! written directly on the server's socket, so no clone is needed. Wrong settings on other servers
//! appear in the status.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_mysql_wire::{
    ConnectOptions, Connection, ReplicaConnection, ReplicaOptions, RequestedBinlogChecksum,
};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, SqlClient, WriteOutcomes, assert_rows_survived,
    assert_servers_equal, eventually, messages,
};
use quorate_types::{GtidSet, NodeId, Uuid};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(20);
const LOAD_DURATION: Duration = Duration::from_secs(1);
const CLIENTS: u64 = 4;
/// A placeholder in the list of statements. It stands for attaching a second semi-sync replica,
/// whose ACKs would release commits just like those of the node.
const SECOND_REPLICA: &str = "a second semi-sync replica";
const CREATE_BYPASS_TABLE: &str = "CREATE TABLE app.past_the_gate (id INT PRIMARY KEY)";
/// The warnings that the old primary logs about the tampering and during its repair.
const EXPECTED_WARNINGS: &[&str] = &[
    "rpl_semi_sync_source_",
    // Either the check of the semi-sync status or the check of all settings may notice the change
    // first.
    messages::SEMI_SYNC_OFF,
    messages::SECOND_SEMI_SYNC_REPLICA,
    messages::BINLOG_TRUNCATED,
    // A server that disables semi-sync locks its variables for a second. The test checks separately
    // that no rows are lost.
    messages::KILL_WITH_PENDING_COMMITS,
    "binlog_row_image=MINIMAL",
    messages::RPC_TIMEOUT,
];

/// Covers threat R25: another client sends ACKs or disables semi-sync.
#[tokio::test(flavor = "multi_thread")]
async fn primary_is_fenced_without_losing_a_commit() {
    let cluster = Cluster::start(
        "gate-by-hand",
        BINARY,
        ClusterOptions::default().pass_through(),
    )
    .await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    run_as_root(&cluster, first, RowWriter::CREATE_TABLE).await;
    run_as_root(&cluster, first, CREATE_BYPASS_TABLE).await;
    let mut bypassed = Vec::new();
    let ports = cluster.nodes.values().map(|node| node.ports.read_write);
    let writer = RowWriter::start(ports.collect(), CLIENTS);

    let changes = [
        "SET GLOBAL rpl_semi_sync_source_enabled=OFF",
        "SET GLOBAL rpl_semi_sync_source_timeout=1000",
        SECOND_REPLICA,
    ];
    for (round, change) in changes.into_iter().enumerate() {
        let old = cluster.wait_for_primary(TIMEOUT).await;
        tokio::time::sleep(LOAD_DURATION).await;
        let pid = cluster.node(old).mysqld_pid();
        let client = write_bypassing_gate(&cluster, old, round).await;
        let probe = probe_until_gate_closes(&cluster, old).await;
        let changed_at = Instant::now();
        let attached = match change {
            SECOND_REPLICA => Some(attach_second_replica(&cluster, old).await),
            change => {
                run_as_root(&cluster, old, change).await;
                None
            }
        };
        let failed_over = eventually(TIMEOUT, async || {
            cluster.primary().await.is_some_and(|now| now != old)
        })
        .await;
        assert!(failed_over, "{change}: node {old} is still primary");
        let pause = changed_at.elapsed();
        cluster.wait_until_healthy(Duration::from_secs(60)).await;
        assert_ne!(
            cluster.node(old).mysqld_pid(),
            pid,
            "{change}: mysqld was not killed"
        );
        if let Some(attached) = attached {
            let result = tokio::time::timeout(TIMEOUT, attached).await;
            result
                .expect("the second replica is disconnected")
                .expect("join the task");
        }
        let written = client.await.expect("join the writer");
        let closed = probe.await.expect("join the probe") - changed_at;
        println!(
            "{change}: gate closed after {closed:?}, new primary after {pause:?}, {} rows bypassed \
             the gate",
            written.len(),
        );
        bypassed.extend(written);
    }
    check_wrong_setting_reported(&cluster).await;

    let outcomes = writer.finish().await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &BTreeSet::new()).await;
    assert_bypassed_rows_survived(&cluster, first, &bypassed).await;
    print_write_outcomes(&outcomes);
    assert_eq!(
        cluster.unexpected_log_lines(EXPECTED_WARNINGS),
        Vec::<String>::new()
    );
    cluster.stop();
}

/// Asserts that `node` has every acknowledged row that bypassed the gate.
async fn assert_bypassed_rows_survived(cluster: &Cluster, node: NodeId, bypassed: &[usize]) {
    let present = read_bypassed_rows(cluster, node).await;
    let lost = bypassed.iter().filter(|id| !present.contains(id));
    let lost = lost.collect::<Vec<_>>();
    assert!(
        lost.is_empty(),
        "lost acknowledged rows that bypassed the gate: {lost:?}"
    );
}

/// Prints how many writes through the gate were acknowledged, were refused, or have an unknown
/// outcome.
fn print_write_outcomes(outcomes: &WriteOutcomes) {
    println!(
        "writes through the gate: {} acknowledged, {} refused, {} unknown",
        outcomes.acknowledged.len(),
        outcomes.rejected.len(),
        outcomes.unknown.len(),
    );
}

/// Spawns a task that inserts rows directly on the server's socket, bypassing the gate, until an
/// insert fails. The task returns the IDs of the acknowledged rows.
async fn write_bypassing_gate(
    cluster: &Cluster,
    node: NodeId,
    round: usize,
) -> JoinHandle<Vec<usize>> {
    let socket = cluster.node(node).socket();
    let mut root = SqlClient::connect_root(&socket)
        .await
        .expect("connect as root");
    let first = round * 1_000_000;
    tokio::spawn(async move {
        let mut written = Vec::new();
        for id in first.. {
            let insert = format!("INSERT INTO app.past_the_gate VALUES ({id})");
            if root.run_within(&insert, TIMEOUT).await.is_err() {
                break;
            }
            written.push(id);
        }
        written
    })
}

/// Spawns a task that queries the server through its gate until the gate closes. The task returns
/// the time at which that happened.
async fn probe_until_gate_closes(cluster: &Cluster, node: NodeId) -> JoinHandle<Instant> {
    let port = cluster.node(node).ports.read_write;
    let mut client = SqlClient::connect(port).await.expect("connect");
    tokio::spawn(async move {
        while client.run_within("DO 1", TIMEOUT).await.is_ok() {}
        Instant::now()
    })
}

async fn read_bypassed_rows(cluster: &Cluster, node: NodeId) -> BTreeSet<usize> {
    let socket = cluster.node(node).socket();
    let mut root = SqlClient::connect_root(&socket)
        .await
        .expect("connect as root");
    let rows = root.rows("SELECT id FROM app.past_the_gate").await;
    let rows = rows.expect("read the rows").into_iter().flatten();
    rows.map(|id| id.parse().expect("parse the ID")).collect()
}

/// Attaches a second semi-sync replica to the server. The returned task runs until its connection
/// is closed.
async fn attach_second_replica(cluster: &Cluster, node: NodeId) -> JoinHandle<()> {
    let socket = Endpoint::Unix(cluster.node(node).socket());
    let io = TokioNet
        .connect(&socket)
        .await
        .expect("connect to the socket");
    let root = ConnectOptions {
        user: "root".to_owned(),
        ..ConnectOptions::default()
    };
    let mut connection = Connection::connect(io, &root)
        .await
        .expect("log in as root");
    let executed = connection.query("SELECT @@GLOBAL.gtid_executed").await;
    let executed = executed.expect("read gtid_executed").scalar();
    let executed: GtidSet = executed
        .unwrap_or_default()
        .parse()
        .expect("parse the GTID set");
    let options = ReplicaOptions {
        server_id: 4_000_000_002,
        server_uuid: Uuid([9; 16]),
        heartbeat_period: Duration::from_secs(1),
        checksum: RequestedBinlogChecksum::SameAsSource,
        semi_sync: true,
    };
    let replica = ReplicaConnection::prepare(connection, &options).await;
    let dump = replica
        .expect("register as a replica")
        .dump_gtid(&executed)
        .await;
    let (mut events, acks) = dump.expect("start the binlog dump");
    tokio::spawn(async move {
        while events.next().await.is_ok() {}
        drop(acks);
    })
}

/// Checks that a wrong setting that cannot release commits is only reported: the node is unhealthy,
/// and thus no failover candidate, until the setting is corrected.
async fn check_wrong_setting_reported(cluster: &Cluster) {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let replica = cluster.others(primary)[0];
    run_as_root(cluster, replica, "SET GLOBAL binlog_row_image=MINIMAL").await;
    let problem = async || {
        let status = cluster.node(replica).status().await?;
        let entry = status.node(replica);
        let message = entry["message"].as_str().unwrap_or_default().to_owned();
        (entry["healthy"] == false).then_some(message)
    };
    let reported = eventually(TIMEOUT, async || {
        problem()
            .await
            .is_some_and(|message| message.contains("binlog_row_image=MINIMAL"))
    })
    .await;
    assert!(reported, "node {replica} does not report the wrong setting");
    run_as_root(cluster, replica, "SET GLOBAL binlog_row_image=FULL").await;
    let healthy = eventually(TIMEOUT, async || problem().await.is_none()).await;
    assert!(
        healthy,
        "node {replica} is still unhealthy: {:?}",
        problem().await
    );
}

async fn run_as_root(cluster: &Cluster, node: NodeId, sql: &str) {
    let mut root = cluster.node(node).root().await;
    root.run(sql).await.expect(sql);
}
