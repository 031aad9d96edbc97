//! Scenarios with network partitions, delayed messages, high latency and clock drift.

use quorate_types::{Epoch, NodeId};

use super::{ms, primary, replaced, seconds};
use crate::cluster::{Cluster, Violation};

/// Time limit for a failover after a partition: the lease must expire before the election and the
/// promotion.
const FAILOVER_MAX: std::time::Duration = seconds(3);

pub(super) fn isolated_primary(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = primary(cluster)?;
    cluster.isolate(old);
    replaced(cluster, old, FAILOVER_MAX)?;
    cluster.run_for(seconds(3))?;
    cluster.join_all();
    cluster.run_for(seconds(3))
}

pub(super) fn heard_but_deaf_primary(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = primary(cluster)?;
    for other in cluster.others(old) {
        cluster.cut_one_way(other, old);
    }
    replaced(cluster, old, FAILOVER_MAX)?;
    cluster.run_for(seconds(2))
}

pub(super) fn mute_primary(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = primary(cluster)?;
    for other in cluster.others(old) {
        cluster.cut_one_way(old, other);
    }
    replaced(cluster, old, FAILOVER_MAX)?;
    cluster.run_for(seconds(2))
}

pub(super) fn partial_partition(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = primary(cluster)?;
    let other = cluster.others(old)[0];
    cluster.cut(old, other);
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
pub(super) fn far_apart(cluster: &mut Cluster) -> Result<(), Violation> {
    let first = primary(cluster)?;
    let (begun, committed) = (cluster.elapsed(), cluster.counts().committed);
    let until = begun + seconds(60);
    while cluster.elapsed() < until {
        cluster.run_for(ms(1))?;
        if cluster.primary() != Some(first) {
            let after = cluster.elapsed() - begun;
            return Err(Violation(format!(
                "node {first} stopped serving after {after:?}, although no fault was injected"
            )));
        }
    }
    // Each client should complete a commit every few round trips.
    match cluster.counts().committed - committed {
        0..=200 => Err(Violation("at most 200 transactions were committed in a minute".to_owned())),
        _ => Ok(()),
    }
}

pub(super) fn half_of_four(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = primary(cluster)?;
    let others = cluster.others(old);
    for away in &others[1..] {
        cluster.cut(old, *away);
        cluster.cut(others[0], *away);
    }
    // Let in-flight messages arrive and the lease expire.
    cluster.run_for(seconds(1))?;
    let committed = cluster.counts().committed;
    cluster.run_for(seconds(5))?;
    let more = cluster.counts().committed - committed;
    if more > 0 {
        return Err(Violation(format!("{more} transactions were committed without a majority")));
    }
    cluster.join_all();
    cluster.run_for(seconds(3))?;
    primary(cluster).map(drop)
}

pub(super) fn clocks_that_differ(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..6 {
        let old = primary(cluster)?;
        cluster.isolate(old);
        replaced(cluster, old, FAILOVER_MAX)?;
        cluster.run_for(ms(300))?;
        cluster.join_all();
        cluster.run_for(seconds(2))?;
    }
    Ok(())
}

pub(super) fn held_messages(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = primary(cluster)?;
    for other in cluster.others(old) {
        cluster.hold(old, other);
    }
    replaced(cluster, old, FAILOVER_MAX)?;
    cluster.run_for(seconds(1))?;
    // Deliver all withheld messages of the former leader.
    cluster.join_all();
    cluster.run_for(seconds(2))
}

pub(super) fn flapping_link(cluster: &mut Cluster) -> Result<(), Violation> {
    for round in 0..10 {
        let node = primary(cluster)?;
        cluster.isolate(node);
        cluster.run_for(ms(150 + 40 * round))?;
        cluster.join_all();
        cluster.run_for(ms(600))?;
    }
    Ok(())
}

/// Interrupts waiting commits by letting the lease expire, then restores it in the same epoch. The
/// clients then check whether their rows exist.
pub(super) fn lease_comes_back(cluster: &mut Cluster) -> Result<(), Violation> {
    let mut back = 0;
    for _ in 0..8 {
        let node = primary(cluster)?;
        let epoch = epoch_of(cluster, node);
        cluster.isolate(node);
        cluster.run_until("the lease has expired", seconds(5), |cluster| {
            cluster.primary().is_none()
        })?;
        // The gate closes its sessions once the lease has been lost for 200 ms.
        cluster.run_for(ms(250))?;
        cluster.join_all();
        primary(cluster)?;
        cluster.run_for(seconds(3))?;
        if epoch_of(cluster, node) == epoch {
            back += 1;
        }
    }
    match back {
        0 => Err(Violation("the lease was never regained in the same epoch, so the scenario tested \
             nothing".to_owned())),
        _ => Ok(()),
    }
}

fn epoch_of(cluster: &Cluster, node: NodeId) -> Option<Epoch> {
    cluster.probe(node)?.applied_state().epoch
}

pub(super) fn long_cut_replica(cluster: &mut Cluster) -> Result<(), Violation> {
    let node = primary(cluster)?;
    let replica = cluster.others(node)[0];
    cluster.isolate(replica);
    cluster.run_for(seconds(20))?;
    cluster.join_all();
    let all = |cluster: &Cluster| {
        let (one, other) = (cluster.data(node), cluster.data(replica));
        let executed = |data: Option<crate::mysqld::Engine>| data.map(|data| data.executed.count());
        executed(other).unwrap_or(0) + 50 > executed(one).unwrap_or(0)
    };
    cluster.run_until("the replica has caught up", seconds(20), all)
}

pub(super) fn minority_of_two(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = primary(cluster)?;
    let others = cluster.others(old);
    for away in &others[1..] {
        cluster.cut(old, *away);
        cluster.cut(others[0], *away);
    }
    replaced(cluster, old, seconds(5))?;
    cluster.run_for(seconds(2))
}
