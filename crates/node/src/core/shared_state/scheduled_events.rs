//! The record of which scheduled events the primary runs (protocol 4.1).

use serde::{Deserialize, Serialize};

/// The status of all scheduled events at one point of the cluster's history. The log has the
/// statements that changed it later, so an old record is as correct as a new one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EventRecord {
    /// The primary's `gtid_executed`.
    pub(crate) executed: String,
    pub(crate) events: Vec<RecordedEvent>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedEvent {
    pub(crate) schema: String,
    pub(crate) name: String,
    pub(crate) is_enabled: bool,
}
