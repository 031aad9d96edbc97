//! Scenarios with membership changes, and with nodes whose Raft directory was wiped or rolled back.

use std::time::Duration;

use quorate_types::{Incarnation, NodeId, Standing};

use super::{ms, primary, replaced, seconds};
use crate::cluster::{Cluster, Violation};

/// Removes a node from the cluster, retrying the request up to ten times.
fn remove(cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
    for _ in 0..10 {
        let through = primary(cluster)?;
        cluster.remove_member(through, node);
        cluster.run_for(seconds(1))?;
        if cluster.standing(node) == Some(Standing::Removed) {
            return Ok(());
        }
    }
    Err(Violation(format!("failed to remove node {node} in ten attempts")))
}

/// Adds all removed nodes back, and waits until they are voters.
fn put_back(cluster: &mut Cluster) -> Result<(), Violation> {
    let until = cluster.elapsed() + seconds(40);
    while !cluster.put_members_back() {
        if cluster.elapsed() >= until {
            return Err(Violation("the removed nodes did not become voters again within 40 s".to_owned()));
        }
        cluster.run_for(ms(20))?;
    }
    Ok(())
}

pub(super) fn voter_goes_and_comes(cluster: &mut Cluster) -> Result<(), Violation> {
    for wait in [0, 30, 80] {
        let node = primary(cluster)?;
        let voter = cluster.others(node)[0];
        cluster.remove_member(node, voter);
        cluster.run_for(ms(wait))?;
        cluster.kill_sidecar(node);
        cluster.run_for(ms(400))?;
        cluster.start_sidecar(node);
        remove(cluster, voter)?;
        cluster.run_for(seconds(2))?;
        let node = primary(cluster)?;
        cluster.add_member(node, voter);
        cluster.run_for(ms(wait))?;
        cluster.kill_server(node);
        put_back(cluster)?;
    }
    Ok(())
}

pub(super) fn primary_is_removed(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = primary(cluster)?;
    cluster.remove_member(old, old);
    replaced(cluster, old, seconds(5))?;
    remove(cluster, old)?;
    cluster.run_for(seconds(2))?;
    match cluster.primary() == Some(old) {
        true => Err(Violation(format!("node {old} is still primary after its removal"))),
        false => put_back(cluster),
    }
}

pub(super) fn removed_while_cut_off(cluster: &mut Cluster) -> Result<(), Violation> {
    let node = primary(cluster)?;
    let voter = cluster.others(node)[1];
    cluster.isolate(voter);
    cluster.run_for(seconds(1))?;
    remove(cluster, voter)?;
    let leads = primary(cluster)?;
    cluster.join_all();
    cluster.run_for(seconds(4))?;
    match cluster.primary() == Some(leads) {
        true => put_back(cluster),
        false => Err(Violation("the primary changed when the removed node reconnected".to_owned())),
    }
}

/// Advances time by `duration`, and fails if any node serves as primary meanwhile.
fn nobody_serves(cluster: &mut Cluster, for_so_long: Duration) -> Result<(), Violation> {
    let until = cluster.elapsed() + for_so_long;
    while cluster.elapsed() < until {
        if let Some(node) = cluster.primary() {
            let text =
                format!("node {node} serves as primary, although there is no quorum of nodes with \
                     intact Raft state");
            return Err(Violation(text));
        }
        cluster.run_for(ms(20))?;
    }
    Ok(())
}

pub(super) fn raft_folder_is_wiped(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = primary(cluster)?;
    let others = cluster.others(old);
    let (forgets, away) = (others[0], others[1]);
    // From now on, acknowledged writes are stored only on `old` and `wiped`.
    cluster.isolate(away);
    cluster.run_for(seconds(1))?;
    cluster.power_off(old);
    cluster.wipe_log(forgets);
    cluster.join_all();
    cluster.start_sidecar(forgets);
    // Advance time first, because the observed primary is updated only when the simulation steps.
    cluster.run_for(ms(50))?;
    nobody_serves(cluster, seconds(5))?;
    cluster.start_sidecar(old);
    primary(cluster)?;
    cluster.run_until("the wiped node is a voter again", seconds(30), |cluster| {
        cluster.all_vote()
    })
}

pub(super) fn raft_folder_is_put_back(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = primary(cluster)?;
    let others = cluster.others(old);
    let (restored, away) = (others[0], others[1]);
    let (image, before) = (cluster.log_image(restored), cluster.incarnation(restored));
    cluster.power_off(restored);
    cluster.start_sidecar(restored);
    cluster.run_for(seconds(3))?;
    // `old` and `restored` can reach each other, but must not form a quorum.
    cluster.isolate(away);
    cluster.put_log_back(restored, &image);
    cluster.start_sidecar(restored);
    cluster.run_for(seconds(1))?;
    nobody_serves(cluster, seconds(3))?;
    cluster.join_all();
    begins_anew(cluster, restored, before)
}

/// Waits until a node with a stale Raft directory has rejoined by itself, as a voter with an
/// incarnation other than `before`.
fn begins_anew(
    cluster: &mut Cluster,
    node: NodeId,
    before: Option<Incarnation>,
) -> Result<(), Violation> {
    primary(cluster)?;
    cluster.run_until("the node rejoins with a new Raft directory", seconds(40), |cluster| {
        cluster.all_vote() && cluster.incarnation(node) != before
    })
}

