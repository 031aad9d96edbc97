//! Scenarios with membership changes, and with nodes whose Raft directory was wiped or rolled back.

use std::time::Duration;

use quorate_types::{Incarnation, NodeId, Standing};

use super::{ms, seconds, wait_for_new_primary, wait_for_primary};
use crate::cluster::{Cluster, Violation};

/// Removes a node from the cluster, retrying the request up to ten times.
fn remove(cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
    for _ in 0..10 {
        let via = wait_for_primary(cluster)?;
        cluster.remove_member(via, node);
        cluster.run_for(seconds(1))?;
        if cluster.standing(node) == Some(Standing::Removed) {
            return Ok(());
        }
    }
    Err(Violation(format!(
        "failed to remove node {node} in ten attempts"
    )))
}

/// Adds all removed nodes back, and waits until they are voters.
fn restore_members(cluster: &mut Cluster) -> Result<(), Violation> {
    let deadline = cluster.elapsed() + seconds(40);
    while !cluster.restore_members() {
        if cluster.elapsed() >= deadline {
            return Err(Violation(
                "the removed nodes did not become voters again within 40 s".to_owned(),
            ));
        }
        cluster.run_for(ms(20))?;
    }
    Ok(())
}

pub(super) fn voter_removed_and_readded(cluster: &mut Cluster) -> Result<(), Violation> {
    for delay_ms in [0, 30, 80] {
        let node = wait_for_primary(cluster)?;
        let voter = cluster.others(node)[0];
        cluster.remove_member(node, voter);
        cluster.run_for(ms(delay_ms))?;
        cluster.kill_sidecar(node);
        cluster.run_for(ms(400))?;
        cluster.start_sidecar(node);
        remove(cluster, voter)?;
        cluster.run_for(seconds(2))?;
        let node = wait_for_primary(cluster)?;
        cluster.add_member(node, voter);
        cluster.run_for(ms(delay_ms))?;
        cluster.kill_server(node);
        restore_members(cluster)?;
    }
    Ok(())
}

pub(super) fn primary_is_removed(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = wait_for_primary(cluster)?;
    cluster.remove_member(old, old);
    wait_for_new_primary(cluster, old, seconds(5))?;
    remove(cluster, old)?;
    cluster.run_for(seconds(2))?;
    match cluster.primary() == Some(old) {
        true => Err(Violation(format!(
            "node {old} is still primary after its removal"
        ))),
        false => restore_members(cluster),
    }
}

pub(super) fn removed_while_partitioned(cluster: &mut Cluster) -> Result<(), Violation> {
    let node = wait_for_primary(cluster)?;
    let voter = cluster.others(node)[1];
    cluster.isolate(voter);
    cluster.run_for(seconds(1))?;
    remove(cluster, voter)?;
    let leader = wait_for_primary(cluster)?;
    cluster.join_all();
    cluster.run_for(seconds(4))?;
    match cluster.primary() == Some(leader) {
        true => restore_members(cluster),
        false => Err(Violation(
            "the primary changed when the removed node reconnected".to_owned(),
        )),
    }
}

/// Advances time by `duration`, and fails if any node serves as primary meanwhile.
fn expect_no_primary(cluster: &mut Cluster, duration: Duration) -> Result<(), Violation> {
    let deadline = cluster.elapsed() + duration;
    while cluster.elapsed() < deadline {
        if let Some(node) = cluster.primary() {
            let text = format!(
                "node {node} serves as primary, although there is no quorum of nodes with \
                     intact Raft state"
            );
            return Err(Violation(text));
        }
        cluster.run_for(ms(20))?;
    }
    Ok(())
}

pub(super) fn raft_dir_wiped(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = wait_for_primary(cluster)?;
    let others = cluster.others(old);
    let (wiped, isolated) = (others[0], others[1]);
    // From now on, acknowledged writes are stored only on `old` and `wiped`.
    cluster.isolate(isolated);
    cluster.run_for(seconds(1))?;
    cluster.power_off(old);
    cluster.wipe_log(wiped);
    cluster.join_all();
    cluster.start_sidecar(wiped);
    // Advance time first, because the observed primary is updated only when the simulation steps.
    cluster.run_for(ms(50))?;
    expect_no_primary(cluster, seconds(5))?;
    cluster.start_sidecar(old);
    wait_for_primary(cluster)?;
    cluster.run_until("the wiped node is a voter again", seconds(30), |cluster| {
        cluster.all_vote()
    })
}

pub(super) fn raft_dir_rolled_back(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = wait_for_primary(cluster)?;
    let others = cluster.others(old);
    let (restored, isolated) = (others[0], others[1]);
    let (image, before) = (cluster.log_image(restored), cluster.incarnation(restored));
    cluster.power_off(restored);
    cluster.start_sidecar(restored);
    cluster.run_for(seconds(3))?;
    // `old` and `restored` can reach each other, but must not form a quorum.
    cluster.isolate(isolated);
    cluster.restore_log(restored, &image);
    cluster.start_sidecar(restored);
    cluster.run_for(seconds(1))?;
    expect_no_primary(cluster, seconds(3))?;
    cluster.join_all();
    wait_for_rejoin(cluster, restored, before)
}

/// Waits until a node with a stale Raft directory has rejoined by itself, as a voter with an
/// incarnation other than `before`.
fn wait_for_rejoin(
    cluster: &mut Cluster,
    node: NodeId,
    before: Option<Incarnation>,
) -> Result<(), Violation> {
    wait_for_primary(cluster)?;
    cluster.run_until(
        "the node rejoins with a new Raft directory",
        seconds(40),
        |cluster| cluster.all_vote() && cluster.incarnation(node) != before,
    )
}

