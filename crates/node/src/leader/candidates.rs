//! The members as nodes that could take over: the release series of their servers, and how far behind they are.

use quorate_mysqld::Version;
use quorate_role::{Candidate, Series};
use quorate_types::{ClusterView, NodeId, NodeView, Role};

/// Reads a version as a server says it. MySQL clones within one series only, and an older one may not be
/// able to apply what a newer one writes.
pub(crate) fn series(version: &str) -> Option<Series> {
    Version::parse(version).ok().map(Version::series)
}

/// A healthy member with data whose server is of an older series than `node`'s.
pub(crate) fn older_member(view: &ClusterView, node: &NodeView) -> Option<NodeId> {
    let own = series(&node.server_version)?;
    let fit = |node: &NodeView| node.has_fit_server() && !node.learner;
    let older = |node: &NodeView| series(&node.server_version).is_some_and(|other| other < own);
    let mut nodes = view.nodes.iter();
    nodes
        .find(|(_, other)| fit(other) && older(other))
        .map(|(id, _)| *id)
}

/// A node as somebody who could take over, by what it says of itself.
pub(crate) fn candidate(node: NodeId, view: &NodeView, own: Series) -> Candidate {
    Candidate {
        node,
        healthy: view.healthy && view.role == Role::Replica,
        behind: view.lag_transactions,
        differs: view.may_differ(),
        series: series(&view.server_version).unwrap_or(own),
    }
}
