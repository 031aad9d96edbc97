//! Tests that heartbeats stay on time while a follower catches up on a large backlog.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_consensus::LeaderLease;
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::harness::{TestCluster, commit, transactions};

const CATCH_UP_BYTES: usize = 256 << 20;
const ENTRY_BYTES: usize = 480 << 10;
const GAP_MAX: Duration = Duration::from_millis(75);
const ROUNDS: u64 = 5;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, Default)]
struct HeartbeatStats {
    /// The longest interval between two acknowledged heartbeats.
    max_gap: Duration,
    /// The longest time that the measuring thread was delayed by the OS scheduler.
    max_scheduling_delay: Duration,
}

impl HeartbeatStats {
    /// Returns whether the heartbeats were on time. The limit allows for twice the measured
    /// scheduling delay, which also affects a request and its response.
    fn is_on_time(self) -> bool {
        self.max_gap < GAP_MAX + 2 * self.max_scheduling_delay
    }
}

/// Measures the heartbeats that `peer` acknowledges after this call, until `stop` is set.
fn measure_heartbeats(lease: &LeaderLease, peer: NodeId, stop: &AtomicBool) -> HeartbeatStats {
    let before = lease.acked_heartbeats().get(&peer).copied();
    let mut last = None;
    let mut stats = HeartbeatStats::default();
    while !stop.load(Ordering::Relaxed) {
        let newest = lease.acked_heartbeats().get(&peer).copied();
        let newest = newest.filter(|_| newest != before);
        if let (Some(last), Some(newest)) = (last, newest) {
            stats.max_gap = stats.max_gap.max(newest.saturating_sub(last));
        }
        last = newest.or(last);
        let sleep_start = Instant::now();
        std::thread::sleep(POLL_INTERVAL);
        stats.max_scheduling_delay = stats
            .max_scheduling_delay
            .max(sleep_start.elapsed().saturating_sub(POLL_INTERVAL));
    }
    stats
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn heartbeats_stay_on_time_during_catch_up() {
    let mut cluster = TestCluster::start_exclusive(3).await;
    let leader = cluster.leader().await;
    let (id, epoch) = cluster.begin_epoch(leader).await;
    let follower = NodeId(if leader.0 == 3 { 2 } else { 3 });
    let entries = (CATCH_UP_BYTES / ENTRY_BYTES) as u64;
    let mut rounds = Vec::new();
    // Heartbeats that queue behind entries would be late in every round, whereas a stall of the
    // machine affects only one round.
    for round in 0..ROUNDS {
        cluster.crash(follower).await;
        for number in round * entries + 1..=(round + 1) * entries {
            let command = transactions(epoch, number, 1, ENTRY_BYTES);
            commit(&cluster.node(leader), id, command).await;
        }
        let stats = measure_during_catch_up(&mut cluster, leader, follower).await;
        let view = cluster.node(leader).view().borrow().clone();
        assert_eq!(view.leader, Some(id), "the leader must not change");
        let on_time = stats.iter().all(|(_, stats)| stats.is_on_time());
        println!("round {round}: {stats:?}");
        rounds.push(stats);
        if on_time {
            cluster.stop().await;
            return;
        }
    }
    panic!("heartbeats were late in every round: {rounds:?}");
}

/// Restarts `follower`, and measures the heartbeats to both followers until it has caught up with
/// the leader.
async fn measure_during_catch_up(
    cluster: &mut TestCluster,
    leader: NodeId,
    follower: NodeId,
) -> Vec<(NodeId, HeartbeatStats)> {
    let stop = Arc::new(AtomicBool::new(false));
    let watchers: Vec<_> = [NodeId(1), NodeId(2), NodeId(3)]
        .into_iter()
        .filter(|node| *node != leader)
        .map(|node| {
            let (lease, stop) = (cluster.node(leader).lease(), stop.clone());
            let measure = move || (node, measure_heartbeats(&lease, node, &stop));
            std::thread::Builder::new()
                .spawn(measure)
                .expect("spawn a thread")
        })
        .collect();
    let start = Instant::now();
    cluster.restart(follower).await;
    let goal = *cluster.node(leader).applied().borrow();
    let within = Duration::from_secs(60);
    cluster.wait_for_applied(follower, goal, within).await;
    println!("caught up on 256 MiB in {:?}", start.elapsed());
    stop.store(true, Ordering::Relaxed);
    let stats = watchers.into_iter().map(|watcher| watcher.join());
    stats
        .map(|result| result.expect("the thread does not panic"))
        .collect()
}
