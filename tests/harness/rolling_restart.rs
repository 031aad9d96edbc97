//! The steps of a rolling upgrade or downgrade of Quorate.

use std::path::Path;
use std::time::Duration;

use quorate_types::NodeId;

use crate::cluster::Cluster;
use crate::node_process::Signal;

const TIMEOUT: Duration = Duration::from_secs(60);

impl Cluster {
    /// Returns all nodes in the upgrade order that the manual recommends: the replicas, then the
    /// primary.
    pub async fn upgrade_order(&self) -> Vec<NodeId> {
        let primary = self.wait_for_primary(TIMEOUT).await;
        [self.others(primary), vec![primary]].concat()
    }

    /// Stops all nodes cleanly, starts them with another binary, and waits until they are healthy.
    pub async fn restart_all_with(&mut self, binary: &str) {
        self.shut_down_nodes().await;
        for node in self.nodes.values_mut() {
            node.replace_binary(Path::new(binary));
            node.start(false);
        }
        self.wait_until_healthy(TIMEOUT).await;
    }

    /// Stops a node cleanly, starts it with another binary, and waits until all nodes are healthy.
    pub async fn restart_with(&mut self, id: NodeId, binary: &str) {
        let node = self.node_mut(id);
        node.signal(Signal::TERM);
        let exit = node.wait_for_exit(TIMEOUT).await;
        assert_eq!(exit, Some(true), "node {id} did not stop cleanly");
        node.replace_binary(Path::new(binary));
        node.start(false);
        self.wait_until_healthy(TIMEOUT).await;
    }
}
