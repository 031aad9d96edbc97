//! The Raft log keeps entries that only the primary has executed, and writes are blocked near the
//! log's size budget until it can be purged. A replica that needs purged entries is cloned, a CDC
//! consumer that needs them is refused, and a restart of all nodes loses nothing.

use std::path::Path;
use std::time::Duration;

use quorate_config::Secrets;
use quorate_tests::{
    Cluster, ClusterOptions, NodeProcess, RowWriter, Signal, SqlClient, SqlError,
    assert_rows_survived, assert_servers_equal, client_tool, eventually, messages,
};
use quorate_types::NodeId;
use serde_json::Value;
use tokio::time::Instant;

use crate::BINARY;

const LOG_BYTES: u64 = 2 << 20;
const BUDGET_BYTES: u64 = 16 << 20;

/// Warnings that this test causes.
const EXPECTED_WARNINGS: &[&str] = &[
    messages::LOG_BUDGET_USED,
    messages::LOG_BUDGET_BLOCKS_WRITES,
    messages::CLONE_FOR_PURGED,
    // All nodes are killed soon after a purge, so the new primary's saved position may precede it.
    messages::CHECK_ALL_TABLES,
];

fn options() -> ClusterOptions {
    let config = format!(
        "[retention]\nlog_bytes = {LOG_BYTES}\nlog_age_s = 0\nbudget_bytes = {BUDGET_BYTES}\n"
    );
    ClusterOptions {
        config,
        ..ClusterOptions::default()
    }
}

/// Inserts `rows` rows of 64 KiB, one per transaction, with IDs starting at `from`. Stops at the
/// first error.
async fn insert_rows(sql: &mut SqlClient, from: u64, rows: u64) -> Result<(), SqlError> {
    for id in from..from + rows {
        // Random data keeps compression from shrinking the transaction much.
        let row = format!(
            "INSERT INTO app.bulk SELECT {id}, GROUP_CONCAT(HEX(RANDOM_BYTES(1024)) SEPARATOR '') \
             FROM (WITH RECURSIVE n AS (SELECT 1 i UNION ALL SELECT i + 1 FROM n WHERE i < 32) \
             SELECT i FROM n) many"
        );
        sql.run_within(&row, Duration::from_secs(20)).await?;
    }
    Ok(())
}

/// Reconnects if `result` shows that the connection was lost, which a brief lease expiry can cause.
async fn reconnect_if_lost(result: &Result<(), SqlError>, sql: &mut SqlClient, node: &NodeProcess) {
    if let Err(SqlError::Unknown(reason)) = result {
        println!("reconnecting after a lost connection: {reason}");
        *sql = SqlClient::connect(node.ports.read_write)
            .await
            .expect("failed to open a session");
    }
}

/// Returns the `log` object from a node's status of itself, or null if the node is unreachable.
async fn log_status(node: &NodeProcess) -> Value {
    let status = node.status().await;
    status.map_or(Value::Null, |status| status.node(node.id)["log"].clone())
}

/// Reads the node's feed with mysqlbinlog and an empty GTID set. Returns whether that succeeded,
/// and its stderr.
async fn read_feed_from_start(dir: &Path, node: &NodeProcess) -> (bool, String) {
    let secrets =
        Secrets::load(&dir.join("secrets.toml")).expect("failed to load the secrets file");
    let login = ("quorate_feed", secrets.feed.expose());
    let mut command = client_tool(
        &quorate_tests::mysql().await,
        "mysqlbinlog",
        login,
        node.ports.feed,
    );
    command
        .args([
            "--to-last-log",
            "--read-from-remote-source=BINLOG-DUMP-GTIDS",
        ])
        .arg("quorate.000000");
    let output = command.output().expect("failed to run mysqlbinlog");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    (output.status.success(), stderr)
}

async fn run_sql(node: &NodeProcess, statement: &str) {
    let mut sql = node.root().await;
    sql.run(statement).await.expect(statement);
}

/// Asserts that a transaction too large for the Raft log is refused before it reaches the binlog,
/// and that the session survives.
async fn assert_oversized_txn_refused(sql: &mut SqlClient) {
    // Write twice the server's limit. Use many rows, because mysqld checks the limit before each
    // event, not after it.
    let rows = BUDGET_BYTES / 4 / 65536;
    let large = format!(
        "INSERT INTO app.bulk SELECT i, REPEAT('x', 65536) FROM (WITH RECURSIVE n AS \
         (SELECT 1 i UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) SELECT i FROM n) many"
    );
    let result = sql.run(&large).await;
    let refused = matches!(result, Err(SqlError::Server { code: 1197, .. }));
    assert!(refused, "{result:?}");
    let rows = sql.value("SELECT COUNT(*) FROM app.bulk").await;
    assert_eq!(
        rows.expect("the session did not survive the refused transaction"),
        "0"
    );
}

