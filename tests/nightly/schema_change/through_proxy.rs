//! The proxy runs `ALTER TABLE` on a large table as an online schema change. Clients get MySQL's result and errors, and
//! the true outcome if the primary fails.

mod exchange;
mod finishing;
mod late_refusal;
mod numbering;
mod optimize;
mod queue;
mod standalone;
mod statements;
mod timestamps;

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, EntryPoint, SqlClient, SqlError, assert_servers_equal,
    client_port_tls_config, eventually, messages,
};
use quorate_types::NodeId;
use serde_json::Value;
use tokio::task::JoinHandle;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Enough rows of 5 kB to exceed 8 MiB, from which the proxy uses an online schema change.
const ROWS: u32 = 2048;

async fn start_cluster(name: &str) -> (Cluster, tempfile::TempDir) {
    start_with_policy(name, 3, "online").await
}

/// Starts a cluster with `policy` as the value of `applications.alter_table`. It copies even if MySQL would be quick.
async fn start_with_policy(name: &str, nodes: u64, policy: &str) -> (Cluster, tempfile::TempDir) {
    start_version(BINARY, name, nodes, policy).await
}

async fn start_version(
    binary: &str,
    name: &str,
    nodes: u64,
    policy: &str,
) -> (Cluster, tempfile::TempDir) {
    start_with_settings(binary, name, nodes, &format!("alter_table = '{policy}'")).await
}

