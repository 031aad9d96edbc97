//! Tests of a member that lags so far that it needs a Raft snapshot. A snapshot is as large as the
//! index of accepted transactions.

use std::time::Duration;

use quorate_types::{LogIndex, NodeId};
use tokio::time::{Instant, timeout};

use crate::harness::{Cluster, wait_until};
use crate::purge::{Writer, free};

/// The time limit for transferring a snapshot.
const ARRIVES: Duration = Duration::from_secs(60);

/// Starts a cluster, crashes one member, and commits `entries` log entries of `transactions`
/// transactions each. Then purges the log entries that the member needs to catch up, but keeps the
/// index of accepted transactions. Returns the cluster, the writer and the crashed member.
async fn leave_behind(entries: u64, transactions: u64) -> (Cluster, Writer, NodeId) {
    let mut cluster = Cluster::start(3).await;
    let away = cluster.others(cluster.leader().await)[0];
    let mut writer = Writer::begin(&cluster, 1).await;
    writer.write().await;
    cluster.settled_states().await;
    cluster.crash(away).await;
    let first_missing = writer.write_many(transactions, 1).await;
    for _ in 1..entries {
        writer.write_many(transactions, 1).await;
    }
    writer.purge(first_missing).await;
    for id in cluster.ids() {
        free(&cluster.node(id)).await;
    }
    (cluster, writer, away)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_go_on_while_the_index_is_read_for_a_snapshot() {
    let (mut cluster, mut writer, away) = leave_behind(20, 10).await;
    let index = cluster.stall_index(cluster.leader().await);
    index.set(true);
    let before = index.came();
    cluster.restart(away).await;
    let is_read = || index.came() != before;
    wait_until(is_read, Duration::from_secs(20), "the index was not read").await;
    let mut last = LogIndex::ZERO;
    for _ in 0..20 {
        let written = timeout(Duration::from_secs(5), writer.write()).await;
        last = written.expect("commits continue while the index read is stalled");
    }
    index.set(false);
    cluster.wait_for_applied(away, last, ARRIVES).await;
    cluster.common_state().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_reads_the_index_once() {
    let (mut cluster, _, _) = leave_behind(20, 10).await;
    let node = cluster.leader().await;
    cluster.crash(node).await;
    let index = cluster.stall_index(node);
    let before = index.came();
    cluster.restart(node).await;
    // One read returns the only page of the index, and a second one finds its end.
    assert!((1..=2).contains(&(index.came() - before)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_arrives_on_a_narrow_line() {
    const BYTES_PER_SECOND: u32 = 500_000;
    let (mut cluster, mut writer, away) = leave_behind(100, 2_000).await;
    cluster.narrow_line_to(away, BYTES_PER_SECOND);
    let start = Instant::now();
    cluster.restart(away).await;
    let last = writer.write().await;
    cluster.wait_for_applied(away, last, ARRIVES).await;
    // A faster transfer would mean that the bandwidth limit had no effect.
    assert!(start.elapsed() > Duration::from_secs(2));
    cluster.stop().await;
}
