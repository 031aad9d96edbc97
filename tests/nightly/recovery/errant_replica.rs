//! A replica with an errant transaction stops serving reads, is reported, and is cloned while the other servers keep
//! serving.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, ERRANT_ID, NodeProcess, RowWriter, Signal, SqlClient,
    assert_no_clone_leftovers, assert_rows_survived, assert_servers_equal, make_errant,
    make_errant_while_paused, messages,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::BINARY;

const CLIENTS: u64 = 4;
/// The longest allowed interval between commits. A clone does not block commits, but a busy machine
/// may cause an election.
const MAX_COMMIT_GAP: Duration = Duration::from_secs(5);

/// Warnings that the sidecars log because of this test's faults.
const EXPECTED_WARNINGS: &[&str] = &[
    messages::BINLOG_TRUNCATED,
    messages::MYSQLD_EXITED,
    messages::CLONE_FOR_ERRANT,
    messages::CLONE_FOR_APPLY_FAILURE,
];

/// Covers threat A8 in `docs/develop/threats.md`: XA statements bypass `super_read_only` on a
/// replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn is_cloned_automatically() {
    let binary = BINARY;
    let cluster = Cluster::start("errant-replica", binary, ClusterOptions::default()).await;
    let ports = cluster.read_write_ports();
    RowWriter::create_table(ports[0]).await;
    let writer = RowWriter::start_throttled(ports, CLIENTS);
    tokio::time::sleep(Duration::from_secs(1)).await;

    let mut cloned: Option<NodeId> = None;
    for fault in ["an INSERT", "an INSERT and a kill", "an XA COMMIT"] {
        let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
        let replicas = cluster.others(primary);
        let target = replicas.iter().find(|node| Some(**node) != cloned);
        let node = *target.expect("expected two replicas");
        cloned = Some(node);
        let uuid = cluster.registered_uuid(node).await;
        let start = Instant::now();
        match fault {
            "an INSERT" => make_errant(cluster.node(node)).await,
            "an INSERT and a kill" => make_errant_and_kill(cluster.node(node)).await,
            _ => commit_xa_on_replica(&cluster, primary, node).await,
        }
        let timeout = Duration::from_secs(20);
        let message = cluster
            .wait_for_role(node, "cloning", messages::ERRANT_TRANSACTIONS, timeout)
            .await;
        let has_gtid = message.contains(&uuid);
        assert!(has_gtid, "the message omits the errant GTID: {message}");
        println!(
            "{fault}: node {node} started cloning after {:?}: {message}",
            start.elapsed()
        );
        cluster.wait_until_healthy(Duration::from_secs(60)).await;
        println!("{fault}: healthy again after {:?}", start.elapsed());
        assert_eq!(
            cluster.server_uuid(node).await,
            uuid,
            "the clone changed the server UUID"
        );
        assert_no_clone_leftovers(cluster.node(node));
    }

    let outcomes = writer.finish().await;
    println!(
        "longest time without a commit: {:?}",
        outcomes.longest_gap()
    );
    assert!(
        outcomes.longest_gap() < MAX_COMMIT_GAP,
        "{:?}",
        outcomes.longest_gap()
    );
    println!("{} sessions for {CLIENTS} clients", outcomes.reconnects);
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    assert!(!outcomes.acknowledged.contains(&ERRANT_ID));
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    assert_eq!(
        cluster.unexpected_log_lines(EXPECTED_WARNINGS),
        [] as [String; 0]
    );
    cluster.stop();
}

/// Creates an errant transaction and kills mysqld before the sidecar notices it. Repair discards
/// the transaction from the end of the binlog, but InnoDB still has it, with its GTID.
async fn make_errant_and_kill(node: &NodeProcess) {
    make_errant_while_paused(node).await;
    node.signal_mysqld(Signal::KILL);
    node.signal(Signal::CONT);
}

/// Creates an errant transaction despite `super_read_only`: prepares an XA transaction on the
/// primary, commits it on one replica only, and rolls it back everywhere else.
async fn commit_xa_on_replica(cluster: &Cluster, primary: NodeId, replica: NodeId) {
    let mut sql = cluster.node(primary).root().await;
    sql.run_all(&[
        "XA START 'alone'",
        "INSERT INTO app.written VALUES (999000001, 'prepared')",
        "XA END 'alone'",
        "XA PREPARE 'alone'",
    ])
    .await;
    let socket = cluster.node(replica).socket();
    // Reconnect on every attempt, because the replica is restarted before it applies the prepared
    // transaction.
    let committed = quorate_tests::wait_for(Duration::from_secs(20), async || {
        let session = SqlClient::connect_root(&socket).await;
        let Ok(mut session) = session else {
            return false;
        };
        session.run("XA COMMIT 'alone'").await.is_ok()
    });
    assert!(
        committed.await,
        "the prepared transaction did not reach the replica"
    );
    sql.run("XA ROLLBACK 'alone'")
        .await
        .expect("XA ROLLBACK failed");
}
