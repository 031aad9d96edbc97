//! The fault in which a node restarts with old data, as after the restore of a VM snapshot.

use quorate_tests::{Cluster, Signal};
use quorate_types::NodeId;

use crate::faults::{FaultInjector, pause_node, resume_sidecar, start_if_down};

impl FaultInjector {
    /// Restores a random node from a disk image.
    ///
    /// One of the other two nodes may be paused beforehand, so that it misses writes. The third may
    /// be down when the restored node starts. In that case, the only node with all acknowledged
    /// writes is unavailable.
    pub(crate) async fn restore_from_image(&mut self, cluster: &mut Cluster) {
        let primary = cluster.primary().await;
        let ids: Vec<NodeId> = cluster.nodes.keys().copied().collect();
        let mut order = ids.clone();
        order.rotate_left(self.random.below(ids.len() as u64) as usize);
        if self.random.below(2) == 0 {
            order.swap(1, 2);
        }
        if primary == Some(order[0]) && self.random.below(4) != 0 {
            order.rotate_left(1);
        }
        let [node, paused, killed] = order[..] else {
            return;
        };
        let (should_pause, should_kill) = (self.random.below(4) != 0, self.random.below(4) != 0);
        let take_new_image = self.random.below(3) != 0 || !self.images.contains(node);
        let pauses = [(500, 4000), (1000, 5000), (6000, 12_000)];
        let [after_image, before_restore, after_restore] =
            pauses.map(|(min_ms, max_ms)| self.random_duration(min_ms, max_ms));
        if take_new_image {
            self.log(&format!("taking a disk image of node {node}"));
            self.images.take(cluster, node);
            tokio::time::sleep(after_image).await;
        }
        if !self.images.contains(node) {
            return;
        }
        self.image_restores += 1;
        self.clone_causes.lost_data.insert(node);
        if should_pause {
            self.log(&format!("pausing node {paused}"));
            pause_node(cluster, paused);
        }
        tokio::time::sleep(before_restore).await;
        cluster.kill_node(node).await;
        if should_kill {
            cluster.kill_node(killed).await;
        }
        let state = if should_kill { "is down" } else { "stays up" };
        self.log(&format!(
            "restoring node {node} from its disk image while node {killed} {state}"
        ));
        self.images.restore(cluster, node);
        start_if_down(cluster, node);
        resume_sidecar(cluster, paused);
        cluster.node(paused).try_signal_mysqld(Signal::CONT);
        tokio::time::sleep(after_restore).await;
        start_if_down(cluster, killed);
        self.log("fault ended");
    }
}
