//! Tests of how a new leader finds the end of a follower's log if the entries are large.

use std::time::Duration;

use quorate_types::NodeId;

use crate::harness::{TestCluster, commit, transactions};

const ENTRY_BYTES: usize = 480 << 10;
const ENTRIES: u64 = 40;

/// A bandwidth at which even one entry takes longer than the replication timeout.
const SLOW_BYTES_PER_SECOND: u32 = 100_000;

/// Waits until `successor` is the leader, and both remaining nodes have applied the same log.
async fn assert_takes_over(cluster: &TestCluster, successor: NodeId) {
    cluster.wait_for_leader(successor).await;
    let converged = Box::pin(cluster.converged_state());
    tokio::time::timeout(Duration::from_secs(30), converged)
        .await
        .expect("the new leader commits an entry in time");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_leader_does_not_resend_entries_over_slow_link() {
    let (mut cluster, leader, id, epoch) = TestCluster::with_primary(3).await;
    let [successor, follower] = cluster.two_others(leader);
    for number in 1..=ENTRIES {
        let command = transactions(epoch, number, 1, ENTRY_BYTES);
        commit(&cluster.node(leader), id, command).await;
    }
    cluster.converged_state().await;
    cluster.crash(follower).await;
    cluster.crash(leader).await;
    cluster.throttle_node(follower, SLOW_BYTES_PER_SECOND);
    cluster.restart(follower).await;
    cluster.node(follower).set_campaign_allowed(false);
    assert_takes_over(&cluster, successor).await;
    cluster.stop().await;
}

/// The search first overshoots the end of the follower's log, and then reaches requests of which
/// the follower has all entries, some or none.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_leader_sends_large_entries_that_follower_lacks() {
    let (mut cluster, leader, id, epoch) = TestCluster::with_primary(3).await;
    let [successor, follower] = cluster.two_others(leader);
    for number in 1..=ENTRIES {
        if number == ENTRIES / 4 {
            cluster.converged_state().await;
            cluster.crash(follower).await;
        }
        let command = transactions(epoch, number, 1, ENTRY_BYTES);
        commit(&cluster.node(leader), id, command).await;
    }
    cluster.crash(leader).await;
    cluster.restart(follower).await;
    assert_takes_over(&cluster, successor).await;
    cluster.stop().await;
}
