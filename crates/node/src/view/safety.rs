//! Computes the cluster's fault tolerance: how many node failures it survives now, and what keeps
//! that number from being higher.
//!
//! Two conditions must hold after the failures. A majority of the voters must be reachable and have
//! logs that keep up, or nothing can commit. At least one of them must also have a server that can
//! be the primary.
//!
//! Operators restart the next node when the status reports that a failure is survived. A voter that
//! is unhealthy for any reason therefore counts as one failure already, even if it still votes.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::{FaultTolerance, NodeId, NodeView, Role, TakeoverObstacle, TakeoverPurpose};

/// The Raft log lag above which a follower counts as not keeping up. Every follower lags briefly in
/// a burst of writes or after a large transaction.
const LOG_LAG_MAX: Duration = Duration::from_secs(5);

const CANNOT_COMMIT: &str = "cannot commit: see its status message";

/// The facts about one node from which the cluster's fault tolerance is computed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeVotingAndLiveness<'a> {
    /// The node's latest description of itself, which includes whether it votes.
    pub(crate) view: &'a NodeView,
    /// Whether the node is a voter or will become one automatically, as opposed to a learner that
    /// an operator added.
    pub(crate) is_intended_voter: bool,
    pub(crate) has_server: bool,
    /// Whether the node's votes and acknowledgements are rejected, because its Raft directory is
    /// unregistered or outdated.
    pub(crate) is_rejected: bool,
    /// Whether the node has missed several polls, but not enough to be shown as down.
    pub(crate) is_overdue: bool,
    /// How long the node's Raft log has been behind, as far as the leader knows.
    pub(crate) log_lag: Duration,
}

impl NodeVotingAndLiveness<'_> {
    fn votes(&self) -> bool {
        !self.view.learner
    }

    /// Returns the reason why this node does not count towards a majority, or `None` if it does.
    fn quorum_problem(&self) -> Option<&'static str> {
        match self.view.role {
            Role::Down => Some("is unreachable"),
            _ if !self.votes() => Some("is not a voter yet"),
            _ if self.is_rejected => Some(
                "has a Raft directory that the cluster rejects: see its \
                 status message",
            ),
            _ if self.log_lag > LOG_LAG_MAX => {
                Some("is falling behind the leader's Raft log: its disk or the network is slow")
            }
            _ => None,
        }
    }

    /// Returns the reason why this node's server could not be the primary, or `None` if it could.
    fn server_problem(&self) -> Option<&'static str> {
        if !self.has_server {
            return Some("has no MySQL server");
        }
        if self.view.log.is_full {
            return Some("cannot accept writes: its Raft log is near its disk budget");
        }
        let obstacle = self
            .view
            .takeover_obstacle(TakeoverPurpose::FaultTolerance)?;
        match self.view.role {
            _ if obstacle == TakeoverObstacle::CannotCommit => Some(CANNOT_COMMIT),
            _ if obstacle == TakeoverObstacle::RowsDiffer => {
                Some("has a server whose data differs from the primary's")
            }
            _ if obstacle != TakeoverObstacle::Unusable => {
                Some("has a server whose data may differ from the primary's")
            }
            Role::Primary | Role::Promoting => Some("has an unhealthy server"),
            Role::Replica => Some("has a server that is not replicating"),
            Role::Fenced => Some("was the primary and cannot reach a majority"),
            Role::Demoting => Some("is being demoted to a replica"),
            Role::Repairing => Some("has a server that is stopped or being repaired"),
            Role::Cloning => Some("has a server that is being cloned"),
            Role::Witness | Role::Down => Some("has no running server"),
        }
    }

    fn cannot_commit(&self) -> bool {
        !self.view.service.commit_problem.is_empty()
    }

    fn counts_for_quorum(&self) -> bool {
        self.quorum_problem().is_none()
    }

    fn is_intact(&self) -> bool {
        let is_available = !self.view.is_stopping && !self.is_overdue && !self.cannot_commit();
        self.counts_for_quorum() && self.view.healthy && is_available
    }

    /// Returns the reason why a reachable voter is not fully healthy. A promotion has none here,
    /// because `no_writes` explains it.
    fn impairment(&self) -> Option<&'static str> {
        match self.view.healthy {
            true if self.view.is_stopping => Some("is shutting down"),
            true if self.cannot_commit() => Some(CANNOT_COMMIT),
            true => self.is_overdue.then_some("is slow to respond"),
            false if self.has_server => self.server_problem(),
            false => Some("is unhealthy"),
        }
    }

    fn could_be_primary(&self) -> bool {
        self.counts_for_quorum() && self.server_problem().is_none()
    }
}

