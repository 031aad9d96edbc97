//! Scenarios with network partitions, delayed messages, high latency and clock drift.

use quorate_types::{Epoch, NodeId};

use super::{ms, seconds, wait_for_new_primary, wait_for_primary};
use crate::cluster::{Cluster, Violation};

/// Time limit for a failover after a partition: the lease must expire before the election and the
/// promotion.
const FAILOVER_TIMEOUT: std::time::Duration = seconds(3);

pub(super) fn isolated_primary(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = wait_for_primary(cluster)?;
    cluster.isolate(old);
    wait_for_new_primary(cluster, old, FAILOVER_TIMEOUT)?;
    cluster.run_for(seconds(3))?;
    cluster.join_all();
    cluster.run_for(seconds(3))
}

pub(super) fn primary_cannot_receive(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = wait_for_primary(cluster)?;
    for other in cluster.others(old) {
        cluster.cut_one_way(other, old);
    }
    wait_for_new_primary(cluster, old, FAILOVER_TIMEOUT)?;
    cluster.run_for(seconds(2))
}

pub(super) fn primary_cannot_send(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = wait_for_primary(cluster)?;
    for other in cluster.others(old) {
        cluster.cut_one_way(old, other);
    }
    wait_for_new_primary(cluster, old, FAILOVER_TIMEOUT)?;
    cluster.run_for(seconds(2))
}

pub(super) fn partial_partition(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = wait_for_primary(cluster)?;
    let other = cluster.others(old)[0];
    cluster.partition(old, other);
    cluster.run_for(seconds(5))?;
    let changes = cluster.oracle().pauses().len();
    cluster.run_for(seconds(5))?;
    match cluster.oracle().pauses().len() - changes {
        0 => Ok(()),
        changes => Err(Violation(format!(
            "the primary changed {changes} times between 5 s and 10 s after the partition"
        ))),
    }
}

/// Checks that the primary stays the same for a minute, and keeps committing, despite high latency.
pub(super) fn high_latency(cluster: &mut Cluster) -> Result<(), Violation> {
    let first = wait_for_primary(cluster)?;
    let (started_at, committed) = (cluster.elapsed(), cluster.counts().committed);
    let deadline = started_at + seconds(60);
    while cluster.elapsed() < deadline {
        cluster.run_for(ms(1))?;
        if cluster.primary() != Some(first) {
            let after = cluster.elapsed() - started_at;
            return Err(Violation(format!(
                "node {first} stopped serving after {after:?}, although no fault was injected"
            )));
        }
    }
    // Each client should complete a commit every few round trips.
    match cluster.counts().committed - committed {
        0..=200 => Err(Violation(
            "at most 200 transactions were committed in a minute".to_owned(),
        )),
        _ => Ok(()),
    }
}

pub(super) fn half_of_four(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = wait_for_primary(cluster)?;
    let others = cluster.others(old);
    for far_side in &others[1..] {
        cluster.partition(old, *far_side);
        cluster.partition(others[0], *far_side);
    }
    // Let in-flight messages arrive and the lease expire.
    cluster.run_for(seconds(1))?;
    let committed = cluster.counts().committed;
    cluster.run_for(seconds(5))?;
    let new_commits = cluster.counts().committed - committed;
    if new_commits > 0 {
        return Err(Violation(format!(
            "{new_commits} transactions were committed without a majority"
        )));
    }
    cluster.join_all();
    cluster.run_for(seconds(3))?;
    wait_for_primary(cluster).map(drop)
}

pub(super) fn clock_drift(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..6 {
        let old = wait_for_primary(cluster)?;
        cluster.isolate(old);
        wait_for_new_primary(cluster, old, FAILOVER_TIMEOUT)?;
        cluster.run_for(ms(300))?;
        cluster.join_all();
        // Quicker rounds would start the election backoff, which hides a lease that lasts too long.
        cluster.run_for(seconds(10))?;
    }
    Ok(())
}

pub(super) fn delayed_messages(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = wait_for_primary(cluster)?;
    for other in cluster.others(old) {
        cluster.withhold_messages(old, other);
    }
    wait_for_new_primary(cluster, old, FAILOVER_TIMEOUT)?;
    cluster.run_for(seconds(1))?;
    // Deliver all withheld messages of the former leader.
    cluster.join_all();
    cluster.run_for(seconds(2))
}

pub(super) fn flapping_link(cluster: &mut Cluster) -> Result<(), Violation> {
    for round in 0..10 {
        let node = wait_for_primary(cluster)?;
        cluster.isolate(node);
        cluster.run_for(ms(150 + 40 * round))?;
        cluster.join_all();
        cluster.run_for(ms(600))?;
    }
    Ok(())
}

/// Interrupts waiting commits by letting the lease expire, then restores it in the same epoch. The
/// clients then check whether their rows exist.
pub(super) fn lease_regained(cluster: &mut Cluster) -> Result<(), Violation> {
    let mut regained = 0;
    for _ in 0..8 {
        let node = wait_for_primary(cluster)?;
        let epoch = epoch_of(cluster, node);
        cluster.isolate(node);
        cluster.run_until("the lease has expired", seconds(5), |cluster| {
            cluster.primary().is_none()
        })?;
        // The gate closes its sessions once the lease has been lost for 200 ms.
        cluster.run_for(ms(250))?;
        cluster.join_all();
        wait_for_primary(cluster)?;
        cluster.run_for(seconds(3))?;
        if epoch_of(cluster, node) == epoch {
            regained += 1;
        }
    }
    match regained {
        0 => Err(Violation(
            "the lease was never regained in the same epoch, so the scenario tested \
             nothing"
                .to_owned(),
        )),
        _ => Ok(()),
    }
}

fn epoch_of(cluster: &Cluster, node: NodeId) -> Option<Epoch> {
    cluster.probe(node)?.applied_state().epoch
}

pub(super) fn long_partitioned_replica(cluster: &mut Cluster) -> Result<(), Violation> {
    let node = wait_for_primary(cluster)?;
    let replica = cluster.others(node)[0];
    cluster.isolate(replica);
    cluster.run_for(seconds(20))?;
    cluster.join_all();
    let caught_up = |cluster: &Cluster| {
        let (primary_data, replica_data) = (cluster.data(node), cluster.data(replica));
        let executed = |data: Option<crate::mysqld::Engine>| data.map(|data| data.executed.count());
        executed(replica_data).unwrap_or(0) + 50 > executed(primary_data).unwrap_or(0)
    };
    cluster.run_until("the replica has caught up", seconds(20), caught_up)
}

pub(super) fn minority_of_two(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = wait_for_primary(cluster)?;
    let others = cluster.others(old);
    for far_side in &others[1..] {
        cluster.partition(old, *far_side);
        cluster.partition(others[0], *far_side);
    }
    wait_for_new_primary(cluster, old, seconds(5))?;
    cluster.run_for(seconds(2))
}
