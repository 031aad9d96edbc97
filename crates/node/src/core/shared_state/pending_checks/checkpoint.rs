//! The progress of the background consistency check.
//!
//! The primary publishes it with its status and every node stores it, so a pass resumes after a restart or a failover.
//! It is only a hint: a stale checkpoint repeats some work, and no repair is based on it.

use quorate_mysqld::{PossiblyDivergedTables, TableName};
use serde::{Deserialize, Serialize};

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
    /// The tables that may have been written without the binlog, and have not been compared since.
    pub(crate) unlogged: PossiblyDivergedTables,
}

/// The table and key at which a pass of the consistency check continues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConsistencyCheckCursor {
    /// Tables are compared in the order of their names. This one may have been dropped.
    pub(crate) table: TableName,
    /// The upper bound of the table's last compared range.
    pub(crate) after: Vec<String>,
    /// A range of this table differed, or was not compared on every server.
    pub(crate) is_table_in_doubt: bool,
    /// A range of this pass was not compared on every server.
    pub(crate) is_incomplete: bool,
}
