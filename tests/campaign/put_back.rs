//! A node that returns with folders from earlier, as from a snapshot of its machine.

use quorate_tests::{Cluster, Signal};
use quorate_types::NodeId;

use crate::faults::{Faults, go_on, stand_still, start};

impl Faults {
    /// Puts a node back from an image. Of the two others one may have been away while clients went on,
    /// and the other be gone when the node returns: then only that one has what was acknowledged.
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
            self.say(&format!("image of node {node}"));
            self.images.take(cluster, node);
            tokio::time::sleep(before).await;
        }
        if !self.images.has(node) {
            return;
        }
        self.put_back += 1;
        self.clone_causes.lost_data.insert(node);
        if is_away {
            self.say(&format!("node {away} stands still"));
            stand_still(cluster, away);
        }
        tokio::time::sleep(without).await;
        cluster.kill_node(node).await;
        if is_lost {
            cluster.kill_node(lost).await;
        }
        let gone = if is_lost { "is gone" } else { "stays" };
        self.say(&format!("node {node} is put back, node {lost} {gone}"));
        self.images.put_back(cluster, node);
        start(cluster, node);
        go_on(cluster, away);
        cluster.node(away).try_signal_mysqld(Signal::CONT);
        tokio::time::sleep(after).await;
        start(cluster, lost);
        self.say("over");
    }
}
