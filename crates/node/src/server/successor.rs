//! Decides whether the cluster can do without this node's server right now.

use quorate_types::{ClusterView, NodeId, NodeView, Role};

/// A replica that is further behind could not accept writes promptly. Waiting for it costs nothing, because it has to
/// catch up before its promotion anyway.
const LAG_MAX_MS: u64 = 1000;

/// Returns whether a server other than `own` is the primary, or could become the primary without delay.
pub(crate) fn has_successor(view: &ClusterView, own: NodeId) -> bool {
    successor(view, own).is_some()
}

/// Returns the server with the least lag among those for which [`has_successor`] holds.
pub(crate) fn successor(view: &ClusterView, own: NodeId) -> Option<NodeId> {
    let others = view.nodes.iter().filter(|(id, _)| **id != own);
    others
        .filter(|(_, node)| can_serve_promptly(node))
        .min_by_key(|(_, node)| (node.may_differ(), node.lag_transactions))
        .map(|(id, _)| *id)
}

fn can_serve_promptly(node: &NodeView) -> bool {
    let has_caught_up = node.lag_ms.max(node.busy_ms) <= LAG_MAX_MS;
    match node.role {
        Role::Primary => node.healthy,
        Role::Replica => node.healthy && has_caught_up && !node.learner && node.differs.is_empty(),
        Role::Promoting => has_caught_up,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, node};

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
