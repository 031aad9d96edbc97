//! A scenario that checks the fault tolerance that nodes report in their status.

use quorate_types::NodeId;

use super::{seconds, wait_for_primary};
use crate::cluster::{Cluster, Violation};

pub(super) fn reported_tolerance(cluster: &mut Cluster) -> Result<(), Violation> {
    let nodes = cluster.nodes();
    wait_for_status(cluster, &nodes, (1, true))?;
    let leader = wait_for_primary(cluster)?;
    let others = cluster.others(leader);
    cluster.power_off(others[0]);
    wait_for_status(cluster, &[leader, others[1]], (0, true))?;
    cluster.power_off(leader);
    wait_for_status(cluster, &[others[1]], (0, false))?;
    for node in [leader, others[0]] {
        cluster.start_sidecar(node);
    }
    wait_for_status(cluster, &nodes, (1, true))
}

/// Waits until each of `nodes` reports `expected`: the number of failures that the cluster
/// survives, and whether it accepts writes. Fails if a status meanwhile shows a node as unhealthy
/// without a reason.
fn wait_for_status(
    cluster: &mut Cluster,
    nodes: &[NodeId],
    expected: (u32, bool),
) -> Result<(), Violation> {
    let reported = |cluster: &Cluster, node: NodeId| {
        let safety = cluster.probe(node)?.view().safety.clone()?;
        Some((safety.survives, safety.no_writes.is_empty()))
    };
    let mut without_reason = None;
    let description =
        format!("nodes {nodes:?} report (failures survived, writable) = {expected:?}");
    cluster.run_until(&description, seconds(20), |cluster| {
        let views = nodes
            .iter()
            .filter_map(|node| Some(cluster.probe(*node)?.view()));
        for view in views {
            let unexplained = view
                .nodes
                .iter()
                .find(|(_, node)| !node.healthy && node.message.is_empty());
            without_reason = without_reason.or(unexplained.map(|(node, view)| (*node, view.role)));
        }
        nodes
            .iter()
            .all(|node| reported(cluster, *node) == Some(expected))
    })?;
    match without_reason {
        None => Ok(()),
        Some((node, role)) => Err(Violation(format!(
            "node {node} was reported as unhealthy in role {role}, without a reason"
        ))),
    }
}
