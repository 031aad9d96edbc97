//! Tests that servers do not diverge silently: known causes are prevented, and the background
//! consistency check finds the others.

mod background;
mod cascades;
mod ddl;
mod definitions;
mod key_ranges;
mod marks;
mod privileged_sessions;
mod small_tables;
mod unlogged_writes;
mod verify_command;

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, eventually};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(90);
const CHECK_DISABLED: &str = "[verify]\nevery_s = 0\n";

async fn start(name: &str, nodes: u64, config: &str) -> (Cluster, NodeId) {
    let options = ClusterOptions {
        nodes,
        config: config.to_owned(),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start(name, BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    (cluster, primary)
}

/// Puts a tag file into the data directory of each node. A clone does not copy the file, so its
/// absence shows that the node was cloned.
fn tag_datadirs(cluster: &Cluster, nodes: &[NodeId]) {
    for node in nodes {
        let tag = cluster.node(*node).dir.join("mysql/test-tag");
        std::fs::write(tag, "").expect("write the tag");
    }
}

fn was_cloned(cluster: &Cluster, node: NodeId) -> bool {
    !cluster.node(node).dir.join("mysql/test-tag").exists()
}

/// Returns the names in which `node` itself reports that it differs.
async fn marks_of(cluster: &Cluster, node: NodeId) -> Option<Vec<String>> {
    let status = cluster.node(node).status().await?;
    Some(serde_json::from_value(status.node(node)["differs"].clone()).unwrap_or_default())
}

async fn wait_for_marks(cluster: &Cluster, node: NodeId, names: &[&str]) {
    let has_marks = async || {
        marks_of(cluster, node)
            .await
            .is_some_and(|marks| marks == names)
    };
    let reached = eventually(TIMEOUT, has_marks).await;
    assert!(reached, "node {node}: {:?}", marks_of(cluster, node).await);
}

/// Waits until the status of `node` contains `text`.
async fn wait_for_status(cluster: &Cluster, node: NodeId, text: &str) {
    let status = async || {
        cluster
            .node(node)
            .http_get("/api/status")
            .await
            .unwrap_or_default()
    };
    let found = eventually(TIMEOUT, async || status().await.contains(text)).await;
    assert!(found, "no `{text}` in {}", status().await);
}
