//! A server whose GTIDs are reset through its socket, or lost by InnoDB, executes no transaction twice.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, Signal, assert_rows_survived, assert_servers_equal,
    eventually,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(120);
const REASON: &str = "GTIDs were reset";

/// Starts a cluster with a row that a replay of the log would duplicate.
async fn start(name: &str, nodes: u64) -> Cluster {
    let options = ClusterOptions {
        nodes,
        mysqld_extra: vec!["--innodb-lock-wait-timeout=3".to_owned()],
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start(name, BINARY, options).await;
    let mut root = cluster
        .node(cluster.wait_for_primary(TIMEOUT).await)
        .root()
        .await;
    root.run_all(&[
        "CREATE TABLE IF NOT EXISTS app.ledger (amount INT)",
        "INSERT INTO app.ledger VALUES (1)",
        RowWriter::CREATE_TABLE,
        "FLUSH BINARY LOGS",
    ])
    .await;
    cluster
}

async fn reset(cluster: &Cluster, node: NodeId) {
    let mut root = cluster.node(node).root().await;
    // The reset would release its own lock too early, and mysqld could then return a commit without an ACK (protocol 4.2).
    root.run_all(&["FLUSH TABLES WITH READ LOCK"]).await;
    if root.run("RESET BINARY LOGS AND GTIDS").await.is_err() {
        root.run_all(&["RESET MASTER"]).await;
    }
}

async fn finish(cluster: Cluster, writer: RowWriter) {
    writer
        .wait_for_more_than(writer.snapshot().acknowledged.len() + 5, TIMEOUT)
        .await;
    let outcomes = writer.finish().await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    let rows = cluster
        .node(NodeId(1))
        .root()
        .await
        .rows("TABLE app.ledger")
        .await;
    assert_eq!(rows.expect("failed to read the rows"), [["1"]]);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn server_is_cloned_in_any_role_and_after_a_restart() {
    let mut cluster = start("reset-gtids", 3).await;
    let writer = RowWriter::start_throttled(cluster.read_write_ports(), 2);
    writer.wait_for_more_than(20, TIMEOUT).await;
    for (is_primary, restarts) in [(true, false), (false, false), (false, true)] {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let node = if is_primary {
            primary
        } else {
            cluster.others(primary)[0]
        };
        if restarts {
            cluster.node_mut(node).kill();
        }
        reset(&cluster, node).await;
        if restarts {
            cluster.node(node).signal_mysqld(Signal::KILL);
            cluster.node_mut(node).start(false);
        }
        cluster
            .wait_for_role(node, "cloning", REASON, TIMEOUT)
            .await;
        cluster.wait_until_healthy(TIMEOUT).await;
    }
    finish(cluster, writer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sole_server_returns_by_a_forced_recovery() {
    let (cluster, node) = (start("reset-gtids-sole", 1).await, NodeId(1));
    let writer = RowWriter::start(cluster.read_write_ports(), 2);
    writer.wait_for_more_than(200, TIMEOUT).await;
    reset(&cluster, node).await;
    cluster
        .wait_for_role(node, "cloning", "recover --force-server", TIMEOUT)
        .await;
    let forced = cluster
        .run_command(node, &["recover", "--force-server", "1", "--yes"])
        .await;
    forced.expect("failed to force the recovery");
    finish(cluster, writer).await;
}

/// InnoDB gives up writing a batch of GTIDs after a lock wait timeout.
#[tokio::test(flavor = "multi_thread")]
async fn sole_server_with_unwritten_gtids_returns_by_a_forced_recovery() {
    let (mut cluster, node) = (start("unwritten-gtids", 1).await, NodeId(1));
    let mut reader = cluster.node(node).root().await;
    reader
        .run_all(&[
            "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE",
            "BEGIN",
            "SELECT * FROM mysql.gtid_executed",
        ])
        .await;
    let writer = RowWriter::start_throttled(cluster.read_write_ports(), 2);
    let mut root = cluster.node(node).root().await;
    let timeouts =
        "SELECT COUNT >= 2 FROM information_schema.INNODB_METRICS WHERE NAME = 'lock_timeouts'";
    assert!(
        eventually(TIMEOUT, async || root.value(timeouts).await.as_deref()
            == Ok("1"))
        .await
    );
    reader.run_all(&["ROLLBACK"]).await;
    let stored = "SELECT COUNT(*) FROM mysql.gtid_executed a, mysql.gtid_executed b WHERE b.interval_start > a.interval_end + 1";
    assert!(
        eventually(TIMEOUT, async || root
            .value(stored)
            .await
            .is_ok_and(|count| count != "0"))
        .await
    );
    cluster.shut_down_nodes().await;
    cluster.node_mut(node).start(false);
    let message = cluster
        .wait_for_role(node, "cloning", "recover --force-server", TIMEOUT)
        .await;
    assert!(
        message.contains(REASON) && message.contains("mysql.gtid_executed"),
        "{message}"
    );
    let forced = cluster
        .run_command(node, &["recover", "--force-server", "1", "--yes"])
        .await;
    println!("{}", forced.expect("failed to force the recovery"));
    finish(cluster, writer).await;
}
