//! Scenarios with killed processes, power losses and restarts of the entire cluster.

use super::{ms, seconds, wait_for_new_primary, wait_for_primary};
use crate::cluster::{Cluster, Violation};

pub(super) fn killed_with_waiting_commits(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = wait_for_primary(cluster)?;
    cluster.isolate(old);
    // Let clients of the isolated node put commits in its binlog that no other node will receive.
    cluster.run_for(ms(100))?;
    cluster.kill_sidecar(old);
    cluster.kill_server(old);
    wait_for_new_primary(cluster, old, seconds(3))?;
    cluster.run_for(seconds(1))?;
    cluster.join_all();
    cluster.start_sidecar(old);
    cluster.run_for(seconds(3))
}

/// Powers all machines off at once, and restarts them 300 ms later.
fn power_cycle_all(cluster: &mut Cluster) -> Result<(), Violation> {
    for node in cluster.nodes() {
        cluster.power_off(node);
    }
    cluster.run_for(ms(300))?;
    for node in cluster.nodes() {
        cluster.start_sidecar(node);
    }
    Ok(())
}

pub(super) fn power_lost_everywhere(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..3 {
        wait_for_primary(cluster)?;
        cluster.run_for(ms(700))?;
        power_cycle_all(cluster)?;
    }
    Ok(())
}

pub(super) fn power_lost_after_purge(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..3 {
        wait_for_primary(cluster)?;
        let before = cluster.rare().purges;
        cluster.run_until("the log is purged", seconds(20), |cluster| {
            cluster.rare().purges > before
        })?;
        power_cycle_all(cluster)?;
    }
    Ok(())
}

pub(super) fn power_lost_before_sync(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..12 {
        let old = wait_for_primary(cluster)?;
        cluster.run_for(ms(300))?;
        cluster.power_off(old);
        wait_for_new_primary(cluster, old, seconds(10))?;
        cluster.start_sidecar(old);
        cluster.run_for(seconds(1))?;
    }
    match cluster.lost_binlog_transactions() {
        0 => Err(Violation(
            "no power loss removed an accepted transaction from a binlog, so the scenario tested \
             nothing"
                .to_owned(),
        )),
        _ => Ok(()),
    }
}

pub(super) fn cold_start(cluster: &mut Cluster) -> Result<(), Violation> {
    for node in cluster.nodes() {
        cluster.kill_sidecar(node);
        cluster.kill_server(node);
    }
    cluster.run_for(seconds(1))?;
    for node in cluster.nodes() {
        cluster.start_sidecar(node);
    }
    cluster.run_until("the cluster has a primary again", seconds(10), |cluster| {
        cluster.primary().is_some()
    })
}

pub(super) fn restart_without_old_primary(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = wait_for_primary(cluster)?;
    for node in cluster.nodes() {
        cluster.power_off(node);
    }
    for node in cluster.others(old) {
        cluster.start_sidecar(node);
    }
    wait_for_new_primary(cluster, old, seconds(10))?;
    cluster.run_for(seconds(3))
}

pub(super) fn primary_dies_repeatedly(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..6 {
        let node = wait_for_primary(cluster)?;
        cluster.run_for(ms(100))?;
        cluster.power_off(node);
        cluster.run_for(ms(200))?;
        cluster.start_sidecar(node);
    }
    Ok(())
}

pub(super) fn sidecar_dies_during_promotion(cluster: &mut Cluster) -> Result<(), Violation> {
    for delay_ms in [20, 60, 100, 140, 180, 220] {
        let old = wait_for_primary(cluster)?;
        cluster.kill_server(old);
        // Each delay hits a different step of the next leader's promotion.
        cluster.run_for(ms(delay_ms))?;
        let leads = |cluster: &Cluster| {
            let nodes = cluster.others(old).into_iter();
            let leads = |node: &quorate_types::NodeId| {
                let probe = cluster.probe(*node);
                probe.is_some_and(|probe| probe.raft().is_leader)
            };
            nodes.filter(leads).collect::<Vec<_>>()
        };
        let victims = leads(cluster);
        for node in &victims {
            cluster.kill_sidecar(*node);
        }
        cluster.run_for(ms(500))?;
        for node in victims {
            cluster.start_sidecar(node);
        }
        cluster.run_for(seconds(2))?;
    }
    Ok(())
}

pub(super) fn voter_restarts_within_lease(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..16 {
        let old = wait_for_primary(cluster)?;
        let others = cluster.others(old);
        let (cut_off, voter) = (others[0], others[1]);
        // Stop the workload so that all logs become equal: a candidate with a shorter log gets no
        // votes.
        cluster.set_load(false);
        cluster.run_for(ms(300))?;
        // `cut_off` now starts one election after another, while `voter` is bound by the old
        // leader's lease.
        cluster.partition(old, cut_off);
        cluster.run_for(ms(1500))?;
        cluster.partition(old, voter);
        cluster.kill_sidecar(voter);
        cluster.run_for(ms(1))?;
        cluster.start_sidecar(voter);
        cluster.run_for(ms(1500))?;
        cluster.join_all();
        cluster.set_load(true);
        cluster.run_for(ms(500))?;
    }
    Ok(())
}

pub(super) fn graceful_stop_of_all_nodes(cluster: &mut Cluster) -> Result<(), Violation> {
    for node in cluster.nodes() {
        cluster.stop_sidecar(node);
    }
    // The last node to stop must not wait for a quorum.
    cluster.run_until("all nodes have stopped", seconds(8), |cluster| {
        let mut nodes = cluster.nodes().into_iter();
        nodes.all(|node| cluster.has_exited(node))
    })?;
    for node in cluster.nodes() {
        cluster.start_sidecar(node);
    }
    wait_for_primary(cluster).map(drop)
}
