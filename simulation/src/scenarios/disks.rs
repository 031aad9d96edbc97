//! Scenarios with slow, hung, failing or full Raft log disks, and with frozen machines.

use super::{ms, seconds, wait_for_new_primary, wait_for_primary};
use crate::cluster::{Cluster, Violation};

pub(super) fn leader_dies_between_fragments(cluster: &mut Cluster) -> Result<(), Violation> {
    for round in 0..4 {
        let node = wait_for_primary(cluster)?;
        let others = cluster.others(node);
        // Slow down both followers, so that the fragments of a large transaction commit gradually.
        for other in &others {
            cluster.slow_log_disk(*other, ms(8));
        }
        let fragmented_before = cluster.rare().in_parts;
        cluster.load(node, 4000);
        cluster.run_until(
            "a transaction is partially applied",
            seconds(5),
            |cluster| cluster.rare().in_parts > fragmented_before,
        )?;
        match round % 2 {
            0 => cluster.power_off(node),
            _ => cluster.isolate(node),
        }
        wait_for_new_primary(cluster, node, seconds(6))?;
        cluster.join_all();
        cluster.start_sidecar(node);
        cluster.run_for(seconds(2))?;
    }
    Ok(())
}

pub(super) fn primary_freezes(cluster: &mut Cluster) -> Result<(), Violation> {
    for freeze_ms in [100, 250, 400, 2000, 6000] {
        let node = wait_for_primary(cluster)?;
        cluster.freeze(node, true);
        cluster.run_for(ms(freeze_ms))?;
        cluster.freeze(node, false);
        cluster.run_for(seconds(2))?;
    }
    Ok(())
}

pub(super) fn log_nears_budget(cluster: &mut Cluster) -> Result<(), Violation> {
    let node = wait_for_primary(cluster)?;
    let replicas = cluster.others(node);
    // With the replicas paused, only the primary executes new transactions, so the log cannot be
    // purged.
    for replica in &replicas {
        cluster.pause_server(*replica, true);
    }
    let mut last = (0, cluster.elapsed());
    cluster.run_until("writes stop", seconds(60), |cluster| {
        let committed = cluster.counts().committed;
        if committed != last.0 {
            last = (committed, cluster.elapsed());
        }
        cluster.elapsed() - last.1 >= seconds(2)
    })?;
    if wait_for_primary(cluster)? != node {
        return Err(Violation(
            "the primary changed while the log was near its budget".to_owned(),
        ));
    }
    for replica in &replicas {
        cluster.pause_server(*replica, false);
    }
    cluster.run_until("writes resume", seconds(30), |cluster| {
        cluster.counts().committed > last.0 + 20
    })
}

pub(super) fn log_disk_hangs(cluster: &mut Cluster) -> Result<(), Violation> {
    let node = wait_for_primary(cluster)?;
    let replica = cluster.others(node)[0];
    for node in [replica, node] {
        cluster.hang_log_disk(node);
        let committed = cluster.counts().committed;
        cluster.run_until("the other nodes commit", seconds(10), |cluster| {
            cluster.counts().committed > committed + 20
        })?;
        cluster.heal_log_disk(node);
        cluster.run_for(seconds(1))?;
    }
    Ok(())
}

pub(super) fn log_disk_fails(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..3 {
        let node = wait_for_primary(cluster)?;
        cluster.fail_log_disk(node);
        cluster.run_until(
            "the node with the failed disk exits",
            seconds(5),
            |cluster| cluster.has_exited(node),
        )?;
        wait_for_new_primary(cluster, node, seconds(5))?;
        cluster.start_sidecar(node);
        cluster.run_for(seconds(1))?;
    }
    Ok(())
}
