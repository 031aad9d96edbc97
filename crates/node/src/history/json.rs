//! The JSON formats of `/api/history` and `/api/live`. Samples and events have the same format in
//! the history file.

use std::collections::BTreeMap;

use quorate_types::NodeId;
use quorate_wire::v1::HistoryEntry;
use serde::{Deserialize, Serialize};

/// The response of `/api/history`: the cluster's history as this node saw it. Fields and event
/// kinds may be added, but never renamed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HistoryJson {
    /// The current time on the responding node, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// One sample per minute for the last day, oldest first. There is a gap wherever the node was
    /// not running.
    pub samples: Vec<ChartSample>,
    /// The recorded events, oldest first.
    pub events: Vec<HistoryEvent>,
}

/// The response of `/api/live`: high-resolution chart samples of the last minutes. Fields may be
/// added, but never renamed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LiveSamplesJson {
    /// The current time on the responding node, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The interval between two samples, in milliseconds.
    pub every_ms: u64,
    /// The samples of the last five minutes, oldest first. They do not survive a restart of the
    /// node.
    pub samples: Vec<ChartSample>,
}

/// Throughput, commit latency and replication lag in the sampling interval that ends at `at_ms`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ChartSample {
    /// The end of the sampling interval, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The primary's throughput. Omitted if there was no healthy primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transactions_per_s: Option<f64>,
    /// The mean time to replicate a commit to a majority in the minute before `at_ms`, in
    /// microseconds. Omitted if there were no commits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_us: Option<u64>,
    /// The maximum replication lag of each reachable server during the interval, by node id.
    #[serde(default)]
    pub lag_ms: BTreeMap<u64, u64>,
}

/// An entry in the cluster's event history, such as a failover or an admin request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEvent {
    /// The time of the event, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    pub kind: HistoryEventKind,
    /// The id of the node that the event concerns, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// The node's new role. Set only for events of the kind `role`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// Whether the node is healthy in its new role. Set only for events of the kind `role`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healthy: Option<bool>,
    /// A human-readable description of the event.
    pub what: String,
    /// A human-readable description of who sent the admin request. Set only for events of the kind
    /// `order`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The new primary's epoch, which identifies a failover or a switchover on all nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<String>,
    /// Why a failover or an outage happened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// How long a failover or an outage stopped the writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_pause_ms: Option<u64>,
    /// Whether the time and the pause are estimates, because no running node saw the outage begin.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_estimated: bool,
}

impl HistoryEvent {
    /// Creates an event without the fields that are specific to one kind of event.
    pub(crate) fn new(
        at_ms: u64,
        kind: HistoryEventKind,
        node: Option<NodeId>,
        text: String,
    ) -> Self {
        Self {
            at_ms,
            kind,
            node: node.map(|node| node.0),
            role: None,
            healthy: None,
            what: text,
            by: None,
            epoch: None,
            cause: None,
            write_pause_ms: None,
            is_estimated: false,
        }
    }

    /// Returns `None` for a kind that only a later version knows.
    #[must_use]
    pub fn from_entry(entry: HistoryEntry) -> Option<Self> {
        let HistoryEntry {
            at_ms,
            kind,
            node,
            what,
            by,
            epoch,
            cause,
            write_pause_ms,
            is_estimated,
        } = entry;
        let kind = serde_json::from_value(kind.into()).ok()?;
        Some(Self {
            by,
            epoch,
            cause,
            write_pause_ms,
            is_estimated,
            ..Self::new(at_ms, kind, node.map(NodeId), what)
        })
    }
}

impl From<HistoryEvent> for HistoryEntry {
    fn from(event: HistoryEvent) -> Self {
        Self {
            at_ms: event.at_ms,
            kind: event.kind.name(),
            node: event.node,
            what: event.what,
            by: event.by,
            epoch: event.epoch,
            cause: event.cause,
            write_pause_ms: event.write_pause_ms,
            is_estimated: event.is_estimated,
        }
    }
}

/// The category of a [`HistoryEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HistoryEventKind {
    /// This node started, or was suspended. It observed nothing between its previous record and its next one.
    Start,
    /// The role or the health of a node changed.
    Role,
    /// Another node became the primary without a planned switchover.
    Failover,
    /// Another node became the primary in a planned switchover, either on request or because the
    /// old primary was shut down.
    Switchover,
    /// A member was added, promoted or removed.
    Members,
    /// An operator sent an admin request, such as a switchover, a membership change or a recovery.
    Order,
    /// The cluster's fault tolerance changed, or this node's replica crossed the replication lag
    /// limit.
    Safety,
    /// Any other message from this node, such as a warning from role control.
    Note,
    /// A node raised or cleared a warning.
    Warning,
    /// The cluster had no primary from the event's time on.
    Outage,
}

impl HistoryEventKind {
    /// Returns the name in JSON.
    #[must_use]
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns whether the event matters beyond the details of one incident.
    #[must_use]
    pub fn is_major(self) -> bool {
        !matches!(self, Self::Start | Self::Role | Self::Safety | Self::Note)
    }
}
