//! The state that nodes pass to each other in status reports instead of the Raft log: the settings
//! history and the pending consistency checks (decision 10).
//!
//! Each value is sent as a protobuf field, and also in the `legacy` form for older nodes. A
//! receiver uses the legacy form only if the field is unset.

mod legacy;
mod protobuf;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_mysqld::{SettingsHistory, SharedSettings};
use quorate_types::{Gtid, NodeId};
use quorate_wire::v1::{DataMarks, ExecuteWithRequest, NodeStatusReply};

pub(crate) use self::legacy::encode_late_values;
use crate::core::shared_state::pending_checks::{
    ConsistencyChecksSnapshot, TablesToVerifyAfterCatchUp,
};

pub(crate) type PeerStates = BTreeMap<NodeId, Arc<ReportedState>>;

/// The state in one node's status report. A value is `None` if the node has none, or runs a version
/// that does not track it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ReportedState {
    pub(crate) history: Option<Arc<SettingsHistory>>,
    pub(crate) checks: Option<ConsistencyChecksSnapshot>,
    pub(crate) late: Option<TablesToVerifyAfterCatchUp>,
    pub(crate) marks: Option<DataMarks>,
}

impl ReportedState {
    /// Adds the state to a reply that already describes the node.
    pub(crate) fn write_to(self, reply: &mut NodeStatusReply) {
        reply.late_values = self.late.map(protobuf::encode_late_values);
        reply.data_marks = self.marks;
        // Nodes ignore an empty settings map. One with only the legacy entries would make an older
        // node discard its settings.
        let Some(node) = reply.node.as_mut().filter(|node| !node.settings.is_empty()) else {
            return;
        };
        legacy::write_status(node, self.history.as_deref(), self.checks.as_ref());
        reply.settings_history = self.history.as_deref().map(protobuf::encode_history);
        reply.pending_checks = self.checks.map(protobuf::encode_checks);
    }

    /// Removes the state from a peer's reply, so that its settings map holds only settings.
    pub(crate) fn take_from(reply: &mut NodeStatusReply) -> Self {
        let legacy = reply.node.as_mut().map(legacy::StatusDocuments::take_from);
        let legacy = legacy.unwrap_or_default();
        let history = reply.settings_history.take().map(protobuf::decode_history);
        let checks = reply.pending_checks.take().map(protobuf::decode_checks);
        let late = reply.late_values.take().map(protobuf::decode_late_values);
        Self {
            history: history.or_else(|| legacy.history.parse()).map(Arc::new),
            checks: checks.or_else(|| legacy.checks.parse()),
            late: late.or_else(|| legacy.late.parse()),
            marks: reply.data_marks.take(),
        }
    }
}

/// Builds the primary's request to execute the statements after `previous` with `defaults`.
pub(crate) fn execute_with_request(
    defaults: &SharedSettings,
    history: &SettingsHistory,
    previous: Option<Gtid>,
) -> ExecuteWithRequest {
    let mut request = ExecuteWithRequest {
        settings: defaults.clone().into_iter().collect(),
        after: previous.map(|gtid| gtid.to_string()).unwrap_or_default(),
        history: Some(protobuf::encode_history(history)),
    };
    legacy::write_request(&mut request, history);
    request
}

/// Removes the history from the primary's request, so that its settings map holds only settings.
pub(crate) fn take_history(request: &mut ExecuteWithRequest) -> Option<SettingsHistory> {
    let legacy = legacy::take_from_request(request);
    let history = request.history.take().map(protobuf::decode_history);
    history.or_else(|| legacy.parse())
}

#[cfg(test)]
mod tests;
