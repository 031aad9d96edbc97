//! Chooses the target of a switchover, and classifies the obstacles by how long they are worth waiting for.

use std::time::Duration;

use quorate_types::{
    ClusterView, Members, NodeId, Role, Standing, TakeoverObstacle, TakeoverPurpose,
};

use super::error::SwitchoverError;

/// Returns the requested switchover target if it is suitable. If none was requested, returns the
/// replica with the best rank.
pub(crate) fn choose_target(
    view: &ClusterView,
    members: &Members,
    requested_target: Option<NodeId>,
) -> Result<NodeId, SwitchoverError> {
    if let Some(to) = requested_target {
        return check_target(view, members, to).map(|()| to);
    }
    let check = |id| check_target(view, members, id);
    if let Some(best) = view.best_successor(TakeoverPurpose::Switchover, |id, _| check(id).is_ok())
    {
        return Ok(best);
    }
    let mut obstacles: Vec<_> = view
        .nodes
        .keys()
        .filter_map(|id| check(*id).err())
        .collect();
    obstacles.retain(|obstacle| {
        obstacle.wait_max() > Duration::ZERO
            || matches!(
                obstacle,
                SwitchoverError::Differs { .. } | SwitchoverError::Drained(_)
            )
    });
    let most_promising = obstacles.into_iter().max_by_key(SwitchoverError::wait_max);
    Err(most_promising.unwrap_or(SwitchoverError::NoCandidate))
}

/// Checks that the node can take over. Reasons that waiting cannot remove come first.
fn check_target(view: &ClusterView, members: &Members, to: NodeId) -> Result<(), SwitchoverError> {
    let member = members.get(&to);
    let standing = member.map(|member| member.standing);
    let node = view.nodes.get(&to);
    let node = node.filter(|_| standing != Some(Standing::Removed));
    let node = node.ok_or(SwitchoverError::UnknownNode(to))?;
    if node.role == Role::Primary {
        return Err(SwitchoverError::AlreadyPrimary(to));
    }
    if node.role == Role::Witness || member.is_some_and(|member| member.witness) {
        return Err(SwitchoverError::Witness(to));
    }
    if node.learner && standing == Some(Standing::Learner) {
        return Err(SwitchoverError::Learner(to));
    }
    if node.placement.is_drained {
        return Err(SwitchoverError::Drained(to));
    }
    if let Some(older) = view.voter_older_than(node) {
        let version = node.server_version.clone();
        return Err(SwitchoverError::NewerSeries { to, version, older });
    }
    let (role, message) = (node.role, node.message.clone());
    let Some(obstacle) = view.takeover_obstacle(node, TakeoverPurpose::Switchover) else {
        return Ok(());
    };
    Err(match (role, obstacle) {
        (Role::Down, _) => SwitchoverError::Down { to, message },
        (Role::Replica, TakeoverObstacle::Learner) => SwitchoverError::Joining(to),
        (Role::Replica, TakeoverObstacle::RowsDiffer) => {
            let table = node.differs.first().cloned().unwrap_or_default();
            SwitchoverError::Differs { to, table }
        }
        (Role::Replica, _) => SwitchoverError::Unhealthy { to, message },
        _ => SwitchoverError::NotReplica { to, role, message },
    })
}

#[cfg(test)]
mod tests {
    use quorate_types::{Member, NodeView};

    use super::*;
    use crate::testing::{cluster, node};

    fn replica(lag_transactions: u64, server_version: &str) -> NodeView {
        NodeView {
            lag_transactions,
            server_version: server_version.to_owned(),
            ..node(Role::Replica, true)
        }
    }

    #[test]
    fn default_target_has_the_least_lag_among_the_oldest_series() {
        let mut view = cluster([
            node(Role::Primary, true),
            replica(9, "9.7.4"),
            replica(5, "9.7.1"),
            replica(0, "10.2.0"),
        ]);
        let members = Members::new();
        assert_eq!(choose_target(&view, &members, None), Ok(NodeId(3)));
        assert_eq!(
            choose_target(&view, &members, Some(NodeId(2))),
            Ok(NodeId(2))
        );
        let differs = &mut view.nodes.get_mut(&NodeId(3)).unwrap().differs;
        differs.push("app.t".to_owned());
        assert_eq!(choose_target(&view, &members, None), Ok(NodeId(2)));
        for to in [1, 3, 4, 5] {
            let refusal = choose_target(&view, &members, Some(NodeId(to))).unwrap_err();
            assert_eq!(refusal.wait_max(), Duration::ZERO, "{refusal}");
        }
    }

    #[test]
    fn only_replica_is_refused_if_it_differs() {
        let (to, table) = (NodeId(2), "app.t".to_owned());
        let differing = NodeView {
            differs: vec![table.clone()],
            ..node(Role::Replica, true)
        };
        let view = cluster([node(Role::Primary, true), differing]);
        let refusal = Err(SwitchoverError::Differs { to, table });
        assert_eq!(choose_target(&view, &Members::new(), None), refusal);
    }

    #[test]
    fn waits_only_for_transient_obstacles() {
        let learner = NodeView {
            learner: true,
            ..node(Role::Replica, true)
        };
        for (target, standing, witness, waits) in [
            (node(Role::Replica, false), Standing::Voter, false, true),
            (node(Role::Repairing, false), Standing::Voter, false, true),
            (node(Role::Down, false), Standing::Voter, false, true),
            (learner.clone(), Standing::Voter, false, true),
            (learner, Standing::Learner, false, false),
            (node(Role::Down, false), Standing::Voter, true, false),
            (node(Role::Fenced, false), Standing::Removed, false, false),
        ] {
            let member = Member {
                standing,
                witness,
                ..Member::default()
            };
            let members = [(NodeId(2), member)].into();
            let view = cluster([node(Role::Primary, true), target]);
            for requested_target in [None, Some(NodeId(2))] {
                let obstacle = choose_target(&view, &members, requested_target).unwrap_err();
                assert_eq!(obstacle.wait_max() > Duration::ZERO, waits, "{obstacle}");
            }
        }
    }
}