/// Rolls a machine back to a copy that was taken while it ran. The other nodes keep their state.
pub(super) fn running_node_is_put_back(cluster: &mut Cluster) -> Result<(), Violation> {
    for is_noticed_by_files in [false, true] {
        let old = primary(cluster)?;
        let others = cluster.others(old);
        let (restored, away) = (others[0], others[1]);
        let before = cluster.incarnation(restored);
        let image = match is_noticed_by_files {
            // A file-level copy is detectable locally, so the peers need no time to hear of later
            // progress.
            true => cluster.copy_of_files(restored),
            false => {
                let image = cluster.image(restored);
                cluster.run_for(seconds(2))?;
                image
            }
        };
        // From now on, acknowledged writes are on two machines: one will lose power, the other is
        // rolled back.
        cluster.isolate(away);
        cluster.run_for(seconds(2))?;
        cluster.power_off(old);
        cluster.go_back_to(restored, &image);
        cluster.join_all();
        cluster.start_sidecar(restored);
        cluster.run_for(ms(50))?;
        nobody_serves(cluster, seconds(5))?;
        cluster.start_sidecar(old);
        begins_anew(cluster, restored, before)?;
    }
    Ok(())
}

/// Switches over until a node other than `node` is the primary, and returns that primary.
fn lead_elsewhere(cluster: &mut Cluster, node: NodeId) -> Result<NodeId, Violation> {
    for _ in 0..5 {
        let leads = primary(cluster)?;
        if leads != node {
            return Ok(leads);
        }
        let to = cluster.others(node)[0];
        cluster.switch_over(to);
        cluster.run_for(seconds(2))?;
    }
    Err(Violation(format!("node {node} is still primary after five switchovers")))
}

pub(super) fn any_machine_is_replaced(cluster: &mut Cluster) -> Result<(), Violation> {
    let founder = NodeId(1);
    for node in [founder, NodeId(2), founder, founder, NodeId(3)] {
        let leads = lead_elsewhere(cluster, node)?;
        let term = |cluster: &Cluster| cluster.probe(leads).map(|probe| probe.raft().term);
        let before = term(cluster);
        let loss = cluster.lose_disks(node);
        cluster.run_for(ms(200))?;
        cluster.start_sidecar(node);
        cluster.run_until("the node is a voter with all data", seconds(40), |cluster| {
            cluster.is_replaced(&loss)
        })?;
        if cluster.primary() != Some(leads) || term(cluster) != before {
            let text = format!("replacing the disks of node {node} made node {leads} lose its \
                 leadership");
            return Err(Violation(text));
        }
    }
    Ok(())
}

/// Lets the bootstrap node serve writes before any other node joins.
pub(super) fn found_alone(cluster: &mut Cluster) -> Result<(), Violation> {
    let founder = NodeId(1);
    cluster.isolate(founder);
    cluster.run_until("the bootstrap node serves alone", seconds(10), |cluster| {
        cluster.primary() == Some(founder)
    })?;
    for _ in 0..10 {
        cluster.write(founder, seconds(5))?;
    }
    cluster.join_all();
    Ok(())
}

/// Returns whether a node's Raft membership has that node as its only voter.
fn votes_alone(cluster: &Cluster, node: NodeId) -> bool {
    let probe = cluster.probe(node);
    probe.is_some_and(|probe| probe.raft().voters == [node].into())
}

pub(super) fn founder_begins_anew(cluster: &mut Cluster) -> Result<(), Violation> {
    let founder = NodeId(1);
    let leads = lead_elsewhere(cluster, founder)?;
    let term = |cluster: &Cluster| cluster.probe(leads).map(|probe| probe.raft().term);
    let before = term(cluster);
    cluster.lose_disks(founder);
    cluster.start_sidecar(founder);
    cluster.run_until("the node has the start of the log", seconds(10), |cluster| {
        votes_alone(cluster, founder)
    })?;
    cluster.isolate(founder);
    cluster.run_for(seconds(3))?;
    if !votes_alone(cluster, founder) {
        return Err(Violation("the bootstrap node received later membership entries, so the \
             scenario tested nothing".to_owned()));
    }
    cluster.join_all();
    cluster.run_for(seconds(2))?;
    match cluster.primary() == Some(leads) && term(cluster) == before {
        true => Ok(()),
        false => Err(Violation(format!("node {leads} lost its leadership"))),
    }
}

/// Removes all nodes except the bootstrap node, waits until it serves alone, and returns it.
fn serves_alone(cluster: &mut Cluster) -> Result<NodeId, Violation> {
    let founder = NodeId(1);
    for other in cluster.others(founder) {
        remove(cluster, other)?;
    }
    cluster.run_until("the bootstrap node serves alone", seconds(10), |cluster| {
        cluster.primary() == Some(founder)
    })?;
    Ok(founder)
}

pub(super) fn founder_is_put_back(cluster: &mut Cluster) -> Result<(), Violation> {
    let founder = serves_alone(cluster)?;
    let copy = cluster.copy_disks(founder);
    cluster.start_sidecar(founder);
    primary(cluster)?;
    put_back(cluster)?;
    let leads = lead_elsewhere(cluster, founder)?;
    cluster.put_disks_back(founder, &copy);
    cluster.start_sidecar(founder);
    // The invariant checks detect a second serving gate at any step.
    cluster.run_for(seconds(5))?;
    match cluster.primary() == Some(leads) {
        true => Ok(()),
        false => Err(Violation(format!("node {leads} lost its leadership"))),
    }
}
