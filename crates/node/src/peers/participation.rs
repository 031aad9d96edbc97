//! Whether this node takes part in its cluster, as far as it knows.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

/// What the parts of a node that ask and those that show tell each other.
#[derive(Default)]
pub(crate) struct Participation {
    removed: watch::Sender<bool>,
    heard: AtomicBool,
    left_out: AtomicBool,
}

impl Participation {
    /// Its leader says that it was removed: it serves nothing, and stands for no election.
    pub(crate) fn is_removed(&self) -> bool {
        *self.removed.borrow()
    }

    /// Returns a receiver that follows [`Self::is_removed`].
    pub(crate) fn removed(&self) -> watch::Receiver<bool> {
        self.removed.subscribe()
    }

    /// Gives what it was before.
    pub(crate) fn set_removed(&self, removed: bool) -> bool {
        self.removed.send_replace(removed)
    }

    /// A leader is heard that has this node among its members.
    pub(crate) fn is_heard(&self) -> bool {
        self.heard.load(Ordering::Acquire)
    }

    pub(crate) fn set_heard(&self, heard: bool) {
        self.heard.store(heard, Ordering::Release);
    }

    /// A leader is heard whose members this node is not among: it was removed, or has yet to come.
    pub(crate) fn is_left_out(&self) -> bool {
        self.left_out.load(Ordering::Acquire)
    }

    pub(crate) fn set_left_out(&self, left_out: bool) {
        self.left_out.store(left_out, Ordering::Release);
    }
}
