//! Tests that servers do not diverge silently: known causes are prevented, and the background
//! consistency check finds the others.

mod background;
mod cascades;
mod ddl;
mod key_ranges;
mod privileged_sessions;
mod verify_command;

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions};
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
