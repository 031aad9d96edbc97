//! A scenario in which both replicas compute the same wrong value.

use quorate_types::NodeId;

use super::{seconds, wait_for_primary};
use crate::cluster::{Cluster, Violation};
use crate::mysqld::MISCOMPUTED;

fn computed_value(cluster: &Cluster, node: NodeId) -> Option<u64> {
    cluster.data(node)?.registers.get(&MISCOMPUTED).copied()
}

pub(super) fn replicas_compute_a_wrong_value(cluster: &mut Cluster) -> Result<(), Violation> {
    let primary = wait_for_primary(cluster)?;
    let replicas = cluster.others(primary);
    cluster.run_miscomputed_statement(primary);
    cluster.run_until("every server has a value", seconds(10), |cluster| {
        let nodes = cluster.nodes();
        nodes
            .iter()
            .all(|node| computed_value(cluster, *node).is_some())
    })?;
    let seen_by_client = computed_value(cluster, primary);
    // If a power loss came before the engine's next sync, the primary would apply the statement like a replica.
    cluster.run_for(seconds(2))?;
    cluster.verify(primary);
    cluster.run_until("both replicas are marked", seconds(10), |cluster| {
        let view = cluster.probe(primary).map(|probe| probe.view());
        view.is_some_and(|view| replicas.iter().all(|node| view.nodes[node].is_marked()))
    })?;

    // The marks must also survive a power loss.
    for node in cluster.nodes() {
        cluster.power_off(node);
    }
    for node in &replicas {
        cluster.start_sidecar(*node);
    }
    cluster.run_for(seconds(8))?;
    if let Some(node) = cluster.primary() {
        return Err(Violation(format!(
            "node {node} serves a value that no client has seen"
        )));
    }

    cluster.start_sidecar(primary);
    cluster.run_until(
        "every server has the client's value",
        seconds(60),
        |cluster| {
            let nodes = cluster.nodes();
            nodes
                .iter()
                .all(|node| computed_value(cluster, *node) == seen_by_client)
        },
    )
}
