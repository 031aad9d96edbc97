//! The handle with which the owner of an accepted connection exempts it from eviction.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::task::AtomicWaker;

/// A connection's place among the pending connections of its listener. Its methods do nothing if
/// the listener has no limit. See [`crate::limit_pending`].
#[derive(Clone, Debug, Default)]
pub struct PendingSlot(pub(crate) Option<Arc<PendingState>>);

impl PendingSlot {
    /// Marks the connection as established, so that it is neither counted nor evicted.
    pub fn release(&self) {
        if let Some(state) = &self.0 {
            state.release();
        }
    }

    /// Releases the connection when it next receives data. This is for connections that are passed
    /// to a library which does not report the end of its handshake.
    pub fn release_on_input(&self) {
        if let Some(state) = &self.0 {
            state.releases_on_input.store(true, Ordering::SeqCst);
        }
    }
}

/// The state that a pending connection shares with its listener.
#[derive(Debug, Default)]
pub(crate) struct PendingState {
    is_released: AtomicBool,
    pub(crate) releases_on_input: AtomicBool,
    pub(crate) is_evicted: AtomicBool,
    /// The task that last used the connection.
    pub(crate) waker: AtomicWaker,
}

impl PendingState {
    pub(crate) fn release(&self) {
        self.is_released.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_released(&self) -> bool {
        self.is_released.load(Ordering::SeqCst)
    }
}
