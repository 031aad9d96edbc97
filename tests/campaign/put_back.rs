//! The fault in which a node restarts with old data, as after the restore of a VM snapshot.

use quorate_tests::{Cluster, Signal};
use quorate_types::NodeId;

use crate::faults::{Faults, go_on, stand_still, start};

impl Faults {
    /// Restores a random node from a disk image.
    ///
    /// One of the other two nodes may be paused beforehand, so that it misses writes. The third may
    /// be down when the restored node starts. In that case, the only node with all acknowledged
    /// writes is unavailable.
    pub(crate) async fn put_back(&mut self, cluster: &mut Cluster) {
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
        let [node, away, lost] = order[..] else {
            return;
        };
        let (is_away, is_lost) = (self.random.below(4) != 0, self.random.below(4) != 0);
        let is_fresh = self.random.below(3) != 0 || !self.images.has(node);
        let pauses = [(500, 4000), (1000, 5000), (6000, 12_000)];
        let [before, without, after] = pauses.map(|(least, most)| self.between(least, most));
        if is_fresh {
            self.say(&format!("taking a disk image of node {node}"));
            self.images.take(cluster, node);
            tokio::time::sleep(before).await;
        }
        if !self.images.has(node) {
            return;
        }
        self.put_back += 1;
        self.clone_causes.lost_data.insert(node);
        if is_away {
            self.say(&format!("pausing node {away}"));
            stand_still(cluster, away);
        }
        tokio::time::sleep(without).await;
        cluster.kill_node(node).await;
        if is_lost {
            cluster.kill_node(lost).await;
        }
        let gone = if is_lost { "is down" } else { "stays up" };
        self.say(&format!("restoring node {node} from its disk image while node {lost} {gone}"));
        self.images.put_back(cluster, node);
        start(cluster, node);
        go_on(cluster, away);
        cluster.node(away).try_signal_mysqld(Signal::CONT);
        tokio::time::sleep(after).await;
        start(cluster, lost);
        self.say("fault ended");
    }
}