/// Computes how many node failures the cluster survives, whether it accepts writes, and the reasons
/// for any shortfall.
pub(crate) fn assess_safety(nodes: &BTreeMap<NodeId, NodeVotingAndLiveness<'_>>) -> FaultTolerance {
    let count = |predicate: fn(&NodeVotingAndLiveness<'_>) -> bool| {
        nodes.values().filter(|node| predicate(node)).count()
    };
    let voters = count(|node| node.votes());
    let needed = voters / 2 + 1;
    let (available, servers) = (
        count(|node| node.counts_for_quorum()),
        count(|node| node.could_be_primary()),
    );
    let by_votes = available.saturating_sub(needed);
    let by_servers = servers.saturating_sub(1);
    let by_health = count(|node| node.is_intact()).saturating_sub(needed);
    let survives = by_health.min(by_servers);
    let at_best = best_case_tolerance(
        count(|node| node.is_intended_voter),
        count(|node| node.is_intended_voter && node.has_server),
    );

    let has_majority = available >= needed;
    let few_votes = by_votes < at_best || !has_majority;
    // Without a majority the state of the servers is irrelevant.
    let few_servers = has_majority && (by_servers < at_best || servers == 0);
    let few_intact = has_majority && by_health < at_best;
    let mut reasons = Vec::new();
    for (id, node) in nodes.iter().filter(|(_, node)| node.is_intended_voter) {
        let problem = match node.quorum_problem() {
            // The node's server is unavailable too, but one reason per node is enough.
            Some(reason) => {
                Some(reason).filter(|_| few_votes || few_intact || (few_servers && node.has_server))
            }
            None => node
                .server_problem()
                .filter(|_| few_servers && node.has_server)
                .or(node.impairment().filter(|_| few_intact)),
        };
        reasons.extend(problem.map(|reason| format!("node {id} {reason}")));
    }
    if at_best == 0 {
        reasons.extend(configuration_limits(nodes));
    }
    // Followers with hung disks do not count as available, but the primary names the cause.
    let is_blocked = count(|node| node.view.role == Role::Primary && node.cannot_commit()) > 0;
    let no_writes = match has_majority || is_blocked {
        true => write_block_reason(nodes, servers),
        false => format!(
            "no majority: writes are blocked, and reads will stop too ({available} of {voters} voters \
             are available, {needed} are needed)"
        ),
    };
    FaultTolerance {
        survives: u32::try_from(survives).unwrap_or(u32::MAX),
        survives_at_best: u32::try_from(at_best.max(survives)).unwrap_or(u32::MAX),
        reasons,
        no_writes,
    }
}

/// Returns the leader's assessment, unless it promises more than this node's own view of the nodes supports.
pub(crate) fn more_cautious(
    own: FaultTolerance,
    from_leader: Option<FaultTolerance>,
) -> FaultTolerance {
    let (survives, takes_writes) = (own.survives, own.no_writes.is_empty());
    from_leader
        .filter(|leader| {
            leader.survives <= survives && (takes_writes || !leader.no_writes.is_empty())
        })
        .unwrap_or(own)
}

/// Returns the number of failures that this many voters and servers survive if all of them are
/// healthy.
fn best_case_tolerance(voters: usize, servers: usize) -> usize {
    let by_votes = voters.saturating_sub(1) / 2;
    by_votes.min(servers.saturating_sub(1))
}

/// Returns the reasons why the cluster, as configured, survives no failure even when all nodes are
/// healthy.
fn configuration_limits(nodes: &BTreeMap<NodeId, NodeVotingAndLiveness<'_>>) -> Vec<String> {
    let learners = nodes
        .iter()
        .filter(|(_, node)| !node.is_intended_voter && !node.view.placement.is_reporting);
    let mut reasons: Vec<String> = learners
        .map(|(id, _)| {
            format!("node {id} is a learner: make it a voter with `quorate members promote`")
        })
        .collect();
    let voters = nodes.values().filter(|node| node.is_intended_voter).count();
    reasons.push(match voters {
        0 | 1 => "the cluster has only one voter: three are needed to survive a failure".to_owned(),
        2 => {
            "the cluster has two voters, and a majority needs both: three are needed to survive a \
             failure"
                .to_owned()
        }
        _ => "only one voter has a MySQL server".to_owned(),
    });
    reasons
}

