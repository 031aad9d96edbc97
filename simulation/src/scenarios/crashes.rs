//! Scenarios with killed processes, power losses and restarts of the entire cluster.

use super::{ms, primary, replaced, seconds};
use crate::cluster::{Cluster, Violation};

pub(super) fn killed_with_waiting_commits(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = primary(cluster)?;
    cluster.isolate(old);
    // Let clients of the isolated node put commits in its binlog that no other node will receive.
    cluster.run_for(ms(100))?;
    cluster.kill_sidecar(old);
    cluster.kill_server(old);
    replaced(cluster, old, seconds(3))?;
    cluster.run_for(seconds(1))?;
    cluster.join_all();
    cluster.start_sidecar(old);
    cluster.run_for(seconds(3))
}

/// Powers all machines off at once, and restarts them 300 ms later.
fn cut_all_power(cluster: &mut Cluster) -> Result<(), Violation> {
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
        primary(cluster)?;
        cluster.run_for(ms(700))?;
        cut_all_power(cluster)?;
    }
    Ok(())
}

pub(super) fn power_lost_behind_a_purge(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..3 {
        primary(cluster)?;
        let before = cluster.rare().purges;
        cluster.run_until("the log is purged", seconds(20), |cluster| {
            cluster.rare().purges > before
        })?;
        cut_all_power(cluster)?;
    }
    Ok(())
}

pub(super) fn power_lost_while_it_syncs(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..12 {
        let old = primary(cluster)?;
        cluster.run_for(ms(300))?;
        cluster.power_off(old);
        replaced(cluster, old, seconds(10))?;
        cluster.start_sidecar(old);
        cluster.run_for(seconds(1))?;
    }
    match cluster.taken() {
        0 => Err(Violation(
            "no power loss removed an accepted transaction from a binlog, so the scenario tested \
             nothing".to_owned(),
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

pub(super) fn one_never_returns(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = primary(cluster)?;
    for node in cluster.nodes() {
        cluster.power_off(node);
    }
    for node in cluster.others(old) {
        cluster.start_sidecar(node);
    }
    replaced(cluster, old, seconds(10))?;
    cluster.run_for(seconds(3))
}

pub(super) fn primary_dies_again_and_again(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..6 {
        let node = primary(cluster)?;
        cluster.run_for(ms(100))?;
        cluster.power_off(node);
        cluster.run_for(ms(200))?;
        cluster.start_sidecar(node);
    }
    Ok(())
}

pub(super) fn dies_while_it_is_promoted(cluster: &mut Cluster) -> Result<(), Violation> {
    for wait in [20, 60, 100, 140, 180, 220] {
        let old = primary(cluster)?;
        cluster.kill_server(old);
        // Each delay hits a different step of the next leader's promotion.
        cluster.run_for(ms(wait))?;
        let leads = |cluster: &Cluster| {
            let nodes = cluster.others(old).into_iter();
            let leads = |node: &quorate_types::NodeId| {
                let probe = cluster.probe(*node);
                probe.is_some_and(|probe| probe.raft().is_leader)
            };
            nodes.filter(leads).collect::<Vec<_>>()
        };
        let dying = leads(cluster);
        for node in &dying {
            cluster.kill_sidecar(*node);
        }
        cluster.run_for(ms(500))?;
        for node in dying {
            cluster.start_sidecar(node);
        }
        cluster.run_for(seconds(2))?;
    }
    Ok(())
}

pub(super) fn voter_starts_within_a_lease(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..16 {
        let old = primary(cluster)?;
        let others = cluster.others(old);
        let (cut_off, voter) = (others[0], others[1]);
        // Stop the workload so that all logs become equal: a candidate with a shorter log gets no
        // votes.
        cluster.set_load(false);
        cluster.run_for(ms(300))?;
        // `cut_off` now starts one election after another, while `voter` is bound by the old
        // leader's lease.
        cluster.cut(old, cut_off);
        cluster.run_for(ms(1500))?;
        cluster.cut(old, voter);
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

pub(super) fn orderly_stop_of_all(cluster: &mut Cluster) -> Result<(), Violation> {
    for node in cluster.nodes() {
        cluster.stop_sidecar(node);
    }
    // The last node to stop must not wait for a quorum.
    cluster.run_until("all nodes have stopped", seconds(8), |cluster| {
        let mut nodes = cluster.nodes().into_iter();
        nodes.all(|node| cluster.is_ended(node))
    })?;
    for node in cluster.nodes() {
        cluster.start_sidecar(node);
    }
    primary(cluster).map(drop)
}
