//! Tests of a member that lags so far that it needs a Raft snapshot. A snapshot is as large as the
//! index of accepted transactions.

use std::time::Duration;

use quorate_types::{LogIndex, NodeId};
use tokio::time::{Instant, timeout};

use crate::harness::{TestCluster, wait_until};
use crate::purge::{TransactionWriter, snapshot_and_purge};

/// The time limit for transferring a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a cluster, crashes one member, and commits `entries` log entries of `transactions`
/// transactions each. Then purges the log entries that the member needs to catch up, but keeps the
/// index of accepted transactions. Returns the cluster, the writer and the crashed member.
async fn start_with_lagging_member(
    entries: u64,
    transactions: u64,
) -> (TestCluster, TransactionWriter, NodeId) {
    let mut cluster = TestCluster::start(3).await;
    let lagging = cluster.others(cluster.leader().await)[0];
    let mut writer = TransactionWriter::begin(&cluster, 1).await;
    writer.write().await;
    cluster.settled_states().await;
    cluster.crash(lagging).await;
    let first_missing = writer.write_many(transactions, 1).await;
    for _ in 1..entries {
        writer.write_many(transactions, 1).await;
    }
    writer.purge(first_missing).await;
    for id in cluster.ids() {
        snapshot_and_purge(&cluster.node(id)).await;
    }
    (cluster, writer, lagging)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_continue_while_snapshot_reads_index() {
    let (mut cluster, mut writer, lagging) = start_with_lagging_member(20, 10).await;
    let index_stall = cluster.stall_index(cluster.leader().await);
    index_stall.set(true);
    let reads_before = index_stall.call_count();
    cluster.restart(lagging).await;
    let read_started = || index_stall.call_count() != reads_before;
    wait_until(
        read_started,
        Duration::from_secs(20),
        "the index was not read",
    )
    .await;
    let mut last = LogIndex::ZERO;
    for _ in 0..20 {
        let written = timeout(Duration::from_secs(5), writer.write()).await;
        last = written.expect("commits continue while the index read is stalled");
    }
    index_stall.set(false);
    cluster
        .wait_for_applied(lagging, last, SNAPSHOT_TIMEOUT)
        .await;
    cluster.converged_state().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn startup_reads_index_once() {
    let (mut cluster, _, _) = start_with_lagging_member(20, 10).await;
    let node = cluster.leader().await;
    cluster.crash(node).await;
    let index_stall = cluster.stall_index(node);
    let reads_before = index_stall.call_count();
    cluster.restart(node).await;
    // One read returns the only page of the index, and a second one finds its end.
    assert!((1..=2).contains(&(index_stall.call_count() - reads_before)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_transfers_over_slow_link() {
    const BYTES_PER_SECOND: u32 = 500_000;
    let (mut cluster, mut writer, lagging) = start_with_lagging_member(100, 2_000).await;
    cluster.throttle_node(lagging, BYTES_PER_SECOND);
    let start = Instant::now();
    cluster.restart(lagging).await;
    let last = writer.write().await;
    cluster
        .wait_for_applied(lagging, last, SNAPSHOT_TIMEOUT)
        .await;
    // A faster transfer would mean that the bandwidth limit had no effect.
    assert!(start.elapsed() > Duration::from_secs(2));
    cluster.stop().await;
}
