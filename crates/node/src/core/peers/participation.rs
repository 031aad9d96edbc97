//! Tracks whether this node is in contact with a Raft leader that counts it as a member.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

/// This node's membership and leader contact, as flags that are shared between the join loop, the
/// status and role control.
#[derive(Default)]
pub(crate) struct LocalMembershipFlags {
    removed: watch::Sender<bool>,
    leader_contact: AtomicBool,
    excluded: AtomicBool,
}

impl LocalMembershipFlags {
    /// Returns whether the Raft leader reported this node as removed. A removed node serves no
    /// clients and stands for no election.
    pub(crate) fn is_removed(&self) -> bool {
        *self.removed.borrow()
    }

    /// Returns a receiver that follows [`Self::is_removed`].
    pub(crate) fn watch_removed(&self) -> watch::Receiver<bool> {
        self.removed.subscribe()
    }

    /// Sets whether this node was removed, and returns the previous value.
    pub(crate) fn set_removed(&self, removed: bool) -> bool {
        self.removed.send_replace(removed)
    }

    /// Returns whether this node is in contact with a Raft leader that counts it as a member.
    pub(crate) fn has_leader_contact(&self) -> bool {
        self.leader_contact.load(Ordering::Acquire)
    }

    pub(crate) fn set_leader_contact(&self, leader_contact: bool) {
        self.leader_contact.store(leader_contact, Ordering::Release);
    }

    /// Returns whether a current Raft leader omits this node from its members, because the node was
    /// removed or has not joined yet.
    pub(crate) fn is_excluded(&self) -> bool {
        self.excluded.load(Ordering::Acquire)
    }

    pub(crate) fn set_excluded(&self, excluded: bool) {
        self.excluded.store(excluded, Ordering::Release);
    }
}
