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

use quorate_types::{NodeId, NodeView, Role, Safety};

/// The Raft log lag above which a follower counts as not keeping up. Every follower lags briefly in
/// a burst of writes or after a large transaction.
const LATE_MAX: Duration = Duration::from_secs(5);

/// The facts about one node from which the cluster's fault tolerance is computed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Known<'a> {
    /// The node's latest description of itself, which includes whether it votes.
    pub(crate) view: &'a NodeView,
    /// Whether the node is a voter or will become one automatically, as opposed to a learner that
    /// an operator added.
    pub(crate) is_to_vote: bool,
    pub(crate) has_server: bool,
    /// Whether the node's votes and acknowledgements are rejected, because its Raft directory is
    /// unregistered or outdated.
    pub(crate) is_refused: bool,
    /// Whether the node has missed several polls, but not enough to be shown as down.
    pub(crate) is_overdue: bool,
    /// How long the node's Raft log has been behind, as far as the leader knows.
    pub(crate) late: Duration,
}

impl Known<'_> {
    fn votes(&self) -> bool {
        !self.view.learner
    }

    /// Returns the reason why this node does not count towards a majority, or `None` if it does.
    fn vote_lacks(&self) -> Option<&'static str> {
        match self.view.role {
            Role::Down => Some("is unreachable"),
            _ if !self.votes() => Some("is not a voter yet"),
            _ if self.is_refused => Some("has a Raft directory that the cluster rejects: see its \
                 status message"),
            _ if self.late > LATE_MAX => {
                Some("is falling behind the leader's Raft log: its disk or the network is slow")
            }
            _ => None,
        }
    }

    /// Returns the reason why this node's server could not be the primary, or `None` if it could.
    fn server_lacks(&self) -> Option<&'static str> {
        match self.view.role {
            _ if !self.has_server => Some("has no MySQL server"),
            _ if self.view.log.is_full => Some("cannot accept writes: its Raft log is near its \
                 disk budget"),
            Role::Replica if self.view.may_differ() => {
                Some("has a server whose data may differ from the primary's")
            }
            Role::Primary | Role::Replica if self.view.healthy => None,
            // This node is about to be the primary.
            Role::Promoting => None,
            Role::Primary => Some("has an unhealthy server"),
            Role::Replica => Some("has a server that is not replicating"),
            Role::Fenced => Some("was the primary and cannot reach a majority"),
            Role::Demoting => Some("is being demoted to a replica"),
            Role::Repairing => Some("has a server that is stopped or being repaired"),
            Role::Cloning => Some("has a server that is being cloned"),
            Role::Witness | Role::Down => Some("has no running server"),
        }
    }

    fn is_heard(&self) -> bool {
        self.vote_lacks().is_none()
    }

    fn is_intact(&self) -> bool {
        self.is_heard() && self.view.healthy && !self.is_overdue
    }

    /// Returns the reason why a reachable voter is not fully healthy. A promotion has none here,
    /// because `no_writes` explains it.
    fn impairment(&self) -> Option<&'static str> {
        match self.view.healthy {
            true => self.is_overdue.then_some("is slow to respond"),
            false if self.has_server => self.server_lacks(),
            false => Some("is unhealthy"),
        }
    }

    fn could_be_primary(&self) -> bool {
        self.is_heard() && self.server_lacks().is_none()
    }
}

