use std::collections::BTreeMap;

use quorate_types::NodeId;
use serde::{Deserialize, Serialize};

/// What `/api/history` answers: the cluster as this node saw it. Fields and kinds are added, never renamed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HistoryJson {
    /// The clock of the node that answers, in milliseconds since 1970.
    pub now_ms: u64,
    /// One a minute over the last day, oldest first. While the node did not run there are none.
    pub samples: Vec<Sample>,
    /// The oldest comes first.
    pub events: Vec<HistoryEvent>,
}

/// What `/api/live` answers: the last minutes in short steps. Fields are added, never renamed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LiveJson {
    /// The clock of the node that answers, in milliseconds since 1970.
    pub now_ms: u64,
    /// So much time passes between two samples.
    pub every_ms: u64,
    /// Since this node started, at most the last five minutes; oldest first.
    pub samples: Vec<Sample>,
}

/// The time since the sample before, up to `at_ms`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// Left out while no primary is heard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transactions_per_s: Option<f64>,
    /// Mean time of a commit until a majority had it, in the minute before `at_ms`; left out without commits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_us: Option<u64>,
    /// The longest lag of each server that was heard of, by the number of its node.
    #[serde(default)]
    pub lag_ms: BTreeMap<u64, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEvent {
    /// Milliseconds since 1970.
    pub at_ms: u64,
    pub kind: EventKind,
    /// The node that it is about, if it is about one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// What that node is since then; for the kind `role` only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The same: whether it does its part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healthy: Option<bool>,
    /// It is in words for people.
    pub what: String,
    /// Who ordered it, in words for people; for the kind `order` only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

impl HistoryEvent {
    /// It has none of the fields that belong to one kind only.
    pub(crate) fn new(at_ms: u64, kind: EventKind, node: Option<NodeId>, what: String) -> Self {
        Self {
            at_ms,
            kind,
            node: node.map(|node| node.0),
            role: None,
            healthy: None,
            what,
            by: None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventKind {
    /// This node began to record. What was before its last record and after it is not known.
    Start,
    /// A node has another role or health.
    Role,
    /// Another node became primary, without an order.
    Failover,
    /// Another node became primary, as somebody ordered or since the last one was stopped.
    Switchover,
    /// The members changed by order.
    Members,
    /// Somebody ordered a switchover, another list of members, or new data for servers.
    Order,
    /// How safe the cluster is.
    Safety,
    /// What the node itself reported.
    Note,
}
