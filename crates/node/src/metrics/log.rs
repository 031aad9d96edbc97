use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use quorate_types::{LogIndex, LogState};

/// The first entry that is retained, and the last one.
const FIRST_INDEX: &str = "quorate_log_first_index";
const LAST_INDEX: &str = "quorate_log_last_index";
/// Up to where the log agreed to be purged.
const PURGED_INDEX: &str = "quorate_log_purged_index";
/// Bytes of the retained entries.
const RETAINED: &str = "quorate_log_retained";
/// Bytes that the log's files take.
const DISK: &str = "quorate_log_disk";
/// Bytes that their file system has left.
const FREE: &str = "quorate_log_free";
/// Near so many retained bytes writes stop.
const BUDGET: &str = "quorate_log_budget";
/// How old the first retained entry is at least.
const AGE: &str = "quorate_log_age";
/// 1 while the log is near its budget.
const FULL: &str = "quorate_log_full";

#[derive(Debug, Default)]
pub(crate) struct LogMetrics {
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

impl LogMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        for (name, help, gauge) in [
            (FIRST_INDEX, "First retained entry", &self.first),
            (LAST_INDEX, "Last entry", &self.last),
            (PURGED_INDEX, "Agreed to be purged up to", &self.purged),
            (FULL, "Whether writes stop for want of room", &self.full),
        ] {
            registry.register(name, help, gauge.clone());
        }
        for (name, help, unit, gauge) in [
            (RETAINED, "Of retained entries", Unit::Bytes, &self.retained),
            (DISK, "Of the log's files", Unit::Bytes, &self.disk),
            (
                FREE,
                "Left on the file system of the log",
                Unit::Bytes,
                &self.free,
            ),
            (BUDGET, "Of entries, at most", Unit::Bytes, &self.budget),
            (AGE, "Of the first entry", Unit::Seconds, &self.age),
        ] {
            registry.register_with_unit(name, help, unit, gauge.clone());
        }
    }

    /// Nothing where that is not known, or the log is on no file system.
    pub(crate) fn set_free(&self, bytes: Option<u64>) {
        if let Some(bytes) = bytes {
            self.free.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        }
    }

    pub(crate) fn set(&self, log: &LogState, purged: LogIndex) {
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