/// `settings` has lines for the `[applications]` section.
async fn start_with_settings(
    binary: &str,
    name: &str,
    nodes: u64,
    settings: &str,
) -> (Cluster, tempfile::TempDir) {
    let certs = tempfile::tempdir().expect("failed to create a temporary directory");
    let ports = client_port_tls_config(&certs.path().join("ports"), BINARY);
    let options = ClusterOptions {
        nodes,
        proxies: true,
        entry: EntryPoint::for_test(name),
        config: format!("{ports}{settings}\nplain_alter_max_ms = 0\n"),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start(name, binary, options).await;
    (cluster, certs)
}

/// Creates a table that is large enough for an online schema change, always with the same rows.
async fn create_large_table(sql: &mut SqlClient, table: &str) {
    let create = format!(
        "CREATE TABLE {table} (id INT PRIMARY KEY, n INT, name VARCHAR(20), at TIMESTAMP NULL, body TEXT)"
    );
    let fill = format!(
        "INSERT INTO {table} WITH RECURSIVE half (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM half WHERE i < 63) \
         SELECT a.i * 64 + b.i AS id, NULLIF(b.i, 7), CONCAT('name ', a.i), '2026-06-01 12:00:00', \
         REPEAT('x', 5000) FROM half a, half b HAVING id < {ROWS}"
    );
    sql.run_all(&[&create, &fill]).await;
}

async fn connect(cluster: &Cluster, node: NodeId) -> SqlClient {
    let port = cluster.node(node).ports.read_write;
    SqlClient::connect(port)
        .await
        .expect("failed to open a session")
}

/// Returns the latest online schema change from the primary's status, or null if there was none.
async fn last_change(cluster: &Cluster) -> Value {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let status = cluster
        .node(primary)
        .status()
        .await
        .expect("failed to get the status");
    status.node(primary)["table_change"].clone()
}

/// A statement that runs in the background. The task returns its session and its result.
type PendingStatement = JoinHandle<(SqlClient, Result<(), SqlError>)>;

fn spawn_statement(mut sql: SqlClient, statement: &'static str) -> PendingStatement {
    tokio::spawn(async move {
        let result = sql.run(statement).await;
        (sql, result)
    })
}

/// Starts `statement` in the background, and returns once its online schema change is running and
/// has been paused.
async fn start_and_pause(
    cluster: &Cluster,
    sql: SqlClient,
    statement: &'static str,
) -> PendingStatement {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut reader = cluster.node(primary).root().await;
    // This transaction's metadata lock keeps the change from finishing before it is paused.
    reader
        .run_all(&["BEGIN", "SELECT 1 FROM app.t LIMIT 1"])
        .await;
    let pending = spawn_statement(sql, statement);
    let is_paused = eventually(TIMEOUT, async || {
        assert!(!pending.is_finished(), "{statement}");
        cluster
            .run_command(primary, &["alter", "--pause"])
            .await
            .is_ok()
    });
    assert!(is_paused.await, "{statement}");
    pending
}

async fn resume(cluster: &Cluster) {
    let resumed = eventually(TIMEOUT, async || {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        cluster
            .run_command(primary, &["alter", "--resume"])
            .await
            .is_ok()
    });
    assert!(resumed.await);
}

async fn indexes(cluster: &Cluster) -> String {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let sql = "SELECT GROUP_CONCAT(INDEX_NAME ORDER BY INDEX_NAME) FROM information_schema.STATISTICS \
               WHERE TABLE_SCHEMA = 'app' AND TABLE_NAME = 't' AND INDEX_NAME <> 'PRIMARY'";
    let mut root = cluster.node(primary).root().await;
    root.value(sql)
        .await
        .expect("failed to list the table's indexes")
}

/// Restarts a killed node, waits until the cluster is healthy, and returns the primary.
async fn restart_node(cluster: &mut Cluster, node: NodeId) -> NodeId {
    cluster.node_mut(node).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    cluster.wait_for_primary(TIMEOUT).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_gets_the_true_outcome_across_failovers() {
    let (mut cluster, _certs) = start_cluster("alter-waits").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let other = cluster.others(primary)[0];
    let mut sql = connect(&cluster, other).await;
    create_large_table(&mut sql, "t").await;

    let mut sql = check_change_survives_failover(&mut cluster, primary, sql).await;
    let primary = restart_node(&mut cluster, primary).await;

    // `KILL QUERY` cancels the change. Another `ALTER TABLE` that was queued after it then runs.
    let id = sql
        .value("SELECT CONNECTION_ID()")
        .await
        .expect("failed to read the connection ID");
    let pending = start_and_pause(&cluster, sql, "ALTER TABLE t ADD INDEX never (name)").await;
    let queued = spawn_statement(
        connect(&cluster, primary).await,
        "ALTER TABLE t RENAME INDEX a TO b",
    );
    let mut killer = connect(&cluster, primary).await;
    let is_stopped = eventually(TIMEOUT, async || {
        killer
            .run(&format!("KILL QUERY {id}"))
            .await
            .expect("failed to run `KILL QUERY`");
        pending.is_finished()
    });
    assert!(is_stopped.await);
    let (sql, result) = pending.await.expect("the statement's task panicked");
    assert!(
        matches!(result, Err(SqlError::Server { code: 1317, .. })),
        "{result:?}"
    );
    queued
        .await
        .expect("the statement's task panicked")
        .1
        .expect("the queued `ALTER TABLE` failed");
    assert_eq!(indexes(&cluster).await, "b");

    // A migration tool's advisory lock is lost in a switchover, so its change must be cancelled
    // too.
    check_lost_lock_cancels_change(&cluster, primary, sql).await;

    // Kill the node that the client is connected to. The client repeats the statement, and the
    // change is applied only once.
    const UNNAMED: &str = "ALTER TABLE t ADD INDEX (name)";
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let pending = start_and_pause(&cluster, connect(&cluster, primary).await, UNNAMED).await;
    cluster.kill_node(primary).await;
    let next = restart_node(&mut cluster, primary).await;
    let repeated = repeat_if_disconnected(&cluster, next, pending, UNNAMED).await;
    let mut root = cluster.node(next).root().await;
    let find_waiting_session = "SELECT 1 FROM performance_schema.processlist WHERE USER = 'app' AND INFO LIKE '%changed a table%'";
    assert!(
        eventually(TIMEOUT, async || root
            .value(find_waiting_session)
            .await
            .is_ok())
        .await
    );
    resume(&cluster).await;
    repeated
        .await
        .expect("the statement's task panicked")
        .1
        .expect("the repeated `ALTER TABLE` failed");
    assert_eq!(indexes(&cluster).await, "b,name");
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
}

/// The client of a killed node sends its statement again to `node`, and that of a standalone proxy keeps waiting.
async fn repeat_if_disconnected(
    cluster: &Cluster,
    node: NodeId,
    pending: PendingStatement,
    statement: &'static str,
) -> PendingStatement {
    if cluster.entry_proxy.is_some() {
        return pending;
    }
    let result = pending.await.expect("the statement's task panicked").1;
    assert!(matches!(result, Err(SqlError::Unknown(_))), "{result:?}");
    spawn_statement(connect(cluster, node).await, statement)
}

/// Kills the primary during a change, asserts that the next primary completes the change, and
/// returns the surviving session.
async fn check_change_survives_failover(
    cluster: &mut Cluster,
    primary: NodeId,
    mut sql: SqlClient,
) -> SqlClient {
    sql.run_all(&["SET @kept = 7", "BEGIN", "DELETE FROM t WHERE id = 0"])
        .await;
    let pending = start_and_pause(cluster, sql, "ALTER TABLE t ADD INDEX a (n)").await;
    cluster.kill_node(primary).await;
    resume(cluster).await;
    let (mut sql, result) = pending.await.expect("the statement's task panicked");
    result.expect("the schema change failed after the failover");
    let kept = sql
        .rows("SELECT @kept, MIN(id) FROM t FORCE INDEX (a)")
        .await;
    assert_eq!(
        kept.expect("the session did not survive the failover"),
        [["7", "1"]]
    );
    sql
}

/// Asserts that a switchover cancels the change of a session that holds an advisory lock.
async fn check_lost_lock_cancels_change(cluster: &Cluster, primary: NodeId, mut sql: SqlClient) {
    sql.run_all(&["DO GET_LOCK('migration', 0)"]).await;
    let pending = start_and_pause(cluster, sql, "ALTER TABLE t ADD INDEX never (name)").await;
    let to = cluster.others(primary)[0].to_string();
    let args = ["switchover", "--to", &to];
    cluster
        .run_command(primary, &args)
        .await
        .expect("the switchover failed");
    let result = pending.await.expect("the statement's task panicked").1;
    let unchanged = format!("app.t{}", messages::TABLE_UNCHANGED);
    let reports_unchanged =
        matches!(&result, Err(SqlError::Unknown(reason)) if reason.contains(&unchanged));
    assert!(reports_unchanged, "{result:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_finishes_on_a_table_that_is_always_in_use() {
    const TRANSACTION_DURATION: Duration = Duration::from_millis(1200);
    let (cluster, _certs) = start_cluster("alter-never-free").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = connect(&cluster, primary).await;
    create_large_table(&mut sql, "t").await;
    let mut writers = tokio::task::JoinSet::new();
    for id in 0..3 {
        let mut writer = connect(&cluster, primary).await;
        writers.spawn(async move {
            let update = format!("UPDATE t SET n = n + 1 WHERE id = {id}");
            loop {
                writer.run_all(&["COMMIT", "BEGIN", &update]).await;
                tokio::time::sleep(TRANSACTION_DURATION).await;
            }
        });
        tokio::time::sleep(TRANSACTION_DURATION / 3).await;
    }
    let change = sql.run("ALTER TABLE t ADD INDEX a (n)");
    let result = tokio::time::timeout(TIMEOUT * 2, change).await;
    result
        .expect("the schema change timed out")
        .expect("the schema change failed");
    assert!(writers.try_join_next().is_none(), "a writer got an error");
    writers.shutdown().await;
    assert_eq!(last_change(&cluster).await["change"], "ADD INDEX a (n)");
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_alter_reports_the_failover_delay() {
    const ALTER_DURATION: Duration = Duration::from_secs(8);
    let cluster = Cluster::start("alter-plain", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = connect(&cluster, primary).await;
    sql.run_all(&["CREATE TABLE t (id INT PRIMARY KEY)"]).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    // Open transactions block the `ALTER TABLE` on each server, so that it is slow on any machine.
    let mut readers = Vec::new();
    for node in [primary].into_iter().chain(cluster.others(primary)) {
        let mut reader = cluster.node(node).root().await;
        reader.run_all(&["BEGIN", "SELECT 1 FROM app.t"]).await;
        readers.push(reader);
    }
    let pending = spawn_statement(sql, "ALTER TABLE t FORCE");
    tokio::time::sleep(ALTER_DURATION).await;
    let node = cluster.node(primary);
    let delay = async || node.metric("quorate_failover_delay_seconds").await;
    assert_eq!(delay().await, Some(0.0));
    drop(readers.remove(0));
    pending
        .await
        .expect("the statement's task panicked")
        .1
        .expect("the schema change failed");
    let is_reported = eventually(TIMEOUT, async || {
        delay().await > Some(ALTER_DURATION.as_secs_f64() / 2.0)
    });
    assert!(is_reported.await);
    let status = cluster
        .run_command(primary, &["status"])
        .await
        .expect("failed to get the status");
    assert!(status.contains(messages::FAILOVER_ESTIMATE), "{status}");
    // The predicted delay drops to zero as soon as one replica has applied the statement.
    drop(readers.remove(0));
    assert!(eventually(TIMEOUT, async || delay().await == Some(0.0)).await);
    drop(readers);
    cluster.stop();
}
