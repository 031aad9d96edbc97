//! The part of the cluster view that routing depends on.
//!
//! The full view changes with every transaction. This subset changes only when a session may have
//! to leave its server.

use std::collections::BTreeSet;

use quorate_types::{ClusterView, Epoch, NodeId, NodeView, Role};
use tokio::sync::watch;

use crate::way::readers::Known;

/// A replica keeps its existing sessions until its lag exceeds the limit by this factor. Otherwise
/// a replica whose lag hovers around the limit would disconnect its sessions constantly.
const LAG_ENDS_SESSIONS: u64 = 2;

/// The current primary, its epoch and the healthy replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) primary: Option<NodeId>,
    pub(crate) epoch: Option<Epoch>,
    /// The replicas that are healthy enough to keep their read-only sessions.
    pub(crate) fit: BTreeSet<NodeId>,
}

impl Route {
    pub(crate) fn of(view: &ClusterView, max_lag_transactions: u64) -> Self {
        let bound = max_lag_transactions.saturating_mul(LAG_ENDS_SESSIONS);
        let fit = view
            .nodes
            .iter()
            .filter(|(_, node)| is_fit(node, bound))
            .map(|(id, _)| *id)
            .collect();
        Self {
            primary: view.primary,
            epoch: view.epoch,
            fit,
        }
    }
}

fn is_fit(node: &NodeView, max_lag_transactions: u64) -> bool {
    let is_fresh = !node.is_stale && node.lag_transactions <= max_lag_transactions;
    node.role == Role::Replica && node.healthy && is_fresh
}

/// Returns the replicas that can take a new session, best first.
///
/// Replicas on which the client already has sessions come first, because its sessions may depend on
/// each other (`KILL`, or the snapshots of a parallel dump). The local replica comes next, then the
/// others by ascending session count.
pub(crate) fn replicas(
    view: &ClusterView,
    local: Option<NodeId>,
    max_lag_transactions: u64,
    known: &Known<'_>,
) -> Vec<NodeId> {
    let keeps = max_lag_transactions.saturating_mul(LAG_ENDS_SESSIONS);
    let mut found: Vec<_> = view
        .nodes
        .iter()
        .map(|(id, node)| (!known.is_at_home(*id), id, node))
        .filter(|(is_new, _, node)| {
            is_fit(node, if *is_new { max_lag_transactions } else { keeps })
        })
        .map(|(is_new, id, node)| {
            // The view is slightly stale, so also use local counts. Otherwise a burst of
            // connections would all go to one replica.
            let sessions = node.sessions.max(known.sessions(*id));
            (is_new, Some(*id) != local, sessions, *id)
        })
        .collect();
    found.sort_unstable();
    found.into_iter().map(|(.., id)| id).collect()
}

/// Waits until the view shows that this epoch has ended.
///
/// A gate may open before this node has learned of its epoch, so a view that is older than the
/// epoch does not count as its end.
pub(crate) async fn epoch_over(mut route: watch::Receiver<Route>, epoch: Epoch) {
    let mut reached = false;
    loop {
        let known = route.borrow_and_update().epoch;
        if known > Some(epoch) || (reached && known != Some(epoch)) {
            return;
        }
        reached |= known == Some(epoch);
        if route.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests;
