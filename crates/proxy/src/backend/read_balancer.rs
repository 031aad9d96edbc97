//! Tracks which server each reading client is connected to, for load balancing and client affinity.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_types::NodeId;

use crate::ClusterWatch;
use crate::backend::pinned::decrement;
use crate::fresh::ReplicaCatchUpWaiter;
use crate::fresh::commit_tracker::ClientCommitTracker;
use crate::fresh::session::SessionReadFreshness;

/// Counts this proxy's read sessions per server and per client address. Clones are cheap and share
/// the counts.
#[derive(Clone, Default)]
pub(crate) struct ReadBalancer {
    /// The lock is never held across an await.
    counts: Arc<Mutex<ReadSessionCounts>>,
    fresh: Arc<OnceLock<Option<Arc<ReplicaCatchUpWaiter>>>>,
}

#[derive(Debug, Default)]
struct ReadSessionCounts {
    /// The number of sessions that each node serves.
    by_node: BTreeMap<NodeId, u64>,
    by_client: BTreeMap<(IpAddr, NodeId), u64>,
}

/// The current session counts, as seen while choosing a server for one client.
pub(crate) struct ReplicaSessionCountsView<'a> {
    counts: &'a ReadSessionCounts,
    client: Option<IpAddr>,
}

impl ReplicaSessionCountsView<'_> {
    pub(crate) fn sessions(&self, node: NodeId) -> u64 {
        self.counts.by_node.get(&node).copied().unwrap_or(0)
    }

    /// Returns whether the client already has a session on this node.
    pub(crate) fn has_client_session(&self, node: NodeId) -> bool {
        self.client
            .is_some_and(|client| self.counts.by_client.contains_key(&(client, node)))
    }
}

/// A guard that counts one read session, or connection attempt, towards a node's load until it is
/// dropped.
pub(crate) struct ReadSessionCountGuard {
    balancer: ReadBalancer,
    client: Option<IpAddr>,
    pub(crate) node: NodeId,
}

impl ReadBalancer {
    /// Creates the freshness requirement for a new session. Returns `None` if the node does not
    /// support fresh reads.
    pub(crate) fn new_session_freshness(
        &self,
        role: &dyn ClusterWatch,
        commit_tracker: &Arc<ClientCommitTracker>,
    ) -> Option<Arc<SessionReadFreshness>> {
        let new_coordinator =
            |source| Arc::new(ReplicaCatchUpWaiter::new(source, commit_tracker.clone()));
        let coordinator = self
            .fresh
            .get_or_init(|| role.fresh_reads().map(new_coordinator));
        let coordinator = coordinator.clone()?;
        Some(Arc::new(SessionReadFreshness::new(coordinator)))
    }

    /// Reserves a slot on the node that `choose` returns. Choosing and counting happen under one
    /// lock, so that a client's concurrent connections go to the same server.
    pub(crate) fn reserve(
        &self,
        client: Option<IpAddr>,
        choose: impl FnOnce(&ReplicaSessionCountsView<'_>) -> Option<NodeId>,
    ) -> Option<ReadSessionCountGuard> {
        let mut counts = self.counts.lock();
        let load = ReplicaSessionCountsView {
            counts: &counts,
            client,
        };
        let node = choose(&load)?;
        *counts.by_node.entry(node).or_default() += 1;
        if let Some(client) = client {
            *counts.by_client.entry((client, node)).or_default() += 1;
        }
        Some(ReadSessionCountGuard {
            balancer: self.clone(),
            client,
            node,
        })
    }
}

impl Drop for ReadSessionCountGuard {
    fn drop(&mut self) {
        let mut counts = self.balancer.counts.lock();
        decrement(&mut counts.by_node, &self.node);
        if let Some(client) = self.client {
            decrement(&mut counts.by_client, &(client, self.node));
        }
    }
}
