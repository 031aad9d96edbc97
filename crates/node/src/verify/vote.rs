//! Decides by a majority vote over the checksums of all servers which of them is wrong, and how it
//! may be repaired.

use std::collections::BTreeSet;

use quorate_types::{ClusterView, NodeId, NodeView, Role, TakeoverPurpose};

use super::snapshot::TableDigest;

/// The servers that were compared, grouped by equal contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServersGroupedByChecksum {
    primary: NodeId,
    groups: Vec<BTreeSet<NodeId>>,
    /// The number of servers in the cluster, including those that were not compared.
    servers: usize,
    /// The reason, if any, why a majority against the primary does not count.
    veto: Option<AutoRepairBlocker>,
}

/// The action that repairs an outvoted server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RepairAction {
    CloneReplica(NodeId),
    /// Switches over to `to`. The new primary compares the range again, and repairs the old one as
    /// a replica.
    MovePrimary {
        to: NodeId,
    },
}

/// The reason why a mismatch is only reported, and not repaired automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum AutoRepairBlocker {
    #[error("no majority of the servers agrees")]
    NoMajority,
    #[error("no other replica could take over from the primary")]
    NoOtherCandidate,
    #[error("another server is being repaired")]
    RepairInProgress,
    #[error(
        "the replicas have not yet been checked after a statement whose result each server \
         computes itself"
    )]
    StatementPending,
    #[error(
        "the replicas compute the rows of this table themselves, so they may all have made the \
         same mistake"
    )]
    ComputedRows,
    #[error("verify.repair is false")]
    Disabled,
    #[error("the daily limit of automatic repairs is reached")]
    DailyLimit,
}

impl ServersGroupedByChecksum {
    pub(super) fn count(
        primary: NodeId,
        contents: &[(NodeId, TableDigest)],
        servers: usize,
    ) -> Self {
        let mut groups: Vec<(&TableDigest, BTreeSet<NodeId>)> = Vec::new();
        for (node, content) in contents {
            match groups.iter_mut().find(|(first, _)| first.matches(content)) {
                Some((_, nodes)) => drop(nodes.insert(*node)),
                None => groups.push((content, [*node].into())),
            }
        }
        Self {
            primary,
            groups: groups.into_iter().map(|(_, nodes)| nodes).collect(),
            servers,
            veto: None,
        }
    }

    pub(super) fn is_unanimous(&self) -> bool {
        self.groups.len() == 1
    }

    /// Keeps replicas from outvoting the primary while `awaits_ddl_check` is true for any of them,
    /// because they may have computed different values for a statement. Clients have seen the
    /// primary's values.
    pub(super) fn exclude_pending(&mut self, awaits_ddl_check: impl Fn(NodeId) -> bool) {
        let mut nodes = self.majority_against_primary().into_iter().flatten();
        if nodes.any(|node| awaits_ddl_check(*node)) {
            self.veto = Some(AutoRepairBlocker::StatementPending);
        }
    }

    /// Keeps replicas from outvoting the primary in a table whose rows they compute. They run the same applier on the
    /// same events, so their agreement is no independent evidence.
    pub(super) fn exclude_computed_rows(&mut self) {
        if self.majority_against_primary().is_some() {
            self.veto = Some(AutoRepairBlocker::ComputedRows);
        }
    }

    pub(super) fn majority_against_primary(&self) -> Option<&BTreeSet<NodeId>> {
        self.majority()
            .filter(|nodes| !nodes.contains(&self.primary))
    }

    /// Returns the group that contains more than half of all servers, unless there is a veto. It
    /// has at least two members whenever some server disagrees.
    pub(super) fn majority(&self) -> Option<&BTreeSet<NodeId>> {
        self.groups
            .iter()
            .find(|group| group.len() * 2 > self.servers && self.veto.is_none())
    }

    /// Returns the servers outside the majority or, if there is no majority, those that differ from
    /// the primary.
    pub(super) fn suspects(&self) -> Vec<NodeId> {
        let trusted = self.majority().and_then(BTreeSet::first);
        let trusted = trusted.unwrap_or(&self.primary);
        let others = self.groups.iter().filter(|group| !group.contains(trusted));
        others.flatten().copied().collect()
    }

