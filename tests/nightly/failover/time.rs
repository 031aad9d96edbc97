//! Tests failover time under heavy transactions. Flow control limits it, and the status predicts
//! delays that flow control cannot prevent.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, SqlClient, SqlError, assert_servers_equal, eventually,
};
use quorate_types::NodeId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(120);
const FAILOVER_MAX: Duration = Duration::from_secs(2);
const KEYLESS: &str = "CREATE TABLE log (id INT, kind INT, text CHAR(100))";

async fn start(name: &str, options: ClusterOptions) -> (Cluster, NodeId, SqlClient) {
    let options = ClusterOptions {
        relays: false,
        ..options
    };
    let cluster = Cluster::start(name, BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.connect(primary).await;
    sql.run(RowWriter::CREATE_TABLE)
        .await
        .expect("create the table");
    (cluster, primary, sql)
}

/// Creates the table `log`, fills it with IDs starting at 0, and waits for the replicas to catch
/// up.
async fn create_log(cluster: &Cluster, sql: &mut SqlClient, definition: &str, rows: u32) {
    sql.run(definition).await.expect("create the table");
    for first in (0..rows).step_by(5000) {
        let row = |id| format!("({id}, {}, REPEAT('x', 100))", id % 2);
        let values: Vec<String> = (first..first + 5000).map(row).collect();
        let insert = format!("INSERT INTO log VALUES {}", values.join(","));
        sql.run_within(&insert, TIMEOUT).await.expect("insert");
    }
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
}

/// Kills the primary, and returns the time until the next commit.
async fn measure_failover(cluster: &mut Cluster, primary: NodeId) -> Duration {
    let survivor = cluster.node(cluster.others(primary)[0]).ports.read_write;
    cluster.kill_node(primary).await;
    let killed_at = Instant::now();
    let commit = async || {
        let Ok(mut sql) = SqlClient::connect(survivor).await else {
            return false;
        };
        let statement = "CREATE TABLE IF NOT EXISTS after_failover (id INT PRIMARY KEY)";
        sql.run_within(statement, TIMEOUT).await.is_ok()
    };
    assert!(eventually(TIMEOUT, commit).await, "writes did not resume");
    killed_at.elapsed()
}

async fn metric(cluster: &Cluster, node: NodeId, name: &str) -> f64 {
    cluster.node(node).metric(name).await.unwrap_or_default()
}

/// Makes each commit on a replica take at least `commit_ms` milliseconds, however fast the machine
/// is.
async fn slow_down(cluster: &Cluster, replica: NodeId, commit_ms: u32) {
    let mut root = cluster.node(replica).root().await;
    let set = format!(
        "SET GLOBAL binlog_group_commit_sync_delay = {}",
        commit_ms * 1000
    );
    root.run(&set).await.expect("set the delay");
}

/// Starts workers that each repeat a statement until their connection fails.
async fn start_batches(cluster: &Cluster, primary: NodeId, statements: Vec<String>) -> JoinSet<()> {
    let mut workers = JoinSet::new();
    for statement in statements {
        let mut sql = cluster.connect(primary).await;
        workers.spawn(async move { while sql.run_within(&statement, TIMEOUT).await.is_ok() {} });
    }
    workers
}

fn update_batch(worker: u32) -> String {
    let first = worker * 2000;
    format!("UPDATE log SET kind = kind + 1 WHERE id >= {first} AND id < {first} + 2000")
}

/// Starts a cluster whose replicas need at least 100 ms per commit group, and creates the table
/// `log` with a primary key.
async fn start_with_slow_replicas(name: &str) -> (Cluster, NodeId, SqlClient) {
    let (cluster, primary, mut sql) = start(name, ClusterOptions::with_production_timing()).await;
    let keyed = "CREATE TABLE log (id INT PRIMARY KEY, kind INT, text CHAR(100))";
    create_log(&cluster, &mut sql, keyed, 10_000).await;
    for replica in cluster.others(primary) {
        slow_down(&cluster, replica, 100).await;
    }
    (cluster, primary, sql)
}

#[tokio::test(flavor = "multi_thread")]
async fn keyless_delete_applies_about_as_fast_as_it_ran() {
    let (cluster, _, mut sql) = start("keyless-short", ClusterOptions::default()).await;
    create_log(&cluster, &mut sql, KEYLESS, 100_000).await;
    let started_at = Instant::now();
    let delete = sql.run_within("DELETE FROM log WHERE kind = 1", TIMEOUT);
    delete.await.expect("delete");
    let on_primary = started_at.elapsed();
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let everywhere = started_at.elapsed();
    println!("{on_primary:?} on the primary, {everywhere:?} everywhere");
    // With MySQL's default event size the ratio is about 100.
    assert!(everywhere < on_primary * 20);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn status_predicts_the_delay_of_a_compressed_keyless_delete() {
    let extra = [
        "--binlog_row_event_max_size=8192",
        "--binlog_transaction_compression=ON",
    ];
    let options = ClusterOptions {
        mysqld_extra: extra.map(str::to_owned).to_vec(),
        ..ClusterOptions::default()
    };
    let (mut cluster, primary, mut sql) = start("keyless-predicted", options).await;
    create_log(&cluster, &mut sql, KEYLESS, 60_000).await;
    let delete = sql.run_within("DELETE FROM log WHERE kind = 1", TIMEOUT);
    delete.await.expect("delete");
    sleep(Duration::from_secs(3)).await;

    let labelled = r#"quorate_table_failover_delay_seconds{table="app.log"}"#;
    assert!(metric(&cluster, primary, labelled).await > 2.0);
    let status = cluster.node(primary).http_get("/api/status").await;
    let status: serde_json::Value = serde_json::from_str(&status.expect("status")).expect("JSON");
    assert_eq!(status["failover_delay_table"], "app.log");
    assert!(status["summary"].to_string().contains("app.log"));
    let predicted = metric(&cluster, primary, "quorate_failover_delay_seconds").await;
    let actual = measure_failover(&mut cluster, primary).await.as_secs_f64();
    println!("predicted {predicted:.1} s, actual {actual:.1} s");
    assert!((actual / 2.0..actual * 2.0).contains(&predicted));
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_jobs_are_paced_while_light_writers_are_not() {
    let (mut cluster, primary, mut light) = start_with_slow_replicas("batch-jobs").await;
    let _workers = start_batches(&cluster, primary, (0..4).map(update_batch).collect()).await;
    sleep(Duration::from_secs(15)).await;
    for _ in 0..30 {
        let update = light.run("UPDATE log SET kind = kind + 1 WHERE id = 9999");
        update.await.expect("update");
        assert_eq!(
            metric(&cluster, primary, "quorate_ack_delay_seconds").await,
            0.0
        );
        sleep(Duration::from_millis(300)).await;
    }
    let paused = metric(&cluster, primary, "quorate_throttle_wait_seconds_total").await;
    let failover = measure_failover(&mut cluster, primary).await;
    println!("workers were paused for {paused:.1} s, failover took {failover:?}");
    assert!(failover <= FAILOVER_MAX);
    assert!(paused > 0.0);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_acks_bound_the_backlog_of_a_stored_procedure() {
    let (cluster, primary, mut sql) = start_with_slow_replicas("batch-procedure").await;
    let procedure = format!(
        "CREATE PROCEDURE batches() LOOP {}; END LOOP",
        update_batch(0)
    );
    sql.run(&procedure).await.expect("create the procedure");
    let _worker = start_batches(&cluster, primary, vec!["CALL batches()".to_owned()]).await;
    sleep(Duration::from_secs(15)).await;
    let mut ack_delay = 0.0_f64;
    for _ in 0..20 {
        ack_delay = ack_delay.max(metric(&cluster, primary, "quorate_ack_delay_seconds").await);
        sleep(Duration::from_millis(200)).await;
    }
    let mut lag = f64::MAX;
    for replica in cluster.others(primary) {
        lag = lag.min(metric(&cluster, replica, "quorate_lag_seconds").await);
    }
    println!("ACKs were delayed by up to {ack_delay:.3} s, the lag is {lag:.1} s");
    assert!(lag < FAILOVER_MAX.as_secs_f64());
    assert!(ack_delay > 0.0);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_above_the_configured_limit_is_refused() {
    const ER_TRANS_CACHE_FULL: u16 = 1197;
    let options = ClusterOptions {
        config: "[retention]\nmax_transaction_bytes = 2097152\n".to_owned(),
        ..ClusterOptions::default()
    };
    let (cluster, _, mut sql) = start("transaction-limit", options).await;
    let create = "CREATE TABLE blobs (id INT AUTO_INCREMENT PRIMARY KEY, body LONGBLOB)";
    sql.run(create).await.expect("create the table");
    let insert = |rows| {
        let values = vec!["(REPEAT('x', 100000))"; rows].join(",");
        format!("INSERT INTO blobs (body) VALUES {values}")
    };
    sql.run(&insert(19)).await.expect("insert below the limit");
    let refused = sql
        .run(&insert(30))
        .await
        .expect_err("insert above the limit");
    assert!(
        matches!(
            refused,
            SqlError::Server {
                code: ER_TRANS_CACHE_FULL,
                ..
            }
        ),
        "{refused}"
    );
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
}
