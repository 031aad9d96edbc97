//! The read-only sessions of this proxy that hold table locks, and their servers.
//!
//! A parallel dump locks the tables in one connection, starts a snapshot in each of the others, and
//! unlocks. The snapshots are equal only if all of that happens on one server.

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_types::NodeId;

use crate::client_process::ClientProcess;

#[derive(Debug)]
pub(crate) struct LockHolder {
    pub(crate) client: ClientProcess,
    pub(crate) server: NodeId,
    /// Whether the lock is that of `FLUSH TABLES WITH READ LOCK`.
    pub(crate) is_global: bool,
}

/// Clones share the list, which has the oldest holder first.
#[derive(Clone, Debug, Default)]
pub(crate) struct LockHolders(Arc<Mutex<Vec<Arc<LockHolder>>>>);

/// Keeps a holder in the list until it is dropped.
pub(crate) struct LockHolderGuard {
    holders: LockHolders,
    holder: Arc<LockHolder>,
}

impl LockHolders {
    pub(crate) fn add(&self, holder: LockHolder) -> LockHolderGuard {
        let holder = Arc::new(holder);
        self.0.lock().push(holder.clone());
        let holders = self.clone();
        LockHolderGuard { holders, holder }
    }

    /// Returns the server on which this process holds locks.
    pub(crate) fn server_of(&self, client: &ClientProcess) -> Option<NodeId> {
        self.find(|holder| holder.client == *client)
    }

    /// Returns the server on which any process at this address has locked all tables.
    pub(crate) fn server_locked_from(&self, address: Option<IpAddr>) -> Option<NodeId> {
        let address = address.map(|address| address.to_canonical());
        self.find(|holder| holder.is_global && holder.client.address == address)
    }

    fn find(&self, is_match: impl Fn(&LockHolder) -> bool) -> Option<NodeId> {
        let holders = self.0.lock();
        let found = holders.iter().find(|holder| is_match(holder));
        found.map(|holder| holder.server)
    }
}

impl Drop for LockHolderGuard {
    fn drop(&mut self) {
        self.holders
            .0
            .lock()
            .retain(|holder| !Arc::ptr_eq(holder, &self.holder));
    }
}
