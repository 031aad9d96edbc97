//! The progress counter with which the Raft leader detects a stalled clone.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A counter that keeps increasing while a clone makes progress. It is reported to the Raft leader.
#[derive(Default)]
pub(super) struct CloneProgressCounter {
    received_bytes: Arc<AtomicU64>,
    /// Seconds spent in steps that do not depend on the donor. Those steps have their own timeouts.
    local_seconds: AtomicU64,
    waits_for_donor: AtomicBool,
    /// The total bytes ever written to the Raft log, when the copy last included new transactions.
    log_bytes_at_copy_end: AtomicU64,
}

impl CloneProgressCounter {
    /// Returns the counter to which the tunnel adds the bytes received from the donor.
    pub(super) fn byte_counter(&self) -> Arc<AtomicU64> {
        self.received_bytes.clone()
    }

    pub(super) fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn set_waiting_for_donor(&self, waits: bool) {
        self.waits_for_donor.store(waits, Ordering::Relaxed);
    }

    pub(super) fn extend_copy_end(&self, log_bytes: u64) {
        self.log_bytes_at_copy_end
            .store(log_bytes, Ordering::Relaxed);
    }

    pub(super) fn log_bytes_at_copy_end(&self) -> u64 {
        self.log_bytes_at_copy_end.load(Ordering::Relaxed)
    }

    /// Returns the current value, which advances by one per call unless the clone is waiting for
    /// the donor. Must be called once per second.
    pub(super) fn tick(&self) -> u64 {
        if !self.waits_for_donor.load(Ordering::Relaxed) {
            self.local_seconds.fetch_add(1, Ordering::Relaxed);
        }
        self.received_bytes() + self.local_seconds.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advances_with_time_unless_waiting_for_donor() {
        let progress = CloneProgressCounter::default();
        assert!(progress.tick() < progress.tick());
        progress.set_waiting_for_donor(true);
        let before = progress.tick();
        assert_eq!(progress.tick(), before);
        progress.byte_counter().fetch_add(1, Ordering::Relaxed);
        assert!(progress.tick() > before);
    }
}
