//! The state that nodes pass to each other in status reports instead of the Raft log: the settings
//! history and the pending consistency checks (decision 10).

mod protobuf;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_mysqld::SettingsHistory;
use quorate_types::NodeId;
use quorate_wire::v1::{DataMarks, ExecuteWithRequest, NodeStatusReply};

use crate::core::shared_state::pending_checks::{
    ConsistencyChecksSnapshot, TablesToVerifyAfterCatchUp,
};

/// Release 0.5.0 repeats the history and the checks as JSON in its settings maps, under these keys.
const DUPLICATE_KEYS: [&str; 2] = ["settings over time", "to compare"];

pub(crate) type PeerStates = BTreeMap<NodeId, Arc<ReportedState>>;

/// The state in one node's status report. A value is `None` if the node has none.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ReportedState {
    pub(crate) history: Option<Arc<SettingsHistory>>,
    pub(crate) checks: Option<ConsistencyChecksSnapshot>,
    pub(crate) late: Option<TablesToVerifyAfterCatchUp>,
    pub(crate) marks: Option<DataMarks>,
    /// The URL of its dashboard.
    pub(crate) dashboard: Option<String>,
}

impl ReportedState {
    /// Adds the state to a reply that already describes the node.
    pub(crate) fn write_to(self, reply: &mut NodeStatusReply) {
        reply.late_values = self.late.map(protobuf::encode_late_values);
        reply.data_marks = self.marks;
        reply.dashboard = self.dashboard;
        // A node without shared settings has not learned the cluster's state yet.
        if reply
            .node
            .as_ref()
            .is_none_or(|node| node.settings.is_empty())
        {
            return;
        }
        reply.settings_history = self.history.as_deref().map(protobuf::encode_history);
        reply.pending_checks = self.checks.map(protobuf::encode_checks);
    }

    /// Removes the state from a peer's reply, so that its settings map holds only settings.
    pub(crate) fn take_from(reply: &mut NodeStatusReply) -> Self {
        if let Some(node) = &mut reply.node {
            node.settings
                .retain(|entry| !DUPLICATE_KEYS.contains(&entry.name.as_str()));
        }
        let history = reply.settings_history.take().map(protobuf::decode_history);
        let checks = reply.pending_checks.take().map(protobuf::decode_checks);
        let late = reply.late_values.take().map(protobuf::decode_late_values);
        Self {
            history: history.map(Arc::new),
            checks,
            late,
            marks: reply.data_marks.take(),
            dashboard: reply.dashboard.take(),
        }
    }
}

pub(crate) fn history_of(request: ExecuteWithRequest) -> Option<SettingsHistory> {
    request.history.map(protobuf::decode_history)
}

#[cfg(test)]
mod tests;
