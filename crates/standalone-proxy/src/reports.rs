//! Combines the nodes' reports into one view of the cluster.
//!
//! The epoch never goes back: sessions take any other epoch for the loss of their primary.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_proxy::StoredPrograms;
use quorate_types::{ClusterId, ClusterView, LogIndex, NodeId, NodeView};
use quorate_wire::v1::{ProxyView, proxy_view};
use quorate_wire::{placement_from_wire, role_from_wire};
use tokio::time::Instant;

/// The latest report of one node.
pub(crate) struct NodeReport {
    pub(crate) view: ProxyView,
    pub(crate) received_at: Instant,
    pub(crate) is_connected: bool,
    /// Whether the stream has ended, and an attempt to open another has failed.
    pub(crate) is_unreachable: bool,
    pub(crate) programs: Arc<StoredPrograms>,
}

impl NodeReport {
    pub(crate) fn is_stopping(&self) -> bool {
        self.view
            .nodes
            .iter()
            .any(|node| node.id == self.view.node && node.is_stopping)
    }
}

#[derive(Default)]
pub(crate) struct NodeReports {
    pub(crate) by_node: BTreeMap<NodeId, NodeReport>,
    /// Why the last stream from each node has failed, until the next one works.
    pub(crate) problems: BTreeMap<NodeId, String>,
    /// The report with the highest applied index so far.
    pub(crate) newest: Option<ProxyView>,
}

impl NodeReports {
    /// Stores a report. Returns false if it is from another cluster than the first one.
    pub(crate) fn insert(&mut self, view: ProxyView, programs: Arc<StoredPrograms>) -> bool {
        let newest = self.newest.get_or_insert_with(|| view.clone());
        if view.cluster_id != newest.cluster_id {
            return false;
        }
        if view.applied_index > newest.applied_index {
            newest.clone_from(&view);
        }
        self.problems.remove(&NodeId(view.node));
        self.by_node.insert(
            NodeId(view.node),
            NodeReport {
                view,
                received_at: Instant::now(),
                is_connected: true,
                is_unreachable: false,
                programs,
            },
        );
        true
    }

    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.by_node
            .get(&node)
            .is_some_and(|report| report.is_connected)
    }

    /// Returns the reports of the connected nodes, the best informed first. An isolated node treats all others as down.
    pub(crate) fn ranked(&self) -> Vec<&NodeReport> {
        let mut connected: Vec<_> = self
            .by_node
            .values()
            .filter(|report| report.is_connected)
            .collect();
        let epoch = self.newest.as_ref().and_then(|newest| newest.epoch);
        connected.sort_by_key(|NodeReport { view, .. }| {
            Reverse((
                view.epoch == epoch,
                view.has_leader_contact,
                view.primary == Some(view.node),
            ))
        });
        connected
    }

    pub(crate) fn view(&self) -> ClusterView {
        let Some(newest) = &self.newest else {
            return ClusterView::default();
        };
        let source = self.ranked().first().map_or(newest, |report| &report.view);
        ClusterView {
            cluster: Some(ClusterId(newest.cluster_id)),
            applied: LogIndex(newest.applied_index),
            epoch: newest.epoch.map(Into::into),
            primary: newest.primary.map(NodeId),
            nodes: source
                .nodes
                .iter()
                .map(|node| (NodeId(node.id), self.node_view(node)))
                .collect(),
            ..ClusterView::default()
        }
    }

    /// Describes a node as down if this proxy cannot reach it, whatever the others report.
    fn node_view(&self, node: &proxy_view::Node) -> NodeView {
        let Some(own) = self
            .by_node
            .get(&NodeId(node.id))
            .filter(|own| own.is_connected)
        else {
            return NodeView::default();
        };
        let mut view = NodeView {
            role: role_from_wire(node.role).unwrap_or_default(),
            healthy: node.is_fit,
            is_stopping: own.is_stopping(),
            lag_transactions: node.lag_transactions,
            sessions: node.sessions,
            placement: placement_from_wire(node.placement),
            ..NodeView::default()
        };
        if node.is_full {
            view.service.login_problem = "the server admits no clients".to_owned();
        }
        view
    }
}

#[cfg(test)]
mod tests {
    use quorate_wire::v1::LogId;

    use super::*;

    /// A report in which the reporting node is the primary, and the only healthy node.
    fn report(node: u64, index: u64) -> ProxyView {
        let nodes = [1, 2]
            .map(|id| proxy_view::Node {
                id,
                is_fit: id == node,
                ..Default::default()
            })
            .into();
        ProxyView {
            node,
            applied_index: index,
            epoch: Some(LogId {
                index,
                ..Default::default()
            }),
            primary: Some(node),
            nodes,
            ..Default::default()
        }
    }

    #[test]
    fn deposed_primary_and_another_cluster_cannot_change_the_view() {
        let mut reports = NodeReports::default();
        for (node, index) in [(1, 5), (2, 9), (1, 5)] {
            assert!(reports.insert(report(node, index), Arc::default()));
        }
        assert!(!reports.insert(
            ProxyView {
                cluster_id: 7,
                ..report(1, 99)
            },
            Arc::default()
        ));
        let before = reports.view();
        assert!(before.primary == Some(NodeId(2)) && before.nodes[&NodeId(2)].healthy);
        reports.by_node.remove(&NodeId(2));
        assert_eq!(reports.view().epoch, before.epoch);
    }
}
