//! Decides whether the cluster can do without this node's server right now.

use quorate_types::{ClusterView, NodeId, NodeView, Role};

/// A replica that is further behind could not accept writes promptly. Waiting for it costs nothing, because it has to
/// catch up before its promotion anyway.
const LAG_MAX_MS: u64 = 1000;

/// Returns whether a server other than `own` is the primary, or could become the primary without delay, and is not known
/// to have different rows.
pub(crate) fn has_successor(view: &ClusterView, own: NodeId) -> bool {
    ready_servers(view, own).any(|(_, node)| node.differs.is_empty())
}

/// Like [`has_successor`], but also accepts a server with different rows. Used for failures that
/// may never clear on their own.
pub(crate) fn has_emergency_successor(view: &ClusterView, own: NodeId) -> bool {
    ready_servers(view, own).next().is_some()
}

/// Returns the successor with the least lag, leaving out those that still await a comparison after DDL.
pub(crate) fn switchover_target(view: &ClusterView, own: NodeId) -> Option<NodeId> {
    let targets = switchover_targets(view, own);
    let nearest = targets.min_by_key(|(_, node)| node.lag_transactions);
    nearest.map(|(id, _)| *id)
}

pub(crate) fn switchover_targets(
    view: &ClusterView,
    own: NodeId,
) -> impl Iterator<Item = (&NodeId, &NodeView)> {
    ready_servers(view, own).filter(|(_, node)| !node.may_differ())
}

fn ready_servers(view: &ClusterView, own: NodeId) -> impl Iterator<Item = (&NodeId, &NodeView)> {
    let nodes = view.nodes.iter();
    nodes.filter(move |(id, node)| **id != own && can_serve_promptly(node))
}

pub(crate) fn can_serve_promptly(node: &NodeView) -> bool {
    let has_caught_up = node.lag_ms.max(node.busy_ms) <= LAG_MAX_MS;
    match node.role {
        _ if node.is_stopping || !node.service.can_commit() => false,
        Role::Primary => node.healthy,
        Role::Replica => node.healthy && has_caught_up && !node.learner,
        Role::Promoting => has_caught_up,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, node};

    #[test]
    fn replica_with_different_rows_succeeds_only_in_an_emergency() {
        let mut replica = node(Role::Replica, true);
        replica.differs.push("app.t".into());
        let view = cluster([node(Role::Primary, true), replica]);
        assert!(has_emergency_successor(&view, NodeId(1)));
        assert_eq!(switchover_target(&view, NodeId(1)), None);
    }

    #[test]
    fn only_a_healthy_voter_that_has_caught_up_is_a_successor() {
        let replica = |change: fn(&mut NodeView)| {
            let mut replica = node(Role::Replica, true);
            change(&mut replica);
            replica
        };
        for (other, expected) in [
            (replica(|_| ()), true),
            (replica(|node| node.lag_ms = 200), true),
            (node(Role::Primary, true), true),
            (node(Role::Promoting, false), true),
            (replica(|node| node.lag_ms = 5000), false),
            (replica(|node| node.busy_ms = 5000), false),
            (replica(|node| node.learner = true), false),
            (replica(|node| node.differs.push("app.t".into())), false),
            (node(Role::Replica, false), false),
            (node(Role::Primary, false), false),
            (node(Role::Witness, true), false),
            (node(Role::Cloning, false), false),
            (node(Role::Down, false), false),
        ] {
            let view = cluster([node(Role::Primary, true), other.clone()]);
            assert_eq!(has_successor(&view, NodeId(1)), expected, "{other:?}");
        }
        let alone = cluster([node(Role::Primary, true)]);
        assert!(!has_successor(&alone, NodeId(1)));
    }
}
