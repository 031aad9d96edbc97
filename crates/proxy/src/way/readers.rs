//! Which server each client of a read-only port reads from.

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

/// The sessions of this node's read-only port. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Readers {
    /// Never held across an await.
    seats: Arc<Mutex<Seats>>,
    fresh: Arc<OnceLock<Option<Arc<FreshPort>>>>,
}

#[derive(Debug, Default)]
struct Seats {
    /// Sessions are counted by the node that serves them.
    of_node: BTreeMap<NodeId, u64>,
    of_client: BTreeMap<(IpAddr, NodeId), u64>,
}

/// What is known when a server is chosen for a client.
pub(crate) struct Known<'a> {
    seats: &'a Seats,
    client: Option<IpAddr>,
}

impl Known<'_> {
    pub(crate) fn sessions(&self, node: NodeId) -> u64 {
        self.seats.of_node.get(&node).copied().unwrap_or(0)
    }

    /// Whether the client has a session there.
    pub(crate) fn is_at_home(&self, node: NodeId) -> bool {
        self.client
            .is_some_and(|client| self.seats.of_client.contains_key(&(client, node)))
    }
}

/// A session of a client with a node, or an attempt at one, until dropped.
pub(crate) struct Seat {
    readers: Readers,
    client: Option<IpAddr>,
    pub(crate) node: NodeId,
}

impl Readers {
    /// What a new session asks for; none where nothing can tell what is new.
    pub(crate) fn terms(&self, role: &dyn RoleWatch, answers: &Arc<Answers>) -> Option<Arc<Terms>> {
        let new_port = |source| Arc::new(FreshPort::new(source, answers.clone()));
        let port = self.fresh.get_or_init(|| role.fresh_reads().map(new_port));
        let port = port.clone()?;
        Some(Arc::new(Terms::new(port)))
    }

    /// Takes the node that `choose` gives, in one step: connections that a client opens at the same
    /// moment go the same way.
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
