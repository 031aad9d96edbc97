//! The part of the cluster view that routing depends on.
//!
//! The full view changes with every transaction. This subset changes only when a session may have
//! to leave its server.

use std::collections::BTreeSet;

use quorate_types::{ClusterView, Epoch, NodeId, NodeView, Role};
use tokio::sync::watch;

use crate::backend::read_balancer::ReplicaSessionCountsView;

/// A replica keeps its existing sessions until its lag exceeds the limit by this factor. Otherwise
/// a replica whose lag hovers around the limit would disconnect its sessions constantly.
const LAG_EVICTION_FACTOR: u64 = 2;

/// The current primary, its epoch and the healthy replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoutingState {
    pub(crate) primary: Option<NodeId>,
    pub(crate) epoch: Option<Epoch>,
    /// See [`ClusterWatch::is_primary_silent`](crate::ClusterWatch::is_primary_silent).
    pub(crate) is_primary_silent: bool,
    /// The replicas that are healthy enough to keep their read-only sessions.
    pub(crate) healthy_replicas: BTreeSet<NodeId>,
    /// Those, and the replicas that only lag by too many transactions.
    pub(crate) serving_replicas: BTreeSet<NodeId>,
    /// The nodes that are shutting down. Sessions that only read leave their servers between
    /// transactions.
    pub(crate) stopping: BTreeSet<NodeId>,
    /// The drained nodes other than the primary. Sessions leave them as they leave a node that shuts down.
    pub(crate) drained: BTreeSet<NodeId>,
    pub(crate) reporting: BTreeSet<NodeId>,
}

impl RoutingState {
    /// Returns whether the node is a healthy replica that sessions need not leave.
    pub(crate) fn serves_reads(&self, node: NodeId) -> bool {
        self.healthy_replicas.contains(&node) && !self.must_leave(node)
    }

    /// Returns whether sessions that only read must leave the node's server between transactions.
    pub(crate) fn must_leave(&self, node: NodeId) -> bool {
        self.stopping.contains(&node) || self.drained.contains(&node)
    }

    pub(crate) fn has_replica_for_applications(&self) -> bool {
        let mut replicas = self.healthy_replicas.difference(&self.reporting);
        replicas.any(|node| !self.must_leave(*node))
    }

    pub(crate) fn from_view(view: &ClusterView, max_lag_transactions: u64) -> Self {
        let eviction_lag = max_lag_transactions.saturating_mul(LAG_EVICTION_FACTOR);
        let replicas_within = |max_lag| {
            // A new primary's last report may still describe it as a replica.
            let others = view
                .nodes
                .iter()
                .filter(|(id, _)| view.primary != Some(**id));
            let serving = others.filter(|(_, node)| can_serve_reads(node, max_lag));
            serving.map(|(id, _)| *id).collect()
        };
        let select = |is_selected: fn(&NodeView) -> bool| {
            let selected = view.nodes.iter().filter(move |(_, node)| is_selected(node));
            selected.map(|(id, _)| *id)
        };
        Self {
            stopping: select(|node| node.is_stopping).collect(),
            drained: select(|node| node.placement.is_drained)
                .filter(|id| view.primary != Some(*id))
                .collect(),
            reporting: select(|node| node.placement.is_reporting).collect(),
            primary: view.primary,
            epoch: view.epoch,
            is_primary_silent: false,
            healthy_replicas: replicas_within(eviction_lag),
            serving_replicas: replicas_within(u64::MAX),
        }
    }
}

fn can_serve_reads(node: &NodeView, max_lag_transactions: u64) -> bool {
    let is_fresh = node.placement.is_reporting
        || !node.is_stale && node.lag_transactions <= max_lag_transactions;
    node.role == Role::Replica && node.has_trusted_server() && is_fresh
}

/// Returns the replicas that can take a new session, best first. They include the reporting replicas.
///
/// Replicas on which the client already has sessions come first, because its sessions may depend on
/// each other (`KILL`, or the snapshots of a parallel dump). The local replica comes next, then the
/// others by ascending session count, and last those that are at their connection limit.
pub(crate) fn ranked_replicas(
    view: &ClusterView,
    local: Option<NodeId>,
    max_lag_transactions: u64,
    load: &ReplicaSessionCountsView<'_>,
) -> Vec<NodeId> {
    let eviction_lag = max_lag_transactions.saturating_mul(LAG_EVICTION_FACTOR);
    let mut ranked: Vec<_> = view
        .nodes
        .iter()
        .filter(|(id, node)| {
            !node.is_stopping && !node.placement.is_drained && view.primary != Some(**id)
        })
        .map(|(id, node)| (!load.has_client_session(*id), id, node))
        .filter(|(is_new, _, node)| {
            can_serve_reads(
                node,
                if *is_new {
                    max_lag_transactions
                } else {
                    eviction_lag
                },
            )
        })
        .map(|(is_new, id, node)| {
            // The view is slightly stale, so also use local counts. Otherwise a burst of
            // connections would all go to one replica.
            let sessions = node.sessions.max(load.sessions(*id));
            let is_full = !node.service.admits_clients();
            (is_new, is_full, Some(*id) != local, sessions, *id)
        })
        .collect();
    ranked.sort_unstable();
    ranked.into_iter().map(|(.., id)| id).collect()
}

/// Waits until the view shows that this epoch has ended, or that its primary is silent.
///
/// A gate may open before this node has learned of its epoch, so a view that is older than the
/// epoch does not count as its end.
pub(crate) async fn wait_for_primary_loss(mut route: watch::Receiver<RoutingState>, epoch: Epoch) {
    let mut reached = false;
    loop {
        let (current, is_silent) = {
            let route = route.borrow_and_update();
            (route.epoch, route.is_primary_silent)
        };
        let is_lost = match current == Some(epoch) {
            true => is_silent,
            false => reached || current > Some(epoch),
        };
        if is_lost {
            return;
        }
        reached |= current == Some(epoch);
        if route.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests;