/// Rolls a machine back to a copy that was taken while it ran. The other nodes keep their state.
pub(super) fn running_node_rolled_back(cluster: &mut Cluster) -> Result<(), Violation> {
    for is_file_copy in [false, true] {
        let old = wait_for_primary(cluster)?;
        let others = cluster.others(old);
        let (restored, isolated) = (others[0], others[1]);
        let before = cluster.incarnation(restored);
        let image = match is_file_copy {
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
        cluster.isolate(isolated);
        cluster.run_for(seconds(2))?;
        cluster.power_off(old);
        cluster.roll_back_disks(restored, &image);
        cluster.join_all();
        cluster.start_sidecar(restored);
        cluster.run_for(ms(50))?;
        expect_no_primary(cluster, seconds(5))?;
        cluster.start_sidecar(old);
        wait_for_rejoin(cluster, restored, before)?;
    }
    Ok(())
}

/// Switches over until a node other than `node` is the primary, and returns that primary.
fn move_primary_away(cluster: &mut Cluster, node: NodeId) -> Result<NodeId, Violation> {
    for _ in 0..5 {
        let leader = wait_for_primary(cluster)?;
        if leader != node {
            return Ok(leader);
        }
        let to = cluster.others(node)[0];
        cluster.switch_over(to);
        cluster.run_for(seconds(2))?;
    }
    Err(Violation(format!(
        "node {node} is still primary after five switchovers"
    )))
}

pub(super) fn any_machine_is_replaced(cluster: &mut Cluster) -> Result<(), Violation> {
    let bootstrap_node = NodeId(1);
    for node in [
        bootstrap_node,
        NodeId(2),
        bootstrap_node,
        bootstrap_node,
        NodeId(3),
    ] {
        let leader = move_primary_away(cluster, node)?;
        let term = |cluster: &Cluster| cluster.probe(leader).map(|probe| probe.raft().term);
        let before = term(cluster);
        let loss = cluster.lose_disks(node);
        cluster.run_for(ms(200))?;
        cluster.start_sidecar(node);
        cluster.run_until(
            "the node is a voter with all data",
            seconds(40),
            |cluster| cluster.is_replaced(&loss),
        )?;
        if cluster.primary() != Some(leader) || term(cluster) != before {
            let text = format!(
                "replacing the disks of node {node} made node {leader} lose its \
                 leadership"
            );
            return Err(Violation(text));
        }
    }
    Ok(())
}

/// Lets the bootstrap node serve writes before any other node joins.
pub(super) fn bootstrap_alone(cluster: &mut Cluster) -> Result<(), Violation> {
    let bootstrap_node = NodeId(1);
    cluster.isolate(bootstrap_node);
    cluster.run_until("the bootstrap node serves alone", seconds(10), |cluster| {
        cluster.primary() == Some(bootstrap_node)
    })?;
    for _ in 0..10 {
        cluster.write(bootstrap_node, seconds(5))?;
    }
    cluster.join_all();
    Ok(())
}

/// Returns whether a node's Raft membership has that node as its only voter.
fn is_sole_voter(cluster: &Cluster, node: NodeId) -> bool {
    let probe = cluster.probe(node);
    probe.is_some_and(|probe| probe.raft().voters == [node].into())
}

pub(super) fn bootstrap_node_rejoins(cluster: &mut Cluster) -> Result<(), Violation> {
    let bootstrap_node = NodeId(1);
    let leader = move_primary_away(cluster, bootstrap_node)?;
    let term = |cluster: &Cluster| cluster.probe(leader).map(|probe| probe.raft().term);
    let before = term(cluster);
    cluster.lose_disks(bootstrap_node);
    cluster.start_sidecar(bootstrap_node);
    cluster.run_until(
        "the node has the start of the log",
        seconds(10),
        |cluster| is_sole_voter(cluster, bootstrap_node),
    )?;
    cluster.isolate(bootstrap_node);
    cluster.run_for(seconds(3))?;
    if !is_sole_voter(cluster, bootstrap_node) {
        return Err(Violation(
            "the bootstrap node received later membership entries, so the \
             scenario tested nothing"
                .to_owned(),
        ));
    }
    cluster.join_all();
    cluster.run_for(seconds(2))?;
    match cluster.primary() == Some(leader) && term(cluster) == before {
        true => Ok(()),
        false => Err(Violation(format!("node {leader} lost its leadership"))),
    }
}

/// Removes all nodes except the bootstrap node, waits until it serves alone, and returns it.
fn shrink_to_one_node(cluster: &mut Cluster) -> Result<NodeId, Violation> {
    let bootstrap_node = NodeId(1);
    for other in cluster.others(bootstrap_node) {
        remove(cluster, other)?;
    }
    cluster.run_until("the bootstrap node serves alone", seconds(10), |cluster| {
        cluster.primary() == Some(bootstrap_node)
    })?;
    Ok(bootstrap_node)
}

pub(super) fn bootstrap_node_rolled_back(cluster: &mut Cluster) -> Result<(), Violation> {
    let bootstrap_node = shrink_to_one_node(cluster)?;
    let copy = cluster.copy_disks(bootstrap_node);
    cluster.start_sidecar(bootstrap_node);
    wait_for_primary(cluster)?;
    restore_members(cluster)?;
    let leader = move_primary_away(cluster, bootstrap_node)?;
    cluster.roll_back_until_heal(bootstrap_node, &copy);
    cluster.start_sidecar(bootstrap_node);
    // The invariant checks detect a second serving gate at any step.
    cluster.run_for(seconds(5))?;
    match cluster.primary() == Some(leader) {
        true => Ok(()),
        false => Err(Violation(format!("node {leader} lost its leadership"))),
    }
}
