//! Measures the work that commits are waiting for: syncs of a disk, and proposals that are not applied yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Times the synced writes of one writer, for one reader. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct SyncTimer(Arc<Mutex<SyncTotals>>);

#[derive(Debug, Default)]
struct SyncTotals {
    running_since: Option<Instant>,
    count: u32,
    total: Duration,
    longest: Duration,
}

/// The syncs of a disk since the previous sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncSample {
    /// The age of the sync that is running, or zero.
    pub waiting: Duration,
    /// The mean duration of the syncs that have finished, if any have.
    pub mean: Option<Duration>,
    /// The longest duration of those, or zero.
    pub longest: Duration,
}

impl SyncTimer {
    pub fn start(&self) {
        self.0.lock().running_since = Some(Instant::now());
    }

    pub fn finish(&self) {
        let mut totals = self.0.lock();
        if let Some(since) = totals.running_since.take() {
            let duration = since.elapsed();
            totals.count = totals.count.saturating_add(1);
            totals.total += duration;
            totals.longest = totals.longest.max(duration);
        }
    }

    /// Returns the syncs since the previous call.
    #[must_use]
    pub fn take_sample(&self) -> SyncSample {
        let mut totals = self.0.lock();
        let running_since = totals.running_since;
        let finished = std::mem::take(&mut *totals);
        totals.running_since = running_since;
        SyncSample {
            waiting: running_since.map_or(Duration::ZERO, |since| since.elapsed()),
            mean: finished.total.checked_div(finished.count),
            longest: finished.longest,
        }
    }
}

/// The total size of this node's proposals whose outcome is not known yet. Clones share the same count.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProposedBytes(Arc<AtomicU64>);

/// Counts one proposal in [`ProposedBytes`] until it is dropped.
pub(crate) struct ProposedBytesGuard(ProposedBytes, u64);

impl ProposedBytes {
    pub(crate) fn add(&self, bytes: usize) -> ProposedBytesGuard {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
        ProposedBytesGuard(self.clone(), bytes as u64)
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Drop for ProposedBytesGuard {
    fn drop(&mut self) {
        self.0.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}
