//! Scenarios in which the followers conclude from refused connections that the leader is gone.

use std::time::Duration;

use quorate_types::NodeId;

use super::{ms, seconds, wait_for_new_primary, wait_for_primary};
use crate::cluster::{Cluster, Violation};

/// The followers' promise of 300 ms and one vote. Without the refusals, nobody stands for 450 ms.
const ELECTION_TIME_MAX: Duration = Duration::from_millis(400);

fn leads(cluster: &Cluster, node: NodeId) -> bool {
    cluster
        .probe(node)
        .is_some_and(|probe| probe.raft().is_leader)
}

fn wait_for_early_election(cluster: &mut Cluster, old: NodeId) -> Result<(), Violation> {
    cluster.run_until("another node leads", ELECTION_TIME_MAX, |cluster| {
        cluster
            .others(old)
            .into_iter()
            .any(|node| leads(cluster, node))
    })?;
    wait_for_new_primary(cluster, old, seconds(3)).map(drop)
}

fn reset_connections_to(cluster: &mut Cluster, leader: NodeId) {
    for node in cluster.others(leader) {
        cluster.reset_connections(node, leader);
    }
}

pub(super) fn leader_exits(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..3 {
        let old = wait_for_primary(cluster)?;
        cluster.kill_sidecar(old);
        cluster.kill_server(old);
        // A crashed host of the simulation is silent, but a real kernel refuses the connections.
        reset_connections_to(cluster, old);
        wait_for_early_election(cluster, old)?;
        cluster.join_all();
        cluster.start_sidecar(old);
        cluster.run_for(seconds(3))?;
    }
    Ok(())
}

pub(super) fn live_leader_resets_connections(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = wait_for_primary(cluster)?;
    let [first, second] = cluster.others(old)[..] else {
        return Err(Violation("the scenario needs three nodes".to_owned()));
    };
    let ensure_unchanged = |cluster: &mut Cluster, problem: &str| {
        let term = |cluster: &Cluster| cluster.probe(second).and_then(|probe| probe.raft().leader);
        let before = term(cluster);
        cluster.run_for(seconds(1))?;
        let is_unchanged = leads(cluster, old) && term(cluster) == before;
        is_unchanged
            .then_some(())
            .ok_or_else(|| Violation(problem.to_owned()))
    };
    reset_connections_to(cluster, old);
    ensure_unchanged(cluster, "resets deposed a leader whose heartbeats arrive")?;
    cluster.cut_one_way(old, first);
    ensure_unchanged(
        cluster,
        "one follower deposed a leader that the other hears",
    )?;
    cluster.join_all();
    cluster.run_for(seconds(2))?;
    // The old leader's clients keep reading, so the checks notice if its lease overlaps with the next leader's.
    let old = wait_for_primary(cluster)?;
    reset_connections_to(cluster, old);
    cluster.run_for(ms(400))?;
    for node in cluster.others(old) {
        cluster.drop_large_messages(old, node, 16);
    }
    wait_for_early_election(cluster, old)?;
    cluster.run_for(seconds(1))
}
