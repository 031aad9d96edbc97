//! A killed primary restarts without its last commits and gets them from the feed. A manual `FLUSH` in between reuses
//! the GTID of one of them, which must not make the server skip that commit.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, NodeProcess, RowWriter, Signal, SqlClient, assert_rows_survived,
    assert_servers_equal, eventually, messages,
};
use quorate_types::NodeId;

use crate::BINARY;

const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// A kill does not always fall between the acceptance of a transaction and its commit in the engine.
const KILLS_MAX: usize = 12;

/// Covers threat A36 (a `FLUSH` takes the GTID of a missing commit, and the feed skips that
/// commit).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flush_that_reuses_a_gtid_loses_no_commit() {
    reuse_gtid(false, messages::GTID_REUSED).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purging_the_binlog_does_not_hide_the_reuse() {
    reuse_gtid(true, messages::GTID_POSSIBLY_REUSED).await;
}

/// Has a `FLUSH` reuse a GTID, and expects the node to log `expected`. With `purges`, the binlog is purged afterwards.
async fn reuse_gtid(purges: bool, expected: &str) {
    let cluster = Cluster::start("flush-takes", BINARY, ClusterOptions::default()).await;
    let ports = cluster.read_write_ports();
    RowWriter::create_table(ports[0]).await;
    let writer = RowWriter::start(ports, 6);
    let mut victim = None;
    for _ in 0..KILLS_MAX {
        cluster.wait_until_healthy(RECOVERY_TIMEOUT).await;
        wait_for_writes(&writer).await;
        let primary = cluster.wait_for_primary(RECOVERY_TIMEOUT).await;
        let root = restart_and_pause_sidecar(cluster.node(primary)).await;
        let is_reused = reuse_missing_gtid(&cluster, primary, root).await;
        if is_reused && purges {
            let mut root = cluster.node(primary).root().await;
            root.run_all(&[
                "FLUSH BINARY LOGS",
                "PURGE BINARY LOGS BEFORE NOW() + INTERVAL 1 DAY",
            ])
            .await;
        }
        cluster.node(primary).signal(Signal::CONT);
        if is_reused {
            victim = Some(primary);
            break;
        }
    }
    let victim = victim.expect("no killed primary restarted without one of its commits");
    let node = cluster.node(victim);
    node.wait_for_log(expected).await;
    wait_for_writes(&writer).await;
    let outcomes = writer.finish().await;
    cluster.wait_until_healthy(RECOVERY_TIMEOUT).await;
    let sockets = cluster.sockets();
    assert_servers_equal(&sockets, RECOVERY_TIMEOUT).await;
    assert_rows_survived(&sockets, &outcomes, &BTreeSet::new()).await;
    cluster.stop();
}

async fn wait_for_writes(writer: &RowWriter) {
    let rows = writer.snapshot().acknowledged.len() + 200;
    writer.wait_for_more_than(rows, RECOVERY_TIMEOUT).await;
}

/// Kills mysqld, and pauses the sidecar as soon as it has launched the next one, so that it does not
/// start replication. Returns a root session on the new mysqld.
async fn restart_and_pause_sidecar(node: &NodeProcess) -> SqlClient {
    let killed = node.mysqld_pid();
    node.signal_mysqld(Signal::KILL);
    let launched = eventually(RECOVERY_TIMEOUT, async || {
        node.mysqld_pid().is_some_and(|pid| Some(pid) != killed)
    });
    assert!(launched.await, "mysqld was not restarted");
    node.signal(Signal::STOP);
    let mut root = None;
    eventually(RECOVERY_TIMEOUT, async || {
        root = SqlClient::connect_root(&node.socket()).await.ok();
        root.is_some()
    })
    .await;
    root.expect("the restarted mysqld accepts no connections")
}

/// Runs one `FLUSH` on the restarted server of `node`, if it is missing one of its own commits.
/// Returns whether it did.
///
/// Any other `FLUSH` would be an inert transaction. The server keeps such a GTID to itself until its
/// next promotion (protocol 4.7), so the servers would not be equal at the end of the test.
async fn reuse_missing_gtid(cluster: &Cluster, node: NodeId, mut root: SqlClient) -> bool {
    // A new primary has executed everything that was accepted from the old one.
    let others = cluster.others(node);
    let primary = cluster
        .wait_for_primary_among(&others, RECOVERY_TIMEOUT)
        .await;
    let accepted = cluster.node(primary).root().await.gtid_executed().await;
    let query = "SELECT 1 FROM performance_schema.replication_applier_status \
                 WHERE service_state = 'ON'";
    let appliers = root.rows(query).await.expect(query);
    let uuid = cluster.server_uuid(node).await;
    let before = root.gtid_executed().await;
    let missing = accepted.difference(&before);
    let is_missing_own = missing
        .iter()
        .any(|(source, _)| source.uuid.to_string() == uuid);
    // The applier runs if mysqld started so quickly that the sidecar was paused too late.
    if !is_missing_own || !appliers.is_empty() {
        return false;
    }
    root.run_all(&["FLUSH PRIVILEGES"]).await;
    let taken = root.gtid_executed().await.difference(&before);
    assert!(
        !taken.is_empty() && missing.contains_set(&taken),
        "FLUSH got the GTIDs {taken:?}, but the server was missing {missing:?}"
    );
    true
}