/// Asserts that only the primary derives its transaction size limit from the log budget. A replica
/// must be able to apply the transactions of a primary with a larger budget.
async fn assert_txn_size_limits(cluster: &Cluster, primary: NodeId) {
    for (id, node) in &cluster.nodes {
        let mut sql = node.root().await;
        let limit = sql.value("SELECT @@GLOBAL.max_binlog_cache_size").await;
        let expected = if *id == primary {
            BUDGET_BYTES / 8
        } else {
            2 << 30
        };
        assert_eq!(
            limit.expect("failed to read `max_binlog_cache_size`"),
            expected.to_string(),
            "node {id}"
        );
    }
}

/// Blocks the replicas' appliers, and asserts that the log is kept and writes stop before the
/// budget is exhausted. Then unblocks them and asserts that writes resume. Returns the number of
/// rows in the completed batches.
async fn check_log_budget_blocks_writes(cluster: &Cluster, primary: NodeId) -> u64 {
    let replicas = cluster.others(primary);
    let mut locks = Vec::new();
    for replica in &replicas {
        let mut lock = cluster.node(*replica).root().await;
        let locked = lock.run("LOCK TABLES app.bulk READ").await;
        locked.expect("failed to lock the table that blocks the applier");
        locks.push(lock);
    }
    let mut sql = cluster.connect(primary).await;
    let mut rows = 0;
    let refused = loop {
        match insert_rows(&mut sql, rows, 10).await {
            Ok(()) => rows += 10,
            Err(error) => break error,
        }
        assert!(rows < 1000, "writes were not blocked near the log budget");
    };
    let stopped = matches!(refused, SqlError::Server { code: 1290, .. });
    assert!(stopped, "writes failed with an unexpected error: {refused}");
    let read = sql.value("SELECT COUNT(*) FROM app.bulk").await;
    let written: u64 = read
        .expect("reads failed while writes were blocked")
        .parse()
        .expect("expected a row count");
    println!("writes stopped after {written} rows");
    assert_status_reports_full_log(cluster, primary, &replicas, written).await;

    drop(locks);
    let started = Instant::now();
    let mut id = 10_000;
    let resumed = eventually(Duration::from_secs(60), async || {
        let result = insert_rows(&mut sql, id, 1).await;
        id += 1;
        reconnect_if_lost(&result, &mut sql, cluster.node(primary)).await;
        result.is_ok()
    });
    assert!(
        resumed.await,
        "writes did not resume after the replicas were unblocked"
    );
    println!("writes resumed after {:?}", started.elapsed());
    let current = cluster.wait_for_primary(Duration::from_secs(10)).await;
    assert_eq!(current, primary, "the primary changed unexpectedly");
    rows
}

/// Asserts that the status names the replicas that block the purge, and shows a full log that still
/// has the entries of all `written` rows.
async fn assert_status_reports_full_log(
    cluster: &Cluster,
    primary: NodeId,
    replicas: &[NodeId],
    written: u64,
) {
    let mut retention = Value::Null;
    let is_reported = eventually(Duration::from_secs(10), async || {
        let status = cluster.node(primary).status().await;
        retention = status.map_or(Value::Null, |status| status["retention"].clone());
        let held_by = retention["held_by"].as_array().cloned().unwrap_or_default();
        let ids: Vec<_> = held_by
            .iter()
            .filter_map(|holder| holder["id"].as_u64())
            .collect();
        ids == replicas.iter().map(|node| node.0).collect::<Vec<_>>()
    });
    assert!(
        is_reported.await,
        "the status does not name the replicas that block the log purge: {retention}"
    );
    println!("{retention}");
    let purged = retention["purged"]
        .as_u64()
        .expect("the status has no purged log index");
    let mut log = Value::Null;
    let full = eventually(Duration::from_secs(10), async || {
        log = log_status(cluster.node(primary)).await;
        // Only entries that the replicas executed before the lock may be purged. Each row has its
        // own entry, because it was accepted before the next one was written.
        let is_kept = Some(purged + written) <= log["last"].as_u64();
        is_kept && log["full"] == true
    });
    assert!(
        full.await,
        "the log is not full or was purged too far (up to index {purged}): {log}"
    );
    println!("{log}");
    let bytes = log["bytes"].as_u64().expect("the status has no log size");
    assert!(
        (BUDGET_BYTES / 5 * 4..BUDGET_BYTES).contains(&bytes),
        "{log}"
    );
}