    pub(super) fn repair_action(
        &self,
        view: &ClusterView,
    ) -> Result<RepairAction, AutoRepairBlocker> {
        if let Some(veto) = self.veto {
            return Err(veto);
        }
        let majority = self.majority().ok_or(AutoRepairBlocker::NoMajority)?;
        let is_repaired = |node: &NodeView| matches!(node.role, Role::Cloning | Role::Repairing);
        if view.nodes.values().any(is_repaired) {
            return Err(AutoRepairBlocker::RepairInProgress);
        }
        let mut candidates = majority.iter().copied();
        // The primary never moves to a newer release series while it has a choice.
        let is_allowed =
            |node| majority.contains(&self.primary) || view.voter_older_than(node).is_none();
        let candidate = |id: &NodeId| {
            view.successors(TakeoverPurpose::Standby)
                .any(|(other, node)| other == id && is_allowed(node))
        };
        let to = candidates
            .find(candidate)
            .ok_or(AutoRepairBlocker::NoOtherCandidate)?;
        if majority.contains(&self.primary) {
            let replica = self.suspects().first().copied();
            return replica
                .map(RepairAction::CloneReplica)
                .ok_or(AutoRepairBlocker::NoMajority);
        }
        Ok(RepairAction::MovePrimary { to })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, node};

    /// Builds a vote from one letter for each server's checksum, starting with the primary's. `-`
    /// is a server that was not compared.
    fn vote(checksums: &str) -> (ServersGroupedByChecksum, ClusterView) {
        let content = |letter: char| TableDigest {
            rows: letter.to_string(),
            ..TableDigest::default()
        };
        let servers = (1..).map(NodeId).zip(checksums.chars());
        let compared = servers.filter(|(_, letter)| *letter != '-');
        let contents: Vec<_> = compared.map(|(id, letter)| (id, content(letter))).collect();
        let role = |at| {
            if at == 0 {
                Role::Primary
            } else {
                Role::Replica
            }
        };
        let view = cluster((0..checksums.len()).map(|at| node(role(at), true)));
        (
            ServersGroupedByChecksum::count(NodeId(1), &contents, checksums.len()),
            view,
        )
    }

    #[test]
    fn repairs_only_with_majority_of_all_servers() {
        let clone = |id| Ok(RepairAction::CloneReplica(NodeId(id)));
        let move_to = |id| Ok(RepairAction::MovePrimary { to: NodeId(id) });
        for (checksums, suspects, remedy) in [
            ("aab", &[3][..], clone(3)),
            ("aba", &[2], clone(2)),
            ("abb", &[1], move_to(2)),
            ("aabbb", &[1, 2], move_to(3)),
            ("abaca", &[2, 4], clone(2)),
            ("ab", &[2], Err(AutoRepairBlocker::NoMajority)),
            ("ab-", &[2], Err(AutoRepairBlocker::NoMajority)),
            ("abc", &[2, 3], Err(AutoRepairBlocker::NoMajority)),
            ("aabb", &[3, 4], Err(AutoRepairBlocker::NoMajority)),
            ("aab--", &[3], Err(AutoRepairBlocker::NoMajority)),
        ] {
            let (vote, view) = vote(checksums);
            let found: Vec<_> = vote.suspects().iter().map(|id| id.0).collect();
            assert_eq!(found, suspects, "{checksums}");
            assert_eq!(vote.repair_action(&view), remedy, "{checksums}");
        }
    }

    #[test]
    fn never_repairs_last_failover_candidate() {
        let learner = NodeView {
            learner: true,
            ..node(Role::Replica, true)
        };
        for other in [learner, node(Role::Replica, false), node(Role::Down, false)] {
            let (vote, mut view) = vote("aab");
            assert!(view.has_other_candidate(NodeId(3)));
            view.nodes.insert(NodeId(2), other);
            assert!(!view.has_other_candidate(NodeId(3)));
            assert_eq!(
                vote.repair_action(&view),
                Err(AutoRepairBlocker::NoOtherCandidate)
            );
        }
    }

    #[test]
    fn computed_rows_protect_only_primary() {
        for (checksums, remedy) in [
            ("abb", Err(AutoRepairBlocker::ComputedRows)),
            ("aab", Ok(RepairAction::CloneReplica(NodeId(3)))),
        ] {
            let (mut vote, view) = vote(checksums);
            vote.exclude_computed_rows();
            assert_eq!(vote.repair_action(&view), remedy, "{checksums}");
            assert!(!vote.suspects().contains(&NodeId(1)), "{checksums}");
        }
    }

    #[test]
    fn pending_ddl_check_vetoes_replica_majority() {
        let (mut vote, view) = vote("abb");
        vote.exclude_pending(|id| id == NodeId(3));
        assert_eq!(
            vote.repair_action(&view),
            Err(AutoRepairBlocker::StatementPending)
        );
        assert_eq!(vote.suspects(), [NodeId(2), NodeId(3)]);
    }
}
