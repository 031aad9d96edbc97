//! The progress of the background consistency check.
//!
//! The primary publishes it with its status and every node stores it, so a pass resumes after a restart or a failover.
//! It is only a hint: a stale checkpoint repeats some work, and no repair is based on it.

use quorate_mysqld::{KeyRange, TableName};
use serde::{Deserialize, Serialize};

const DAY_MS: u64 = 86_400_000;
/// Limits automatic clones and switchovers together. If more are needed, repairs do not help.
const ACTIONS_PER_DAY_MAX: usize = 6;

/// The resumable progress of the background consistency check. Times are in milliseconds since the
/// Unix epoch, and 0 until a primary has run the check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConsistencyCheckCheckpoint {
    pub(crate) pass_started_ms: u64,
    /// When the last pass that compared every row on every server ended, or else when the check first ran.
    pub(crate) last_complete_ms: u64,
    /// The position in the current pass over all tables. `None` between passes.
    pub(crate) position: Option<ConsistencyCheckCursor>,
    /// The latest range that differed. It is compared again until it is equal.
    pub(crate) mismatch: Option<(TableName, KeyRange)>,
    /// When servers were repaired, or the primary was moved, during the last day.
    pub(crate) actions_ms: Vec<u64>,
}

/// The table and key at which a pass of the consistency check continues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConsistencyCheckCursor {
    /// Tables are compared in the order of their names. This one may have been dropped.
    pub(crate) table: TableName,
    /// The upper bound of the table's last compared range.
    pub(crate) after: Vec<String>,
    /// A range of this table differed or was skipped.
    pub(crate) is_table_in_doubt: bool,
    /// A range of this pass was not compared on every server.
    pub(crate) is_incomplete: bool,
}

impl ConsistencyCheckCheckpoint {
    pub(crate) fn may_act(&self, now_ms: u64) -> bool {
        let recent = self.actions_ms.iter().filter(|at| is_recent(**at, now_ms));
        recent.count() < ACTIONS_PER_DAY_MAX
    }

    pub(crate) fn record_action(&mut self, now_ms: u64) {
        self.actions_ms.retain(|at| is_recent(*at, now_ms));
        self.actions_ms.push(now_ms);
    }
}

fn is_recent(at_ms: u64, now_ms: u64) -> bool {
    now_ms.abs_diff(at_ms) < DAY_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_are_limited_per_day() {
        let mut checkpoint = ConsistencyCheckCheckpoint::default();
        for now_ms in 0..6 {
            assert!(checkpoint.may_act(now_ms));
            checkpoint.record_action(now_ms);
        }
        assert!(!checkpoint.may_act(DAY_MS - 1));
        assert!(checkpoint.may_act(DAY_MS));
    }
}
