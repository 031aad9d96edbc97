//! Scenarios in which priorities and drains decide where the primary runs.

use std::time::Duration;

use quorate_types::NodeId;

use super::{ms, seconds, wait_for_new_primary, wait_for_primary};
use crate::cluster::{Cluster, Violation};

const REMOTE: NodeId = NodeId(3);

fn ensure(holds: bool, problem: String) -> Result<(), Violation> {
    holds.then_some(()).ok_or(Violation(problem))
}

fn set_priorities(cluster: &mut Cluster, priorities: &[u32]) -> Result<(), Violation> {
    for (node, priority) in cluster.nodes().into_iter().zip(priorities) {
        wait_for_primary(cluster)?;
        cluster.place_member(node, Some(*priority), None);
        cluster.run_for(ms(200))?;
    }
    wait_for_preferred(cluster)
}

fn wait_for_preferred(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.run_until(
        "the primary is on a preferred node",
        seconds(20),
        Cluster::has_preferred_primary,
    )
}

/// Powers off `nodes`, which include the primary. Returns the next primary, and the time until it serves.
fn fail_over(cluster: &mut Cluster, nodes: &[NodeId]) -> Result<(NodeId, Duration), Violation> {
    let (old, failed_at) = (wait_for_primary(cluster)?, cluster.elapsed());
    nodes.iter().for_each(|node| cluster.power_off(*node));
    let new = wait_for_new_primary(cluster, old, seconds(5))?;
    Ok((new, cluster.elapsed() - failed_at))
}

fn restart(cluster: &mut Cluster, nodes: &[NodeId]) -> Result<(), Violation> {
    nodes.iter().for_each(|node| cluster.start_sidecar(*node));
    cluster.run_for(seconds(4))
}

pub(super) fn remote_node_is_avoided(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.set_round_trips(|_, other| if other == REMOTE { ms(20) } else { ms(1) });
    set_priorities(cluster, &[50, 50, 0])?;
    for _ in 0..2 {
        let old = wait_for_primary(cluster)?;
        let survivor = cluster.others(old)[0];
        // Only the remote node gets the last entries, so it wins the election.
        cluster.cut_one_way(old, survivor);
        cluster.run_for(ms(80))?;
        cluster.power_off(old);
        cluster.heal_link(old, survivor);
        let last_entry = cluster
            .probe(REMOTE)
            .and_then(|probe| probe.raft().last_log);
        let leads = |it: &Cluster, node| it.probe(node).is_some_and(|probe| probe.raft().is_leader);
        let can_commit = |it: &Cluster| {
            let raft = it.probe(REMOTE).map(|probe| probe.raft());
            raft.is_some_and(|raft| {
                raft.is_leader
                    && raft
                        .matched
                        .get(&survivor)
                        .copied()
                        .flatten()
                        .is_some_and(|index| Some(index) >= last_entry)
            })
        };
        cluster.run_until(
            "the survivor has the remote leader's log",
            seconds(3),
            can_commit,
        )?;
        cluster.run_until("the survivor leads", ms(100), |it| leads(it, survivor))?;
        let new = wait_for_new_primary(cluster, old, seconds(1))?;
        ensure(new == survivor, format!("node {new} took over"))?;
        restart(cluster, &[old])?;
        // A node that has just passed leadership on would keep it the next time.
        cluster.run_for(seconds(6))?;
    }
    Ok(())
}

/// Nodes 1 and 2 fail together, and node 3 cannot apply. The last reports of all three look good.
pub(super) fn unusable_favourites_delay_nothing(cluster: &mut Cluster) -> Result<(), Violation> {
    set_priorities(cluster, &[100, 90, 80, 0, 0])?;
    cluster.hold_applier(NodeId(3), true);
    cluster.run_for(ms(1500))?;
    let lost = [NodeId(1), NodeId(2)];
    let (new, pause) = fail_over(cluster, &lost)?;
    ensure(
        pause < seconds(1),
        format!("node {new} took over after {pause:?}"),
    )?;
    cluster.hold_applier(NodeId(3), false);
    cluster.run_until("node 3 is the primary", seconds(20), |it| {
        it.primary() == Some(NodeId(3))
    })?;
    restart(cluster, &lost)?;
    wait_for_preferred(cluster)
}

pub(super) fn hold_and_restart_of_all_nodes(cluster: &mut Cluster) -> Result<(), Violation> {
    set_priorities(cluster, &[50, 100, 0])?;
    cluster.switch_over(REMOTE);
    cluster.run_for(seconds(6))?;
    ensure(
        cluster.primary() == Some(REMOTE),
        "the operator's choice did not hold".to_owned(),
    )?;
    cluster.lift_hold();
    wait_for_preferred(cluster)?;
    let all = cluster.nodes();
    all.iter().for_each(|node| cluster.power_off(*node));
    restart(cluster, &all)?;
    cluster.run_until("node 2 is the primary", seconds(20), |it| {
        it.primary() == Some(NodeId(2))
    })
}

pub(super) fn drained_node_is_the_last_resort(cluster: &mut Cluster) -> Result<(), Violation> {
    let drained = wait_for_primary(cluster)?;
    cluster.place_member(drained, Some(100), Some(true));
    let second = wait_for_new_primary(cluster, drained, seconds(3))?;
    cluster.run_for(seconds(2))?;
    let (third, _) = fail_over(cluster, &[second])?;
    ensure(
        third != drained,
        "the drained node won a failover".to_owned(),
    )?;
    restart(cluster, &[second])?;
    cluster.pause_server(second, true);
    cluster.run_for(seconds(2))?;
    let (last, _) = fail_over(cluster, &[third])?;
    ensure(
        last == drained,
        format!("node {last} took over without a working server"),
    )?;
    cluster.start_sidecar(third);
    wait_for_new_primary(cluster, drained, seconds(10)).map(drop)
}