/// Computes how many node failures the cluster survives, whether it accepts writes, and the reasons
/// for any shortfall.
pub(crate) fn judge(nodes: &BTreeMap<NodeId, Known<'_>>) -> Safety {
    let count = |wanted: fn(&Known<'_>) -> bool| nodes.values().filter(|node| wanted(node)).count();
    let voters = count(|node| node.votes());
    let needed = voters / 2 + 1;
    let (heard, servers) = (
        count(|node| node.is_heard()),
        count(|node| node.could_be_primary()),
    );
    let by_votes = heard.saturating_sub(needed);
    let by_servers = servers.saturating_sub(1);
    let by_health = count(|node| node.is_intact()).saturating_sub(needed);
    let survives = by_health.min(by_servers);
    let at_best = at_best(
        count(|node| node.is_to_vote),
        count(|node| node.is_to_vote && node.has_server),
    );

    let has_majority = heard >= needed;
    let few_votes = by_votes < at_best || !has_majority;
    // Without a majority the state of the servers is irrelevant.
    let few_servers = has_majority && (by_servers < at_best || servers == 0);
    let few_intact = has_majority && by_health < at_best;
    let mut reasons = Vec::new();
    for (id, node) in nodes.iter().filter(|(_, node)| node.is_to_vote) {
        let lacks = match node.vote_lacks() {
            // The node's server is unavailable too, but one reason per node is enough.
            Some(why) => {
                Some(why).filter(|_| few_votes || few_intact || (few_servers && node.has_server))
            }
            None => node
                .server_lacks()
                .filter(|_| few_servers && node.has_server)
                .or(node.impairment().filter(|_| few_intact)),
        };
        reasons.extend(lacks.map(|why| format!("node {id} {why}")));
    }
    if at_best == 0 {
        reasons.extend(by_configuration(nodes));
    }
    let no_writes = match has_majority {
        true => no_writes(nodes, servers),
        false => format!(
            "no majority: writes are blocked, and reads will stop too ({heard} of {voters} voters \
             are available, {needed} are needed)"
        ),
    };
    Safety {
        survives: u32::try_from(survives).unwrap_or(u32::MAX),
        survives_at_best: u32::try_from(at_best.max(survives)).unwrap_or(u32::MAX),
        reasons,
        no_writes,
    }
}

/// Returns the leader's assessment, unless it promises more than this node's own view of the nodes supports.
pub(crate) fn more_cautious(own: Safety, of_leader: Option<Safety>) -> Safety {
    let (survives, takes_writes) = (own.survives, own.no_writes.is_empty());
    of_leader
        .filter(|leader| {
            leader.survives <= survives && (takes_writes || !leader.no_writes.is_empty())
        })
        .unwrap_or(own)
}

/// Returns the number of failures that this many voters and servers survive if all of them are
/// healthy.
fn at_best(voters: usize, servers: usize) -> usize {
    let by_votes = voters.saturating_sub(1) / 2;
    by_votes.min(servers.saturating_sub(1))
}

/// Returns the reasons why the cluster, as configured, survives no failure even when all nodes are
/// healthy.
fn by_configuration(nodes: &BTreeMap<NodeId, Known<'_>>) -> Vec<String> {
    let learners = nodes.iter().filter(|(_, node)| !node.is_to_vote);
    let mut reasons: Vec<String> = learners
        .map(|(id, _)| format!("node {id} is a learner: make it a voter with `quorate members promote`"))
        .collect();
    let voters = nodes.values().filter(|node| node.is_to_vote).count();
    reasons.push(match voters {
        0 | 1 => "the cluster has only one voter: three are needed to survive a failure".to_owned(),
        2 => "the cluster has two voters, and a majority needs both: three are needed to survive a \
             failure".to_owned(),
        _ => "only one voter has a MySQL server".to_owned(),
    });
    reasons
}

/// Returns the reason why writes are unavailable although a majority is reachable, or an empty
/// string if the primary accepts them.
fn no_writes(nodes: &BTreeMap<NodeId, Known<'_>>, servers: usize) -> String {
    let with = |role| nodes.iter().find(|(_, node)| node.view.role == role);
    if let Some((id, node)) = with(Role::Primary) {
        return match node.view.log.is_full {
            true => format!("the Raft log of node {id} is near its disk budget: writes are rejected"),
            false => String::new(),
        };
    }
    if let Some((id, _)) = with(Role::Promoting) {
        return format!("node {id} is being promoted to primary: writes are blocked");
    }
    match with(Role::Fenced) {
        Some((id, _)) => format!("node {id} was the primary and cannot reach a majority: writes \
             are blocked"),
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

    fn judged(letters: &str) -> Safety {
        let views: Vec<(char, NodeView)> = letters.chars().map(|one| (one, view(one))).collect();
        let known = |(letter, view)| Known {
            view,
            is_to_vote: letter != 'L',
            has_server: !"Wwd".contains(letter),
            is_refused: letter == 'O',
            is_overdue: letter == 'T',
            late: match letter {
                'S' => LATE_MAX * 2,
                _ => LATE_MAX,
            },
        };
        let nodes = views.iter().map(|(letter, view)| known((*letter, view)));
        judge(&(1..).map(NodeId).zip(nodes).collect())
    }

    const SILENT: &str = "is unreachable";
    const CLONED: &str = "has a server that is being cloned";
    const SLOW: &str = "is falling behind the leader's Raft log: its disk or the network is slow";
    const OLD: &str = "has a Raft directory that the cluster rejects: see its status message";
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
    fn failures_that_are_survived_and_the_reasons_against_more() {
        type Case<'a> = (&'a str, u32, u32, &'a [(u64, &'a str)]);
        let cases: &[Case<'_>] = &[
            ("PRR", 1, 1, &[]),
            ("PRRR", 1, 1, &[]),
            ("PRRRR", 2, 2, &[]),
            ("PRW", 1, 1, &[]),
            ("PRRL", 1, 1, &[]),
            ("MRR", 0, 1, &[]),
            // A node that was allowed to fail has failed.
            ("PRD", 0, 1, &[(3, SILENT)]),
            ("PRd", 0, 1, &[(3, SILENT)]),
            ("PRRD", 0, 1, &[(4, SILENT)]),
            ("PRRRD", 1, 2, &[(5, SILENT)]),
            ("PDD", 0, 1, &[(2, SILENT), (3, SILENT)]),
            ("XDD", 0, 1, &[(2, SILENT), (3, SILENT)]),
            // These nodes do not count towards a majority, however healthy their servers are.
            ("PRJ", 0, 1, &[(3, "is not a voter yet")]),
            ("PRS", 0, 1, &[(3, SLOW)]),
            ("PRO", 0, 1, &[(3, OLD)]),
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
                    (2, "has a server whose data may differ from the primary's"),
                    (3, "has a server whose data may differ from the primary's"),
                ],
            ),
            ("PUW", 0, 1, &[(2, "has a server that is not replicating")]),
            ("PCCCR", 0, 2, &[(2, CLONED), (3, CLONED), (4, CLONED)]),
            ("Fff", 0, 1, &[(1, FULL), (2, FULL), (3, FULL)]),
            ("FRR", 1, 1, &[]),
        ];
        for (letters, survives, at_best, reasons) in cases {
            let told = judged(letters);
            let reasons = reasons.iter().map(|(id, why)| format!("node {id} {why}"));
            let wanted = (*survives, *at_best, reasons.collect::<Vec<_>>());
            let found = (told.survives, told.survives_at_best, told.reasons);
            assert_eq!(found, wanted, "{letters}");
        }
    }

    #[test]
    fn follower_promises_no_more_than_its_own_view_or_the_leader() {
        for (own, leader, expected) in [
            ("PRD", "PRR", "PRD"),
            ("PRR", "PRS", "PRS"),
            ("DRR", "PRS", "DRR"),
        ] {
            let found = more_cautious(judged(own), Some(judged(leader)));
            assert_eq!(found, judged(expected), "{own} {leader}");
        }
    }

    #[test]
    fn what_was_configured_to_survive_nothing_says_so_and_lacks_nothing() {
        for (letters, reason) in [
            ("P", "one voter"),
            ("PR", "two voters"),
            ("PL", "node 2 is a learner"),
        ] {
            let told = judged(letters);
            assert_eq!((told.survives, told.survives_at_best), (0, 0), "{letters}");
            assert!(told.reasons[0].contains(reason), "{letters}: {told:?}");
            assert_eq!(told.no_writes, "", "{letters}");
        }
        assert_eq!(judged("PD").reasons[0], format!("node 2 {SILENT}"));
    }

    #[test]
    fn whoever_waits_with_a_write_is_told_for_what() {
        for (letters, why) in [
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
            let told = judged(letters).no_writes;
            assert!(told.starts_with(why), "{letters}: {told}");
            assert_eq!(told.is_empty(), why.is_empty(), "{letters}: {told}");
        }
    }
}
