//! Tests appliers that are blocked by a prepared XA transaction.
//!
//! A replica scans a table without a primary key, and so waits for a row that the XA transaction
//! has locked, although the primary did not need that row. The `XA COMMIT` comes later in the log,
//! so the wait would never end.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, Signal, assert_servers_equal, eventually};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const READ_COMMITTED: &str = "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED";

/// Starts a cluster in which the XA transaction `x` is prepared, and the replicas' appliers are
/// waiting for its lock.
async fn start_deadlocked(name: &str) -> (Cluster, NodeId) {
    let cluster = Cluster::start(name, BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let prepare = [
        "CREATE TABLE t (a INT, b INT)",
        "INSERT INTO t VALUES (1, 0), (2, 0)",
        READ_COMMITTED,
        "XA START 'x'",
        "UPDATE t SET b = 1 WHERE a = 1",
        "XA END 'x'",
        "XA PREPARE 'x'",
    ];
    cluster.connect(primary).await.run_all(&prepare).await;
    let update = [READ_COMMITTED, "UPDATE t SET b = 2 WHERE a = 2"];
    cluster.connect(primary).await.run_all(&update).await;
    (cluster, primary)
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_are_reported_and_cloned() {
    let (cluster, primary) = start_deadlocked("xa-deadlock").await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&["XA COMMIT 'x'"]).await;
    let is_reported = eventually(Duration::from_secs(4), async || {
        let status = cluster.node(primary).status().await;
        status.is_some_and(|status| status["survives"] == 0)
    });
    assert!(
        is_reported.await,
        "the status still claims to survive a failure"
    );
    assert_servers_equal(&cluster.sockets(), 2 * TIMEOUT).await;
    cluster.wait_until_healthy(TIMEOUT).await;
    cluster.stop();
}

/// The primary loses the prepared transaction's lock on the parent row in a restart, while the replicas keep it.
#[tokio::test(flavor = "multi_thread")]
async fn shared_lock_is_released_by_a_restart_without_a_clone() {
    let mut cluster = Cluster::start("xa-shared-lock", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let prepare = [
        "CREATE TABLE parent (id INT PRIMARY KEY, v INT)",
        "CREATE TABLE child (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES parent (id))",
        "INSERT INTO parent VALUES (1, 0)",
        "XA START 'x'",
        "INSERT INTO child VALUES (1, 1)",
        "XA END 'x'",
        "XA PREPARE 'x'",
    ];
    cluster.connect(primary).await.run_all(&prepare).await;
    let accepted = cluster.node(primary).root().await.gtid_executed().await;
    let mut tags = Vec::new();
    for id in cluster.others(primary) {
        let mut root = cluster.node(id).root().await;
        let wait = format!("DO WAIT_FOR_EXECUTED_GTID_SET('{accepted}')");
        // Otherwise the restart could lose the prepared transaction, and the applier would lock the row again.
        root.run_all(&[&wait, "FLUSH LOCAL ENGINE LOGS"]).await;
        let tag = cluster.node(id).dir.join("mysql/test-tag");
        std::fs::write(&tag, "").expect("tag the data directory");
        tags.push(tag);
    }
    cluster.node(primary).signal(Signal::TERM);
    cluster.node_mut(primary).wait_for_exit(TIMEOUT).await;
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    cluster.switch_over(primary).await;
    let later = ["UPDATE app.parent SET v = 1", "XA COMMIT 'x'"];
    cluster.node(primary).root().await.run_all(&later).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert!(tags.iter().all(|tag| tag.exists()), "a replica was cloned");
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn forced_recovery_skips_only_the_blocked_transaction() {
    let (mut cluster, primary) = start_deadlocked("xa-deadlock-forced").await;
    let later = ["XA COMMIT 'x'", "INSERT INTO app.t VALUES (3, 3)"];
    cluster.node(primary).root().await.run_all(&later).await;
    cluster.kill_node(primary).await;
    let chosen = cluster.others(primary)[0];
    for node in cluster.others(primary) {
        let command = "quorate recover --force-server";
        cluster
            .wait_for_role(node, "replica", command, TIMEOUT)
            .await;
    }
    let command = ["recover", "--force-server", &chosen.to_string(), "--yes"];
    let forced = cluster.run_command(chosen, &command).await;
    forced.expect("force the recovery");
    cluster.wait_for_primary_among(&[chosen], TIMEOUT).await;
    let mut sql = cluster.connect(chosen).await;
    let rows = sql.rows("SELECT a, b FROM t ORDER BY a").await;
    assert_eq!(rows.expect("read"), [["1", "1"], ["2", "0"], ["3", "3"]]);
    cluster.stop();
}
