//! Prometheus metrics for the size and retention of the Raft log.

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use quorate_types::{LogIndex, RaftLogStats};

#[derive(Debug, Default)]
pub(crate) struct RaftLogMetrics {
    first: Gauge,
    last: Gauge,
    purged: Gauge,
    retained: Gauge,
    disk: Gauge,
    free: Gauge,
    budget: Gauge,
    age: Gauge,
    full: Gauge,
}

impl RaftLogMetrics {
    /// Returns the last measured free space on the log's disk, if there is a measurement.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        u64::try_from(self.free.get())
            .ok()
            .filter(|bytes| *bytes > 0)
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        for (name, help, gauge) in [
            (
                "quorate_log_first_index",
                "Index of the first retained Raft log entry",
                &self.first,
            ),
            (
                "quorate_log_last_index",
                "Index of the last Raft log entry",
                &self.last,
            ),
            (
                "quorate_log_purged_index",
                "Index up to which the cluster has agreed to purge the Raft log",
                &self.purged,
            ),
            (
                "quorate_log_full",
                "1 if writes are stopped because the Raft log is close to its size budget",
                &self.full,
            ),
        ] {
            registry.register(name, help, gauge.clone());
        }
        for (name, help, unit, gauge) in [
            (
                "quorate_log_retained",
                "Total size of the retained Raft log entries",
                Unit::Bytes,
                &self.retained,
            ),
            (
                "quorate_log_disk",
                "Size of the Raft log's files on disk",
                Unit::Bytes,
                &self.disk,
            ),
            (
                "quorate_log_free",
                "Free space on the file system of the Raft log",
                Unit::Bytes,
                &self.free,
            ),
            (
                "quorate_log_budget",
                "Size budget for Raft log entries; writes stop at 80 % of it",
                Unit::Bytes,
                &self.budget,
            ),
            (
                "quorate_log_age",
                "Age of the oldest retained Raft log entry",
                Unit::Seconds,
                &self.age,
            ),
        ] {
            registry.register_with_unit(name, help, unit, gauge.clone());
        }
    }

    /// Updates the free space gauge. Does nothing if `bytes` is `None`, as when the space is
    /// unknown or the log is in memory.
    pub(crate) fn set_free(&self, bytes: Option<u64>) {
        if let Some(bytes) = bytes {
            self.free.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        }
    }

    pub(crate) fn set(&self, log: &RaftLogStats, purged: LogIndex) {
        for (gauge, value) in [
            (&self.first, log.first.0),
            (&self.last, log.last.0),
            (&self.purged, purged.0),
            (&self.retained, log.bytes),
            (&self.disk, log.disk_bytes),
            (&self.budget, log.budget_bytes),
            (&self.age, log.age_ms / 1000),
            (&self.full, log.is_full.into()),
        ] {
            gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        }
    }
}
