//! The progress counter with which the Raft leader detects a stalled clone.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A counter that keeps increasing while a clone makes progress. It is reported to the Raft leader.
#[derive(Default)]
pub(super) struct Progress {
    received_bytes: Arc<AtomicU64>,
    /// Seconds spent in steps that do not depend on the donor. Those steps have their own timeouts.
    local: AtomicU64,
    waits_for_donor: AtomicBool,
}

impl Progress {
    /// Returns the counter to which the tunnel adds the bytes received from the donor.
    pub(super) fn counter(&self) -> Arc<AtomicU64> {
        self.received_bytes.clone()
    }

    pub(super) fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn wait_for_donor(&self, waits: bool) {
        self.waits_for_donor.store(waits, Ordering::Relaxed);
    }

    /// Returns the current value, which advances by one per call unless the clone is waiting for
    /// the donor. Must be called once per second.
    pub(super) fn number(&self) -> u64 {
        if !self.waits_for_donor.load(Ordering::Relaxed) {
            self.local.fetch_add(1, Ordering::Relaxed);
        }
        self.received_bytes() + self.local.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_changes_by_itself_only_while_no_donor_is_waited_for() {
        let progress = Progress::default();
        assert!(progress.number() < progress.number());
        progress.wait_for_donor(true);
        let before = progress.number();
        assert_eq!(progress.number(), before);
        progress.counter().fetch_add(1, Ordering::Relaxed);
        assert!(progress.number() > before);
    }
}
