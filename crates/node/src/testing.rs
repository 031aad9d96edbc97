//! Fixtures shared by the unit tests of this crate.

use quorate_types::{
    ClusterView, Epoch, Gtid, GtidSet, LeaderId, LogId, LogIndex, NodeId, NodeView, Role, Term,
};

pub(crate) const VALID_CONFIG: &str = include_str!("../../config/src/valid_config.toml");

/// The server UUID of all GTIDs in these fixtures.
const SERVER_UUID: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

pub(crate) fn gtid(sequence: u64) -> Gtid {
    format!("{SERVER_UUID}:{sequence}").parse().unwrap()
}

/// Returns a GTID set from `intervals` in MySQL's notation, such as `1-5:7`.
pub(crate) fn set(intervals: &str) -> GtidSet {
    format!("{SERVER_UUID}:{intervals}").parse().unwrap()
}

pub(crate) fn up_to(last: u64) -> GtidSet {
    set(&format!("1-{last}"))
}

pub(crate) fn epoch(term: u64, node: u64, index: u64) -> Epoch {
    let (term, node, index) = (Term(term), NodeId(node), LogIndex(index));
    let leader = LeaderId { term, node };
    Epoch(LogId { leader, index })
}

pub(crate) fn node(role: Role, healthy: bool) -> NodeView {
    NodeView {
        role,
        healthy,
        ..NodeView::default()
    }
}

/// Returns a cluster view with `nodes`, numbered from 1.
pub(crate) fn cluster(nodes: impl IntoIterator<Item = NodeView>) -> ClusterView {
    ClusterView {
        nodes: (1..).map(NodeId).zip(nodes).collect(),
        ..ClusterView::default()
    }
}
