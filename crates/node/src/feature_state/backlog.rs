//! The apply backlog of this node's server, for the status.

use std::time::Duration;

/// The accepted transactions that this node's server has not applied yet. Empty on a primary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalApplyBacklog {
    /// The estimated time to apply them.
    pub(crate) remaining: Duration,
    /// The table that causes most of that time, as `schema.table`. Empty if unknown.
    pub(crate) table: String,
}
