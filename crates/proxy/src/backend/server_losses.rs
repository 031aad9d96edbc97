//! Remembers the servers that were lost without a plan and are not healthy again yet, as the cluster view shows them.

use std::collections::BTreeSet;

use quorate_types::{ClusterView, NodeId, Role};

#[derive(Debug, Default)]
pub(crate) struct ServerLosses {
    /// The nodes whose servers run, and are not being shut down.
    running: BTreeSet<NodeId>,
    lost: BTreeSet<NodeId>,
}

impl ServerLosses {
    pub(crate) fn on_view(&mut self, view: &ClusterView) {
        // A member that was removed never becomes healthy.
        self.lost
            .retain(|id| view.nodes.get(id).is_some_and(|node| !node.healthy));
        for (id, node) in &view.nodes {
            if node.is_stopping || matches!(node.role, Role::Witness | Role::Cloning) {
                self.running.remove(id);
            } else if !matches!(node.role, Role::Down | Role::Repairing) {
                self.running.insert(*id);
            } else if self.running.remove(id) {
                self.lost.insert(*id);
            }
        }
    }

    /// Returns whether no other server is lost, which might have the same cause.
    pub(crate) fn is_only_loss(&self, node: NodeId) -> bool {
        self.lost.iter().all(|lost| *lost == node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unplanned_loss_counts_until_the_server_is_healthy() {
        let (mut losses, mut view) = (ServerLosses::default(), ClusterView::default());
        // Each change of a node is followed by the question about node 1.
        for (step, (id, role, healthy, is_stopping, expected)) in [
            (2, Role::Down, false, false, true),
            (2, Role::Replica, true, false, true),
            (2, Role::Replica, true, true, true),
            (2, Role::Down, false, false, true),
            (1, Role::Primary, true, false, true),
            (1, Role::Down, false, false, true),
            (2, Role::Primary, true, false, true),
            (2, Role::Repairing, false, false, false),
            (2, Role::Cloning, false, false, false),
            (2, Role::Replica, false, false, false),
            (2, Role::Replica, true, false, true),
            (2, Role::Down, false, false, false),
        ]
        .into_iter()
        .enumerate()
        {
            let node = view.nodes.entry(NodeId(id)).or_default();
            (node.role, node.healthy, node.is_stopping) = (role, healthy, is_stopping);
            losses.on_view(&view);
            assert_eq!(losses.is_only_loss(NodeId(1)), expected, "step {step}");
        }
        view.nodes.remove(&NodeId(2));
        losses.on_view(&view);
        assert!(losses.is_only_loss(NodeId(1)));
    }
}
