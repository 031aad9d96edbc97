//! Changes priorities and drains nodes, and checks that a quiet cluster ends with a preferred primary.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterStatus, eventually};
use quorate_types::NodeId;
use tokio::time::timeout;

use crate::checks::Violation;

/// A command may wait for a node that an overlapping fault has frozen.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);
/// Covers the longest backoff of a preferred node.
const RETURN_TIMEOUT: Duration = Duration::from_secs(120);

/// The cluster may refuse the change.
async fn request(cluster: &Cluster, node: NodeId, command: &str) {
    if let Ok(Err(error)) = timeout(COMMAND_TIMEOUT, cluster.change_member(node, command)).await {
        println!("            {command} refused: {}", error.trim());
    }
}

pub(crate) async fn prefer(cluster: &Cluster, node: NodeId, to: NodeId) {
    request(cluster, node, "set --priority 100").await;
    request(cluster, to, "set --priority 0").await;
}

pub(crate) async fn drain(cluster: &Cluster, node: NodeId) {
    request(cluster, node, "drain").await;
}

fn preference(status: &ClusterStatus, node: NodeId) -> Option<u64> {
    let node = status.node(node);
    (node["drained"] != true).then(|| node["priority"].as_u64().unwrap_or(50))
}

/// Waits for a preferred primary, and then ends the drains. The priorities stay for the next round.
pub(crate) async fn check_and_reset(cluster: &Cluster) -> Result<(), Violation> {
    let mut last_status = String::new();
    let is_placed = eventually(RETURN_TIMEOUT, async || {
        let Some(primary) = cluster.primary().await else {
            return false;
        };
        let Some(status) = cluster.node(primary).status().await else {
            return false;
        };
        last_status = status.to_string();
        let nodes = || cluster.nodes.keys().copied();
        if nodes().any(|node| preference(&status, node) > preference(&status, primary)) {
            drop(
                cluster
                    .run_command(primary, &["switchover", "--lift-hold"])
                    .await,
            );
            return false;
        }
        let drained = nodes().find(|node| preference(&status, *node).is_none());
        if let Some(node) = drained {
            request(cluster, node, "undrain").await;
        }
        drained.is_none()
    });
    match is_placed.await {
        true => Ok(()),
        false => Err(Violation(format!(
            "the primary did not move to a preferred node: {last_status}"
        ))),
    }
}
