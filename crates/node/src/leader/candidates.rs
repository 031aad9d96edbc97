//! Evaluates members as failover candidates, by their health, their lag and the release series of
//! their MySQL servers.

use quorate_mysqld::Version;
use quorate_role::{Candidate, Series};
use quorate_types::{ClusterView, NodeId, NodeView, Role};

/// Returns the release series (such as 8.4) of a MySQL version string. MySQL can clone only within
/// one series, and an older series may be unable to apply the binlog of a newer one.
pub(crate) fn series(version: &str) -> Option<Series> {
    Version::parse(version).ok().map(Version::series)
}

/// Returns a voter with a healthy server whose MySQL release series is older than that of `node`,
/// if there is one.
pub(crate) fn older_member(view: &ClusterView, node: &NodeView) -> Option<NodeId> {
    let own = series(&node.server_version)?;
    let fit = |node: &NodeView| node.has_fit_server() && !node.learner;
    let older = |node: &NodeView| series(&node.server_version).is_some_and(|other| other < own);
    let mut nodes = view.nodes.iter();
    nodes
        .find(|(_, other)| fit(other) && older(other))
        .map(|(id, _)| *id)
}

/// Describes a node as a failover candidate, based on its status report. A server of unknown
/// version is assumed to be of the release series `own`.
pub(crate) fn candidate(node: NodeId, view: &NodeView, own: Series) -> Candidate {
    Candidate {
        node,
        healthy: view.healthy && view.role == Role::Replica,
        behind: view.lag_transactions,
        differs: view.may_differ(),
        series: series(&view.server_version).unwrap_or(own),
    }
}
