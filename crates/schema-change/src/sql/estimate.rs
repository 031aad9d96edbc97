//! Estimates how long MySQL needs for an in-place `ALTER TABLE`.
//!
//! Decision 9 compares the rates with measurements. An estimate that is too high only causes a needless copy, whereas
//! one that is too low delays a failover.

use std::time::Duration;

const SCAN_BYTES_PER_S: f64 = (100 << 20) as f64;
const REBUILD_BYTES_PER_S: f64 = (25 << 20) as f64;
/// The rates at which one index is sorted and written.
const INDEX_ROWS_PER_S: f64 = 200_000.0;
const INDEX_BYTES_PER_S: f64 = (25 << 20) as f64;
/// InnoDB's limit on the length of a key.
pub(super) const KEY_BYTES_MAX: u64 = 3072;
/// The factor for a table whose expressions may have to be evaluated for each row.
const EXPRESSION_FACTOR: f64 = 4.0;
/// The time for creating and syncing the files of one index. Each partition has its own indexes.
const FIXED_S_PER_INDEX: f64 = 0.02;

/// The indexes that an in-place `ALTER TABLE` builds and keeps, counted over all partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InPlaceWork {
    pub(super) built_indexes: usize,
    /// `None` if it is unknown which indexes are built. `built_indexes` then counts all of them.
    pub(super) kept_indexes: Option<usize>,
    /// The declared length of the longest entry in a built index, including the primary key.
    pub(super) entry_bytes: u64,
    pub(super) computes_values: bool,
}

impl InPlaceWork {
    #[must_use]
    pub fn is_metadata_only(self) -> bool {
        self.built_indexes == 0
    }

    /// Returns the duration for a table with this many rows, bytes and partitions.
    pub(super) fn duration(self, rows: u64, bytes: u64, partitions: u32) -> Duration {
        let indexes = self.built_indexes.div_ceil(partitions.max(1) as usize) as f64;
        let key_bytes = bytes.min(rows.saturating_mul(self.entry_bytes)) as f64;
        // The bytes of a rebuilt table include those of its indexes.
        let rebuild_s = bytes as f64 / REBUILD_BYTES_PER_S;
        let add_indexes_s =
            bytes as f64 / SCAN_BYTES_PER_S + indexes * key_bytes / INDEX_BYTES_PER_S;
        let bytes_s = match self.kept_indexes {
            None => rebuild_s.max(add_indexes_s),
            Some(0) => rebuild_s,
            Some(_) => add_indexes_s,
        };
        let work_s = bytes_s + indexes * rows as f64 / INDEX_ROWS_PER_S;
        let factor = match self.computes_values {
            true => EXPRESSION_FACTOR,
            false => 1.0,
        };
        let total_s = factor * work_s + self.built_indexes as f64 * FIXED_S_PER_INDEX;
        Duration::try_from_secs_f64(total_s).unwrap_or(Duration::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE_INDEX: InPlaceWork = InPlaceWork {
        built_indexes: 1,
        kept_indexes: Some(1),
        entry_bytes: KEY_BYTES_MAX,
        computes_values: false,
    };

    #[test]
    fn only_little_work_stays_under_two_seconds() {
        let is_quick = |work: InPlaceWork, rows, mib: u64, partitions| {
            work.duration(rows, mib << 20, partitions) < Duration::from_secs(2)
        };
        let with_indexes = |built_indexes, kept_indexes| InPlaceWork {
            built_indexes,
            kept_indexes: Some(kept_indexes),
            ..ONE_INDEX
        };
        assert!(is_quick(ONE_INDEX, 100_000, 24, 0));
        assert!(is_quick(ONE_INDEX, 1000, 100, 0));
        assert!(!is_quick(ONE_INDEX, 1_000_000, 24, 0));
        let narrow = InPlaceWork {
            entry_bytes: 16,
            ..ONE_INDEX
        };
        assert!(is_quick(narrow, 100_000, 80, 0) && !is_quick(ONE_INDEX, 100_000, 80, 0));
        assert!(!is_quick(with_indexes(3, 1), 100_000, 24, 0));
        assert!(!is_quick(with_indexes(1, 0), 1000, 100, 0));
        assert!(is_quick(with_indexes(4, 4), 100_000, 24, 4));
        assert!(!is_quick(with_indexes(500, 500), 1000, 9, 500));
        let computed = InPlaceWork {
            computes_values: true,
            ..ONE_INDEX
        };
        assert!(!is_quick(computed, 100_000, 24, 0));
        assert!(!is_quick(ONE_INDEX, u64::MAX, 1 << 40, 0));
    }
}
