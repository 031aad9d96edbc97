//! Evaluates members as failover candidates, by their health, their lag and the release series of
//! their MySQL servers.

use quorate_mysqld::Version;
use quorate_role::{FailoverCandidate, ReleaseSeries};
use quorate_types::{ClusterView, NodeId, NodeView, Role};

/// Returns the release series (such as 8.4) of a MySQL version string. MySQL can clone only within
/// one series, and an older series may be unable to apply the binlog of a newer one.
pub(crate) fn release_series(version: &str) -> Option<ReleaseSeries> {
    Version::parse(version).ok().map(Version::series)
}

/// Returns a voter with a healthy server whose MySQL release series is older than that of `node`,
/// if there is one.
pub(crate) fn find_older_voter(view: &ClusterView, node: &NodeView) -> Option<NodeId> {
    let own_series = release_series(&node.server_version)?;
    let is_healthy_voter = |node: &NodeView| node.has_fit_server() && !node.learner;
    let is_older = |node: &NodeView| {
        release_series(&node.server_version).is_some_and(|other| other < own_series)
    };
    let mut nodes = view.nodes.iter();
    nodes
        .find(|(_, other)| is_healthy_voter(other) && is_older(other))
        .map(|(id, _)| *id)
}

/// Describes a node as a failover candidate, based on its status report. A server of unknown
/// version is assumed to be of the release series `own_series`.
pub(crate) fn to_candidate(
    node: NodeId,
    view: &NodeView,
    own_series: ReleaseSeries,
) -> FailoverCandidate {
    FailoverCandidate {
        node,
        healthy: view.healthy && !view.is_stopping && view.role == Role::Replica,
        // A node that cannot commit is the last choice, but it can still serve reads.
        lag: match view.service.commit_problem.is_empty() {
            true => view.lag_transactions,
            false => u64::MAX,
        },
        has_mismatch: view.may_differ(),
        series: release_series(&view.server_version).unwrap_or(own_series),
    }
}