/// Writes until the logs of all `nodes` are purged beyond index `past`.
async fn purge_past(cluster: &Cluster, nodes: &[NodeId], sql: &mut SqlClient, past: u64) {
    let mut id = 20_000;
    let purged = eventually(Duration::from_secs(120), async || {
        // The small budget may fill up faster than the log is purged, which blocks writes briefly.
        let result = insert_rows(sql, id, 20).await;
        reconnect_if_lost(&result, sql, cluster.node(nodes[0])).await;
        match result {
            Ok(())
            | Err(
                SqlError::Server {
                    code: 1213 | 1290, ..
                }
                | SqlError::Unknown(_),
            ) => id += 20,
            Err(error) => panic!("a write failed with an unexpected error: {error}"),
        }
        let mut firsts = Vec::new();
        for node in nodes {
            firsts.push(log_status(cluster.node(*node)).await["first"].as_u64());
        }
        firsts.iter().all(|first| *first > Some(past))
    });
    assert!(purged.await, "the log was not purged beyond index {past}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_stays_within_its_limits_and_outdated_replicas_are_cloned() {
    let mut cluster = Cluster::start("purged", BINARY, options()).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let mut sql = cluster.connect(primary).await;
    prepare_bulk_inserts(&cluster, primary, &mut sql).await;
    assert_oversized_txn_refused(&mut sql).await;
    assert_txn_size_limits(&cluster, primary).await;
    check_log_budget_blocks_writes(&cluster, primary).await;
    cluster.wait_until_healthy(Duration::from_secs(60)).await;

    let stopped_node = cluster.others(primary)[1];
    let last = log_status(cluster.node(stopped_node)).await["last"].as_u64();
    cluster.node(stopped_node).signal(Signal::TERM);
    cluster
        .node_mut(stopped_node)
        .wait_for_exit(Duration::from_secs(30))
        .await;
    let writer = RowWriter::start(vec![cluster.node(primary).ports.read_write], 2);
    let running_nodes = cluster.others(stopped_node);
    purge_past(
        &cluster,
        &running_nodes,
        &mut sql,
        last.expect("the status has no last log index"),
    )
    .await;
    for node in &running_nodes {
        assert_feed_refuses_purged_transactions(&cluster, cluster.node(*node)).await;
    }
    let timeout = Duration::from_secs(60);
    restart_and_wait_for_clone(&mut cluster, stopped_node, timeout).await;
    let outcomes = writer.finish().await;
    assert_servers_equal(&cluster.sockets(), timeout).await;

    for node in cluster.nodes.values_mut() {
        node.kill();
    }
    for node in cluster.nodes.values_mut() {
        node.start(false);
    }
    cluster.wait_until_healthy(2 * timeout).await;
    let mut sql = SqlClient::connect(cluster.read_write_ports()[0])
        .await
        .expect("failed to open a session");
    sql.run("SET SESSION group_concat_max_len = 1000000")
        .await
        .expect("failed to set the variable");
    insert_rows(&mut sql, 90_000, 3)
        .await
        .expect("failed to write after restarting all nodes");
    let primary = cluster.wait_for_primary(timeout).await;
    assert_txn_size_limits(&cluster, primary).await;
    assert_servers_equal(&cluster.sockets(), timeout).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    for node in cluster.nodes.values() {
        assert_feed_refuses_purged_transactions(&cluster, node).await;
        println!("node {}: {}", node.id, log_status(node).await);
    }
    assert_eq!(
        cluster.unexpected_log_lines(EXPECTED_WARNINGS),
        [] as [String; 0]
    );
    cluster.stop();
}

/// Creates the test's tables and raises `group_concat_max_len` for `insert_rows`.
async fn prepare_bulk_inserts(cluster: &Cluster, primary: NodeId, sql: &mut SqlClient) {
    sql.run("SET SESSION group_concat_max_len = 1000000")
        .await
        .expect("failed to set the variable");
    sql.run_all(&[
        RowWriter::CREATE_TABLE,
        "CREATE TABLE app.bulk (id INT PRIMARY KEY, body MEDIUMTEXT)",
    ])
    .await;
    run_sql(
        cluster.node(primary),
        "SET GLOBAL group_concat_max_len = 1000000",
    )
    .await;
}

/// Starts a stopped replica that needs purged log entries, and waits until it is cloned and the
/// cluster is healthy.
async fn restart_and_wait_for_clone(cluster: &mut Cluster, replica: NodeId, timeout: Duration) {
    cluster.node_mut(replica).start(false);
    let started = Instant::now();
    cluster
        .wait_for_role(replica, "cloning", messages::TRANSACTIONS_PURGED, timeout)
        .await;
    cluster.wait_until_healthy(2 * timeout).await;
    println!(
        "the replica was cloned and healthy after {:?}",
        started.elapsed()
    );
}

async fn assert_feed_refuses_purged_transactions(cluster: &Cluster, node: &NodeProcess) {
    let (served, output) = read_feed_from_start(&cluster.dir, node).await;
    let is_refused = !served && output.contains(messages::FEED_TRANSACTIONS_PURGED);
    assert!(is_refused, "{output}");
}
