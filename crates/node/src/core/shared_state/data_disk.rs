//! The node's measurements of the disk of mysqld's data directory.

use std::time::Duration;

use quorate_consensus::SyncTimer;
use tokio::sync::watch;
use tokio::time::Instant;

/// A hung file system can block the next measurement.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_secs(1);

/// Free space is low if it is below both a tenth of the file system and this.
const LOW_FREE_BYTES_MAX: u64 = 10 << 30;

/// The results of the disk probe and of the disk space check.
#[derive(Default)]
pub(crate) struct DataDiskState {
    pub(crate) probe_syncs: SyncTimer,
    /// Whether the last probe found the disk full.
    pub(crate) is_probe_full: watch::Sender<bool>,
    /// When the last successful probe began.
    pub(crate) writable_at: watch::Sender<Option<Instant>>,
    pub(crate) usage: watch::Sender<DataDiskUsage>,
    /// By how much the binlog is too large for the free space. 0 while it must not be purged.
    pub(crate) excess_binlog_bytes: watch::Sender<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DataDiskUsage {
    pub(crate) free_bytes: Option<u64>,
    /// The size of the file system. 0 if unknown.
    pub(crate) size_bytes: u64,
    /// The time of the measurement, if it found that mysqld reads and writes very much.
    pub(crate) busy_at: Option<Instant>,
    /// Whether a thread of mysqld sleeps because the disk is or was full.
    pub(crate) is_server_asleep: bool,
}

impl DataDiskUsage {
    /// Returns the status message for a disk that is running out of space.
    pub(crate) fn low_space_warning(&self) -> Option<String> {
        let low_bytes = (self.size_bytes / 10).min(LOW_FREE_BYTES_MAX);
        let is_low = self.free_bytes? < low_bytes;
        is_low.then(|| format!("the data disk has less than {} MiB free", low_bytes >> 20))
    }

    /// Returns whether mysqld's own work explains a slow sync.
    pub(crate) fn is_busy(&self) -> bool {
        self.busy_at
            .is_some_and(|at| at.elapsed() < MEASUREMENT_AGE_MAX)
    }
}
