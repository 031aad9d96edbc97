//! Both replicas need 20 ms per group commit and cannot keep up. The primary delays commits just
//! enough to bound their lag, and stops delaying when the replicas are fast again.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, ClusterStatus, RowWriter, assert_rows_survived, assert_servers_equal,
    eventually,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const CLIENTS: u64 = 8;
/// The configured lag limit, in transactions.
const MAX_BEHIND: u64 = 100;
/// The configured maximum commit delay. It limits the clients to 40 commits per second, whereas a
/// slowed replica applies at least 50.
const DELAY_MAX_MS: u64 = 200;
/// The highest acceptable lag: the lag at which the delay reaches its maximum, plus the
/// transactions that the primary commits before it learns of that lag.
const MAX_ACCEPTED_LAG: u64 = 2 * MAX_BEHIND + 300;

#[tokio::test(flavor = "multi_thread")]
async fn primary_slows_down_for_slow_replicas() {
    let options = ClusterOptions {
        config: format!(
            "[flow_control]\nmax_behind_transactions = {MAX_BEHIND}\ndelay_max_ms = {DELAY_MAX_MS}\n"
        ),
        // `slow_down` works only on replicas that write the applied transactions to their binlog.
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("flow-control", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    RowWriter::create_table(cluster.node(primary).ports.read_write).await;
    let port = cluster.node(primary).ports.read_write;
    let writer = RowWriter::start(vec![port], CLIENTS);
    let fast = measure_commit_rate(&writer, Duration::from_secs(3)).await;

    slow_down(&cluster, primary, 20_000).await;
    wait_until_lag_settles(&cluster, primary).await;
    let (mut max_lag, mut max_delay) = (0, 0.0_f64);
    let since = Instant::now();
    let before = writer.snapshot().acknowledged.len();
    while since.elapsed() < Duration::from_secs(6) {
        max_lag = max_lag.max(min_replica_lag(&cluster, primary).await);
        max_delay = max_delay.max(commit_delay(&cluster, primary).await);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let slow =
        (writer.snapshot().acknowledged.len() - before) as f64 / since.elapsed().as_secs_f64();
    println!(
        "{fast:.0} commits per second before and {slow:.0} with slow replicas; maximum delay {:.0} \
         ms, maximum lag {max_lag} transactions",
        max_delay * 1000.0
    );
    assert!(
        max_lag <= MAX_ACCEPTED_LAG,
        "the replication lag reached {max_lag} transactions"
    );
    assert!(
        max_delay <= DELAY_MAX_MS as f64 / 1000.0,
        "the commit delay reached {max_delay} s"
    );
    assert!(slow > 0.0, "flow control stopped all commits");

    slow_down(&cluster, primary, 0).await;
    let delay_ended = eventually(TIMEOUT, async || {
        commit_delay(&cluster, primary).await == 0.0
    })
    .await;
    assert!(
        delay_ended,
        "commits are still delayed although the replicas are fast again"
    );
    println!(
        "{:.0} commits per second after the replicas recovered",
        measure_commit_rate(&writer, Duration::from_secs(3)).await
    );
    let outcomes = writer.finish().await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    assert_eq!(cluster.wait_for_primary(TIMEOUT).await, primary);
    let unexpected = cluster.unexpected_log_lines_strict(&[]);
    assert!(unexpected.is_empty(), "{unexpected:#?}");
    cluster.stop();
}

/// Waits until the primary delays commits and the replication lag stays within `MAX_ACCEPTED_LAG`.
async fn wait_until_lag_settles(cluster: &Cluster, primary: NodeId) {
    let is_delayed = eventually(TIMEOUT, async || commit_delay(cluster, primary).await > 0.0).await;
    assert!(is_delayed, "flow control did not delay commits");
    // The replicas must first work off the backlog that built up before the delay took full effect.
    let settled = eventually(TIMEOUT, async || {
        for _ in 0..20 {
            if min_replica_lag(cluster, primary).await > MAX_ACCEPTED_LAG {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        true
    });
    assert!(
        settled.await,
        "the replication lag did not settle: {} transactions",
        min_replica_lag(cluster, primary).await
    );
}

/// Measures the writer's commits per second over the given duration.
async fn measure_commit_rate(writer: &RowWriter, duration: Duration) -> f64 {
    let before = writer.snapshot().acknowledged.len();
    let since = Instant::now();
    tokio::time::sleep(duration).await;
    (writer.snapshot().acknowledged.len() - before) as f64 / since.elapsed().as_secs_f64()
}

/// Makes all replicas wait `micros` microseconds before each binlog group commit.
async fn slow_down(cluster: &Cluster, primary: NodeId, micros: u32) {
    for replica in cluster.others(primary) {
        let mut sql = cluster.node(replica).root().await;
        let set = format!("SET GLOBAL binlog_group_commit_sync_delay = {micros}");
        sql.run(&set).await.expect("failed to set the variable");
    }
}

/// Returns the primary's current commit delay, in seconds.
async fn commit_delay(cluster: &Cluster, primary: NodeId) -> f64 {
    let delay = cluster.node(primary).metric("quorate_ack_delay_seconds");
    delay.await.unwrap_or_default()
}

/// Returns the lag in transactions of the most advanced replica, as the primary reports it.
async fn min_replica_lag(cluster: &Cluster, primary: NodeId) -> u64 {
    let statuses = cluster.statuses().await;
    let replicas = statuses
        .get(&primary)
        .into_iter()
        .flat_map(ClusterStatus::nodes)
        .filter(|node| node["role"] == "replica")
        .filter_map(|node| node["lag_transactions"].as_u64());
    replicas.min().unwrap_or_default()
}
