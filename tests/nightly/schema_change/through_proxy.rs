//! The proxy runs `ALTER TABLE` on a large table as an online schema change. Clients get MySQL's result and errors, and
//! the true outcome if the primary fails.

mod statements;

use std::time::Duration;

use quorate_tests::{
    Cluster, Options, Sql, SqlError, assert_servers_equal, eventually, messages, port_certificate,
};
use quorate_types::NodeId;
use serde_json::Value;
use tokio::task::JoinHandle;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(60);
/// Enough rows of 5 kB to exceed 8 MiB, from which the proxy uses an online schema change.
const ROWS: u32 = 2048;

async fn start(story: &str) -> (Cluster, tempfile::TempDir) {
    let certs = tempfile::tempdir().expect("failed to create a temporary directory");
    let ports = port_certificate(&certs.path().join("ports"), PROGRAM);
    let options = Options {
        config: ports + "alter_table = \"steps\"\n",
        ..Options::default()
    };
    let cluster = Cluster::start(story, PROGRAM, options).await;
    (cluster, certs)
}

/// Creates a table that is large enough for an online schema change, always with the same rows.
async fn make_large(sql: &mut Sql, table: &str) {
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

async fn port(cluster: &Cluster, node: NodeId) -> Sql {
    let port = cluster.node(node).ports.read_write;
    Sql::port(port).await.expect("failed to open a session")
}

/// Returns the latest online schema change from the primary's status, or null if there was none.
async fn last_change(cluster: &Cluster) -> Value {
    let primary = cluster.wait_for_primary(SOON).await;
    let status = cluster.node(primary).status().await.expect("failed to get the status");
    status.node(primary)["table_change"].clone()
}

/// A statement that runs in the background. The task returns its session and its result.
type Waiting = JoinHandle<(Sql, Result<(), SqlError>)>;

fn say(mut sql: Sql, statement: &'static str) -> Waiting {
    tokio::spawn(async move {
        let answer = sql.run(statement).await;
        (sql, answer)
    })
}

/// Starts `statement` in the background, and returns once its online schema change is running and
/// has been paused.
async fn begin(cluster: &Cluster, sql: Sql, statement: &'static str) -> Waiting {
    let primary = cluster.wait_for_primary(SOON).await;
    let mut reader = cluster.node(primary).root().await;
    // This transaction's metadata lock keeps the change from finishing before it is paused.
    reader
        .run_all(&["BEGIN", "SELECT 1 FROM app.t LIMIT 1"])
        .await;
    let waiting = say(sql, statement);
    let is_paused = eventually(SOON, async || {
        assert!(!waiting.is_finished(), "{statement}");
        cluster.ask(primary, &["alter", "--pause"]).await.is_ok()
    });
    assert!(is_paused.await, "{statement}");
    waiting
}

async fn resume(cluster: &Cluster) {
    let goes_on = eventually(SOON, async || {
        let primary = cluster.wait_for_primary(SOON).await;
        cluster.ask(primary, &["alter", "--resume"]).await.is_ok()
    });
    assert!(goes_on.await);
}

async fn indexes(cluster: &Cluster) -> String {
    let primary = cluster.wait_for_primary(SOON).await;
    let sql = "SELECT GROUP_CONCAT(INDEX_NAME ORDER BY INDEX_NAME) FROM information_schema.STATISTICS \
               WHERE TABLE_SCHEMA = 'app' AND TABLE_NAME = 't' AND INDEX_NAME <> 'PRIMARY'";
    let mut root = cluster.node(primary).root().await;
    root.value(sql).await.expect("failed to list the table's indexes")
}

/// Restarts a killed node, waits until the cluster is healthy, and returns the primary.
async fn bring_back(cluster: &mut Cluster, node: NodeId) -> NodeId {
    cluster.node_mut(node).start(false);
    cluster.wait_until_whole(SOON).await;
    cluster.wait_for_primary(SOON).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_gets_the_true_outcome_across_failovers() {
    let (mut cluster, _certs) = start("alter-waits").await;
    let primary = cluster.wait_for_primary(SOON).await;
    let other = cluster.others(primary)[0];
    let mut sql = port(&cluster, other).await;
    make_large(&mut sql, "t").await;

    // Kill the primary. The next primary continues the change, and the session survives.
    sql.run_all(&["SET @kept = 7", "BEGIN", "DELETE FROM t WHERE id = 0"])
        .await;
    let waiting = begin(&cluster, sql, "ALTER TABLE t ADD INDEX a (n)").await;
    cluster.kill_node(primary).await;
    resume(&cluster).await;
    let (mut sql, answer) = waiting.await.expect("the statement's task panicked");
    answer.expect("the schema change failed after the failover");
    let kept = sql
        .rows("SELECT @kept, MIN(id) FROM t FORCE INDEX (a)")
        .await;
    assert_eq!(kept.expect("the session did not survive the failover"), [["7", "1"]]);
    let primary = bring_back(&mut cluster, primary).await;

    // `KILL QUERY` cancels the change. Another `ALTER TABLE` that was queued after it then runs.
    let id = sql.value("SELECT CONNECTION_ID()").await.expect("failed to read the connection ID");
    let waiting = begin(&cluster, sql, "ALTER TABLE t ADD INDEX never (name)").await;
    let behind = say(
        port(&cluster, primary).await,
        "ALTER TABLE t RENAME INDEX a TO b",
    );
    let mut killer = port(&cluster, primary).await;
    let is_stopped = eventually(SOON, async || {
        killer
            .run(&format!("KILL QUERY {id}"))
            .await
            .expect("failed to run `KILL QUERY`");
        waiting.is_finished()
    });
    assert!(is_stopped.await);
    let (mut sql, answer) = waiting.await.expect("the statement's task panicked");
    assert!(
        matches!(answer, Err(SqlError::Server { code: 1317, .. })),
        "{answer:?}"
    );
    behind.await.expect("the statement's task panicked").1.expect("the queued `ALTER TABLE` failed");
    assert_eq!(indexes(&cluster).await, "b");

    // A migration tool's advisory lock is lost in a switchover, so its change must be cancelled
    // too.
    sql.run_all(&["DO GET_LOCK('migration', 0)"]).await;
    let waiting = begin(&cluster, sql, "ALTER TABLE t ADD INDEX never (name)").await;
    let to = cluster.others(primary)[0].to_string();
    let order = ["switchover", "--to", &to];
    cluster.ask(primary, &order).await.expect("the switchover failed");
    let answer = waiting.await.expect("the statement's task panicked").1;
    let unchanged = format!("app.t{}", messages::TABLE_UNCHANGED);
    let is_clear = matches!(&answer, Err(SqlError::Unknown(why)) if why.contains(&unchanged));
    assert!(is_clear, "{answer:?}");

    // Kill the node that the client is connected to. The client repeats the statement, and the
    // change is applied only once.
    const UNNAMED: &str = "ALTER TABLE t ADD INDEX (name)";
    let primary = cluster.wait_for_primary(SOON).await;
    let waiting = begin(&cluster, port(&cluster, primary).await, UNNAMED).await;
    cluster.kill_node(primary).await;
    let answer = waiting.await.expect("the statement's task panicked").1;
    assert!(matches!(answer, Err(SqlError::Unknown(_))), "{answer:?}");
    let next = bring_back(&mut cluster, primary).await;
    let again = say(port(&cluster, next).await, UNNAMED);
    let mut root = cluster.node(next).root().await;
    let sleeps = "SELECT 1 FROM performance_schema.processlist WHERE USER = 'app' AND INFO LIKE '%changed a table%'";
    assert!(eventually(SOON, async || root.value(sleeps).await.is_ok()).await);
    resume(&cluster).await;
    again.await.expect("the statement's task panicked").1.expect("the repeated `ALTER TABLE` failed");
    assert_eq!(indexes(&cluster).await, "b,name");
    assert_servers_equal(&cluster.sockets(), SOON).await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_finishes_on_a_table_that_is_always_in_use() {
    const TRANSACTION: Duration = Duration::from_millis(1200);
    let (cluster, _certs) = start("alter-never-free").await;
    let primary = cluster.wait_for_primary(SOON).await;
    let mut sql = port(&cluster, primary).await;
    make_large(&mut sql, "t").await;
    let mut writers = tokio::task::JoinSet::new();
    for id in 0..3 {
        let mut writer = port(&cluster, primary).await;
        writers.spawn(async move {
            let update = format!("UPDATE t SET n = n + 1 WHERE id = {id}");
            loop {
                writer.run_all(&["COMMIT", "BEGIN", &update]).await;
                tokio::time::sleep(TRANSACTION).await;
            }
        });
        tokio::time::sleep(TRANSACTION / 3).await;
    }
    let change = sql.run("ALTER TABLE t ADD INDEX a (n)");
    let answer = tokio::time::timeout(SOON * 2, change).await;
    answer.expect("the schema change timed out").expect("the schema change failed");
    assert!(writers.try_join_next().is_none(), "a writer got an error");
    writers.shutdown().await;
    assert_eq!(last_change(&cluster).await["change"], "ADD INDEX a (n)");
    assert_servers_equal(&cluster.sockets(), SOON).await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_alter_reports_the_failover_delay() {
    const TAKES: Duration = Duration::from_secs(8);
    let cluster = Cluster::start("alter-plain", PROGRAM, Options::default()).await;
    let primary = cluster.wait_for_primary(SOON).await;
    let mut sql = port(&cluster, primary).await;
    sql.run_all(&["CREATE TABLE t (id INT PRIMARY KEY)"]).await;
    assert_servers_equal(&cluster.sockets(), SOON).await;
    // Open transactions block the `ALTER TABLE` on each server, so that it is slow on any machine.
    let mut readers = Vec::new();
    for node in [primary].into_iter().chain(cluster.others(primary)) {
        let mut reader = cluster.node(node).root().await;
        reader.run_all(&["BEGIN", "SELECT 1 FROM app.t"]).await;
        readers.push(reader);
    }
    let waiting = say(sql, "ALTER TABLE t FORCE");
    tokio::time::sleep(TAKES).await;
    let node = cluster.node(primary);
    let delay = async || node.metric("quorate_failover_delay_seconds").await;
    assert_eq!(delay().await, Some(0.0));
    drop(readers.remove(0));
    waiting.await.expect("the statement's task panicked").1.expect("the schema change failed");
    let is_told = eventually(SOON, async || {
        delay().await > Some(TAKES.as_secs_f64() / 2.0)
    });
    assert!(is_told.await);
    let status = cluster.ask(primary, &["status"]).await.expect("failed to get the status");
    assert!(status.contains(messages::FAILOVER_ESTIMATE), "{status}");
    // The predicted delay drops to zero as soon as one replica has applied the statement.
    drop(readers.remove(0));
    assert!(eventually(SOON, async || delay().await == Some(0.0)).await);
    drop(readers);
    cluster.stop();
}
