//! Prometheus histograms for the latency and batching of Raft log writes. The node adds them to its
//! own registry.

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

use crate::activity::SyncTimer;

/// Metric name for the time from appending an entry in memory until it is synced to this node's
/// disk.
pub const LOG_SYNCED: &str = "quorate_log_synced";
/// Metric name for the time from proposing an entry on this node until it is committed.
pub const LOG_COMMITTED: &str = "quorate_log_committed";
/// Metric name for the time from proposing an entry on this node until it is applied.
pub const LOG_APPLIED: &str = "quorate_log_applied";
/// Metric name for the duration of writing and syncing one group of log write requests.
pub const LOG_SYNC: &str = "quorate_log_sync";
/// Metric name for the number of write requests that one sync made durable.
pub const LOG_GROUP: &str = "quorate_log_group_requests";

/// The histograms of one node's Raft log. Clones share the same histograms.
#[derive(Clone, Debug)]
pub struct ConsensusMetrics(Arc<LogHistograms>);

#[derive(Debug)]
struct LogHistograms {
    synced: Histogram,
    committed: Histogram,
    applied: Histogram,
    sync: Histogram,
    group: Histogram,
    sync_timer: SyncTimer,
}

impl Default for ConsensusMetrics {
    fn default() -> Self {
        // Buckets from 50 us (a sync on a fast disk) to 0.8 s (an outage, from a client's point of
        // view).
        let seconds = || Histogram::new(exponential_buckets(50e-6, 2.0, 15));
        Self(Arc::new(LogHistograms {
            synced: seconds(),
            committed: seconds(),
            applied: seconds(),
            sync: seconds(),
            group: Histogram::new(exponential_buckets(1.0, 2.0, 11)),
            sync_timer: SyncTimer::default(),
        }))
    }
}

impl ConsensusMetrics {
    /// Adds the histograms to `registry`, which appends the unit to the names of the latency
    /// metrics.
    pub fn register(&self, registry: &mut Registry) {
        let timings = [
            (
                LOG_SYNCED,
                "Time from appending a Raft log entry until it is synced to this node's disk",
                &self.0.synced,
            ),
            (
                LOG_COMMITTED,
                "Time from proposing a Raft log entry on this node until a quorum has \
                 committed it",
                &self.0.committed,
            ),
            (
                LOG_APPLIED,
                "Time from proposing a Raft log entry on this node until this node has \
                 applied it",
                &self.0.applied,
            ),
            (
                LOG_SYNC,
                "Duration of one batched write and sync of the Raft log",
                &self.0.sync,
            ),
        ];
        for (name, help, histogram) in timings {
            registry.register_with_unit(name, help, Unit::Seconds, histogram.clone());
        }
        registry.register(
            LOG_GROUP,
            "Number of Raft log write requests made durable by one sync",
            self.0.group.clone(),
        );
    }

    pub(crate) fn sync_timer(&self) -> &SyncTimer {
        &self.0.sync_timer
    }

    pub(crate) fn on_synced(&self, latency: Duration) {
        self.0.synced.observe(latency.as_secs_f64());
    }

    pub(crate) fn on_committed(&self, latency: Duration) {
        self.0.committed.observe(latency.as_secs_f64());
    }

    pub(crate) fn on_applied(&self, latency: Duration) {
        self.0.applied.observe(latency.as_secs_f64());
    }

    pub(crate) fn on_group(&self, requests: usize, duration: Duration) {
        self.0.sync.observe(duration.as_secs_f64());
        self.0.group.observe(requests as f64);
    }
}
