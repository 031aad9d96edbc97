//! `FLUSH` and `REPAIR` on a replica's Unix socket create inert transactions: errant ones that
//! change no data. The replica keeps serving reads and is repaired without a clone, even if the
//! binlog file with those transactions was purged. After its promotion, all servers get their
//! GTIDs.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, Signal, SqlClient, assert_servers_equal, eventually,
    messages,
};
use quorate_types::{GtidSet, NodeId};
use tokio::time::Instant;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(20);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const INERT_STATEMENTS: &[&str] = &["FLUSH TABLES", "REPAIR TABLE app.written"];
const EXPECTED_WARNINGS: &[&str] = &[messages::MYSQLD_EXITED, messages::RPC_TIMEOUT];

/// Covers threats A20 and R5, which concern inert transactions on replicas.
#[tokio::test(flavor = "multi_thread")]
async fn flush_on_a_replica_causes_no_clone() {
    let mut cluster = Cluster::start("flush-by-hand", BINARY, ClusterOptions::default()).await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    let replica = cluster.others(first)[0];
    run_sql(&cluster, first, &[RowWriter::CREATE_TABLE]).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;

    run_sql(&cluster, replica, INERT_STATEMENTS).await;
    assert!(
        !extra_gtids(&cluster, replica, first).await.is_empty(),
        "the statements created no GTIDs on the replica"
    );
    assert_serves_reads(&cluster, replica).await;

    purge_inert_transactions(&cluster, replica).await;

    // Restart only the sidecar. The new one must adopt the running mysqld.
    let pid = cluster.node(replica).mysqld_pid();
    cluster.node_mut(replica).kill();
    cluster.node_mut(replica).start(false);
    cluster.wait_until_healthy(RECOVERY_TIMEOUT).await;
    assert_eq!(
        cluster.node(replica).mysqld_pid(),
        pid,
        "mysqld was restarted instead of adopted"
    );
    assert_serves_reads(&cluster, replica).await;

    // Kill mysqld. The repair scans its binlog before restarting it.
    cluster.node(replica).signal_mysqld(Signal::KILL);
    let restarted = eventually(TIMEOUT, async || {
        let current_pid = cluster.node(replica).mysqld_pid();
        current_pid.is_some() && current_pid != pid
    })
    .await;
    assert!(restarted, "mysqld was not restarted");
    cluster.wait_until_healthy(RECOVERY_TIMEOUT).await;
    run_sql(&cluster, replica, INERT_STATEMENTS).await;
    assert_serves_reads(&cluster, replica).await;
    let inert = extra_gtids(&cluster, replica, first).await;
    assert!(
        inert.count() >= 3,
        "the replica lost inert transactions, and has only: {inert}"
    );

    switch_to(&cluster, replica).await;
    run_sql(
        &cluster,
        replica,
        &["INSERT INTO app.written VALUES (1, 'after')"],
    )
    .await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_eq!(extra_gtids(&cluster, replica, first).await, GtidSet::new());

    // The Raft log now has these GTIDs as empty transactions, while the replica's binlog has the
    // original statements. The next repair must tolerate that difference.
    switch_to(&cluster, first).await;
    cluster.node(replica).signal_mysqld(Signal::KILL);
    cluster.wait_until_healthy(RECOVERY_TIMEOUT).await;
    run_sql(
        &cluster,
        first,
        &["INSERT INTO app.written VALUES (2, 'last')"],
    )
    .await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_eq!(
        cluster.unexpected_log_lines(EXPECTED_WARNINGS),
        Vec::<String>::new()
    );
    cluster.stop();
}

/// Purges the binlog file with the inert transactions, once the node has classified them.
async fn purge_inert_transactions(cluster: &Cluster, replica: NodeId) {
    run_sql(cluster, replica, &["FLUSH BINARY LOGS"]).await;
    let record_file = cluster.node(replica).dir.join("mysql/quorate.judged");
    let is_recorded = eventually(TIMEOUT, async || {
        let text = std::fs::read_to_string(&record_file).unwrap_or_default();
        text.lines()
            .any(|line| line.len() > "inert ".len() && line.starts_with("inert "))
    })
    .await;
    assert!(
        is_recorded,
        "the node did not record the inert transactions of the rotated binlog file"
    );
    run_sql(cluster, replica, &["PURGE BINARY LOGS BEFORE NOW()"]).await;
}

async fn run_sql(cluster: &Cluster, node: NodeId, statements: &[&str]) {
    let mut root = cluster.node(node).root().await;
    for sql in statements {
        root.run(sql).await.expect(sql);
    }
}

async fn gtid_executed(cluster: &Cluster, node: NodeId) -> GtidSet {
    let mut root = cluster.node(node).root().await;
    root.gtid_executed().await
}

/// Returns the GTIDs that `node` has executed and `other` has not.
async fn extra_gtids(cluster: &Cluster, node: NodeId, other: NodeId) -> GtidSet {
    let gtids = gtid_executed(cluster, node).await;
    gtids.difference(&gtid_executed(cluster, other).await)
}

/// Asserts that the node stays a healthy replica for longer than the sidecar's polling interval,
/// and serves its own read-only port.
async fn assert_serves_reads(cluster: &Cluster, node: NodeId) {
    let (started, mut checks) = (Instant::now(), 0);
    while checks < 10 {
        assert!(
            started.elapsed() < TIMEOUT,
            "the node does not respond to status requests"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
        // A busy node may miss the one-second timeout of a status request.
        let Some(status) = cluster.node(node).status().await else {
            continue;
        };
        checks += 1;
        let entry = status.node(node);
        assert_eq!(entry["role"], "replica", "{entry}");
        assert_eq!(entry["healthy"], true, "{entry}");
    }
    let mut reader = SqlClient::connect(cluster.node(node).ports.read_only)
        .await
        .expect("failed to connect to the read-only port");
    let port = reader
        .value("SELECT @@port")
        .await
        .expect("failed to read the server's port");
    assert_eq!(port, cluster.node(node).ports.mysql.to_string());
}

async fn switch_to(cluster: &Cluster, to: NodeId) {
    let address = format!("127.0.0.1:{}", cluster.node(to).ports.grpc);
    let command = move || {
        std::process::Command::new(BINARY)
            .args(["switchover", "--to", &to.to_string(), "--addr", &address])
            .output()
            .expect("failed to run the quorate binary")
    };
    let output = tokio::task::spawn_blocking(command)
        .await
        .expect("the switchover task panicked");
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        output.status.success(),
        "switchover to node {to} failed: {text}"
    );
    cluster.wait_until_healthy(RECOVERY_TIMEOUT).await;
}
