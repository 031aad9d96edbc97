//! A scenario that checks the fault tolerance that nodes report in their status.

use quorate_types::NodeId;

use super::{primary, seconds};
use crate::cluster::{Cluster, Violation};

pub(super) fn failures_that_are_survived(cluster: &mut Cluster) -> Result<(), Violation> {
    let nodes = cluster.nodes();
    all_say(cluster, &nodes, (1, true))?;
    let leader = primary(cluster)?;
    let others = cluster.others(leader);
    cluster.power_off(others[0]);
    all_say(cluster, &[leader, others[1]], (0, true))?;
    cluster.power_off(leader);
    all_say(cluster, &[others[1]], (0, false))?;
    for node in [leader, others[0]] {
        cluster.start_sidecar(node);
    }
    all_say(cluster, &nodes, (1, true))
}

/// Waits until each of `nodes` reports `expected`: the number of failures that the cluster
/// survives, and whether it accepts writes. Fails if a status meanwhile shows a node as unhealthy
/// without a reason.
fn all_say(cluster: &mut Cluster, nodes: &[NodeId], wanted: (u32, bool)) -> Result<(), Violation> {
    let says = |cluster: &Cluster, node: NodeId| {
        let safety = cluster.probe(node)?.view().safety.clone()?;
        Some((safety.survives, safety.no_writes.is_empty()))
    };
    let mut without_reason = None;
    let what = format!("nodes {nodes:?} report (failures survived, writable) = {wanted:?}");
    cluster.run_until(&what, seconds(20), |cluster| {
        let views = nodes
            .iter()
            .filter_map(|node| Some(cluster.probe(*node)?.view()));
        for view in views {
            let silent = view
                .nodes
                .iter()
                .find(|(_, node)| !node.healthy && node.message.is_empty());
            without_reason = without_reason.or(silent.map(|(node, view)| (*node, view.role)));
        }
        nodes
            .iter()
            .all(|node| says(cluster, *node) == Some(wanted))
    })?;
    match without_reason {
        None => Ok(()),
        Some((node, role)) => Err(Violation(format!(
            "node {node} was reported as unhealthy in role {role}, without a reason"
        ))),
    }
}
