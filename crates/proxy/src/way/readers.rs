//! Tracks which server each reading client is connected to, for load balancing and client affinity.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, OnceLock};

use quorate_types::NodeId;

use crate::RoleWatch;
use crate::fresh::FreshPort;
use crate::fresh::answers::Answers;
use crate::fresh::session::Terms;
use crate::locked::locked;
use crate::way::bound::leave;

/// Counts this proxy's read sessions per server and per client address. Clones are cheap and share
/// the counts.
#[derive(Clone, Default)]
pub(crate) struct Readers {
    /// The lock is never held across an await.
    seats: Arc<Mutex<Seats>>,
    fresh: Arc<OnceLock<Option<Arc<FreshPort>>>>,
}

#[derive(Debug, Default)]
struct Seats {
    /// The number of sessions that each node serves.
    of_node: BTreeMap<NodeId, u64>,
    of_client: BTreeMap<(IpAddr, NodeId), u64>,
}

/// The current session counts, as seen while choosing a server for one client.
pub(crate) struct Known<'a> {
    seats: &'a Seats,
    client: Option<IpAddr>,
}

impl Known<'_> {
    pub(crate) fn sessions(&self, node: NodeId) -> u64 {
        self.seats.of_node.get(&node).copied().unwrap_or(0)
    }

    /// Returns whether the client already has a session on this node.
    pub(crate) fn is_at_home(&self, node: NodeId) -> bool {
        self.client
            .is_some_and(|client| self.seats.of_client.contains_key(&(client, node)))
    }
}

/// A guard that counts one read session, or connection attempt, towards a node's load until it is
/// dropped.
pub(crate) struct Seat {
    readers: Readers,
    client: Option<IpAddr>,
    pub(crate) node: NodeId,
}

impl Readers {
    /// Creates the freshness requirement for a new session. Returns `None` if the node does not
    /// support fresh reads.
    pub(crate) fn terms(&self, role: &dyn RoleWatch, answers: &Arc<Answers>) -> Option<Arc<Terms>> {
        let new_port = |source| Arc::new(FreshPort::new(source, answers.clone()));
        let port = self.fresh.get_or_init(|| role.fresh_reads().map(new_port));
        let port = port.clone()?;
        Some(Arc::new(Terms::new(port)))
    }

    /// Reserves a slot on the node that `choose` returns. Choosing and counting happen under one
    /// lock, so that a client's concurrent connections go to the same server.
    pub(crate) fn take(
        &self,
        client: Option<IpAddr>,
        choose: impl FnOnce(&Known<'_>) -> Option<NodeId>,
    ) -> Option<Seat> {
        let mut seats = locked(&self.seats);
        let known = Known {
            seats: &seats,
            client,
        };
        let node = choose(&known)?;
        *seats.of_node.entry(node).or_default() += 1;
        if let Some(client) = client {
            *seats.of_client.entry((client, node)).or_default() += 1;
        }
        Some(Seat {
            readers: self.clone(),
            client,
            node,
        })
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut seats = locked(&self.readers.seats);
        leave(&mut seats.of_node, &self.node);
        if let Some(client) = self.client {
            leave(&mut seats.of_client, &(client, self.node));
        }
    }
}