/// Returns the reason why writes are unavailable although a majority is reachable, or an empty
/// string if the primary accepts them.
fn write_block_reason(
    nodes: &BTreeMap<NodeId, NodeVotingAndLiveness<'_>>,
    servers: usize,
) -> String {
    let with_role = |role| nodes.iter().find(|(_, node)| node.view.role == role);
    if let Some((id, node)) = with_role(Role::Primary) {
        return match node.view.log.is_full {
            true => {
                format!("the Raft log of node {id} is near its disk budget: writes are rejected")
            }
            false if node.cannot_commit() => {
                format!(
                    "commits are blocked on node {id}: {}",
                    node.view.service.commit_problem
                )
            }
            false => String::new(),
        };
    }
    if let Some((id, _)) = with_role(Role::Promoting) {
        return format!("node {id} is being promoted to primary: writes are blocked");
    }
    let is_marked_replica = |node: &NodeVotingAndLiveness<'_>| {
        node.counts_for_quorum() && node.view.healthy && node.view.is_marked()
    };
    let marked = nodes.iter().find(|(_, node)| is_marked_replica(node));
    if let Some((id, _)) = marked.filter(|_| servers == 0) {
        return format!(
            "the only servers that are left differ from the last primary: writes are blocked. Start that primary, \
             or accept the other data with `quorate recover --keep-data {id}`"
        );
    }
    match with_role(Role::Fenced) {
        Some((id, _)) => format!(
            "node {id} was the primary and cannot reach a majority: writes \
             are blocked"
        ),
        None if servers == 0 => "no server can become the primary: writes are blocked".to_owned(),
        None => "no node is the primary yet: writes are blocked".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds the view of a node from a letter that encodes its role and its problem. The first
    /// test lists the letters.
    fn view(letter: char) -> NodeView {
        let role = match letter {
            'P' | 'F' => Role::Primary,
            'W' | 'w' => Role::Witness,
            'M' => Role::Promoting,
            'X' => Role::Fenced,
            'C' => Role::Cloning,
            'Z' => Role::Repairing,
            'D' | 'd' => Role::Down,
            _ => Role::Replica,
        };
        let mut view = NodeView {
            role,
            healthy: !"UMXCZDdw".contains(letter),
            learner: "LJ".contains(letter),
            ..NodeView::default()
        };
        view.log.is_full = "Ff".contains(letter);
        if letter == 'V' {
            view.differs.push("app.t".to_owned());
        }
        view
    }

    fn assess(letters: &str) -> FaultTolerance {
        let views: Vec<(char, NodeView)> = letters
            .chars()
            .map(|letter| (letter, view(letter)))
            .collect();
        let to_input = |(letter, view)| NodeVotingAndLiveness {
            view,
            is_intended_voter: letter != 'L',
            has_server: !"Wwd".contains(letter),
            is_rejected: letter == 'O',
            is_overdue: letter == 'T',
            log_lag: match letter {
                'S' => LOG_LAG_MAX * 2,
                _ => LOG_LAG_MAX,
            },
        };
        let nodes = views.iter().map(|(letter, view)| to_input((*letter, view)));
        assess_safety(&(1..).map(NodeId).zip(nodes).collect())
    }

    const UNREACHABLE: &str = "is unreachable";
    const CLONED: &str = "has a server that is being cloned";
    const SLOW: &str = "is falling behind the leader's Raft log: its disk or the network is slow";
    const REJECTED: &str = "has a Raft directory that the cluster rejects: see its status message";
    const FULL: &str = "cannot accept writes: its Raft log is near its disk budget";

    /// Each letter is a node:
    ///
    /// - P primary, R replica, W witness, M promoting, L learner added by an operator, J joining;
    /// - D down, d a witness that is down, X fenced, C cloning, Z repairing, T overdue, w an
    ///   unhealthy witness;
    /// - U not replicating, V with mismatched rows, S with a slow log, O with an outdated Raft
    ///   directory;
    /// - F a primary and f a replica with a full log.
    #[test]
    fn computes_survived_failures_and_reasons() {
        type Case<'a> = (&'a str, u32, u32, &'a [(u64, &'a str)]);
        let cases: &[Case<'_>] = &[
            ("PRR", 1, 1, &[]),
            ("PRRR", 1, 1, &[]),
            ("PRRRR", 2, 2, &[]),
            ("PRW", 1, 1, &[]),
            ("PRRL", 1, 1, &[]),
            ("MRR", 0, 1, &[]),
            // A node that was allowed to fail has failed.
            ("PRD", 0, 1, &[(3, UNREACHABLE)]),
            ("PRd", 0, 1, &[(3, UNREACHABLE)]),
            ("PRRD", 0, 1, &[(4, UNREACHABLE)]),
            ("PRRRD", 1, 2, &[(5, UNREACHABLE)]),
            ("PDD", 0, 1, &[(2, UNREACHABLE), (3, UNREACHABLE)]),
            ("XDD", 0, 1, &[(2, UNREACHABLE), (3, UNREACHABLE)]),
            // These nodes do not count towards a majority, however healthy their servers are.
            ("PRJ", 0, 1, &[(3, "is not a voter yet")]),
            ("PRS", 0, 1, &[(3, SLOW)]),
            ("PRO", 0, 1, &[(3, REJECTED)]),
            // An unhealthy voter counts as a failure.
            ("PRC", 0, 1, &[(3, CLONED)]),
            ("PRU", 0, 1, &[(3, "has a server that is not replicating")]),
            ("PRT", 0, 1, &[(3, "is slow to respond")]),
            ("PRw", 0, 1, &[(3, "is unhealthy")]),
            ("PRRRC", 1, 2, &[(5, CLONED)]),
            ("PCW", 0, 1, &[(2, CLONED)]),
            (
                "PCZ",
                0,
                1,
                &[
                    (2, CLONED),
                    (3, "has a server that is stopped or being repaired"),
                ],
            ),
            ("PRV", 1, 1, &[]),
            (
                "PVV",
                0,
                1,
                &[
                    (2, "has a server whose data differs from the primary's"),
                    (3, "has a server whose data differs from the primary's"),
                ],
            ),
            ("PUW", 0, 1, &[(2, "has a server that is not replicating")]),
            ("PCCCR", 0, 2, &[(2, CLONED), (3, CLONED), (4, CLONED)]),
            ("Fff", 0, 1, &[(1, FULL), (2, FULL), (3, FULL)]),
            ("FRR", 1, 1, &[]),
        ];
        for (letters, survives, at_best, reasons) in cases {
            let safety = assess(letters);
            let reasons = reasons
                .iter()
                .map(|(id, reason)| format!("node {id} {reason}"));
            let expected = (*survives, *at_best, reasons.collect::<Vec<_>>());
            let found = (safety.survives, safety.survives_at_best, safety.reasons);
            assert_eq!(found, expected, "{letters}");
        }
    }

    #[test]
    fn follower_promises_no_more_than_its_own_view_or_the_leader() {
        for (own, leader, expected) in [
            ("PRD", "PRR", "PRD"),
            ("PRR", "PRS", "PRS"),
            ("DRR", "PRS", "DRR"),
        ] {
            let found = more_cautious(assess(own), Some(assess(leader)));
            assert_eq!(found, assess(expected), "{own} {leader}");
        }
    }

    #[test]
    fn explains_configuration_without_fault_tolerance() {
        for (letters, reason) in [
            ("P", "one voter"),
            ("PR", "two voters"),
            ("PL", "node 2 is a learner"),
        ] {
            let safety = assess(letters);
            assert_eq!(
                (safety.survives, safety.survives_at_best),
                (0, 0),
                "{letters}"
            );
            assert!(safety.reasons[0].contains(reason), "{letters}: {safety:?}");
            assert_eq!(safety.no_writes, "", "{letters}");
        }
        assert_eq!(assess("PD").reasons[0], format!("node 2 {UNREACHABLE}"));
    }

    #[test]
    fn explains_why_writes_are_blocked() {
        for (letters, reason) in [
            ("PRR", ""),
            ("PUW", ""),
            ("XDD", "no majority"),
            ("RDD", "no majority"),
            ("XD", "no majority"),
            ("FRR", "the Raft log of node 1 is near its disk budget"),
            ("RMD", "node 2 is being promoted to primary"),
            ("XRR", "node 1 was the primary and cannot reach a majority"),
            ("CZW", "no server can become the primary"),
            ("RRD", "no node is the primary yet"),
        ] {
            let safety = assess(letters).no_writes;
            assert!(safety.starts_with(reason), "{letters}: {safety}");
            assert_eq!(safety.is_empty(), reason.is_empty(), "{letters}: {safety}");
        }
    }
}
