//! How many failures the cluster survives now, and why not more.
//!
//! Two things count. A majority of the voters must answer and have logs that keep up: else nothing
//! commits. And a server must be left among them that could be primary.
//!
//! Operators restart the next node when the status reports that a failure is survived. So a voter that is unhealthy for any
//! reason counts as one failure already, even if it still votes.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::{NodeId, NodeView, Role, Safety};

/// A log that has lacked entries for longer does not keep up. In a burst, or behind a large transaction,
/// each does for a moment.
const LATE_MAX: Duration = Duration::from_secs(5);

/// A node as the leader knows it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Known<'a> {
    /// What it says of itself, and whether it votes.
    pub(crate) view: &'a NodeView,
    /// It has a vote or gets one by itself: it is no learner by order.
    pub(crate) is_to_vote: bool,
    pub(crate) has_server: bool,
    /// Nothing that it promises counts, for what it or another says of its Raft folder.
    pub(crate) is_refused: bool,
    /// The node has missed several polls, but not enough to be shown as down.
    pub(crate) is_overdue: bool,
    /// For how long the leader has not known its log to have every entry.
    pub(crate) late: Duration,
}

impl Known<'_> {
    fn votes(&self) -> bool {
        !self.view.learner
    }

    /// Why it is no part of a majority.
    fn vote_lacks(&self) -> Option<&'static str> {
        match self.view.role {
            Role::Down => Some("does not answer"),
            _ if !self.votes() => Some("has no vote yet"),
            _ if self.is_refused => Some("has a Raft folder that does not count: see its message"),
            _ if self.late > LATE_MAX => {
                Some("has a log that does not keep up: its disk or the network is slow")
            }
            _ => None,
        }
    }

    /// Why it could not be primary.
    fn server_lacks(&self) -> Option<&'static str> {
        match self.view.role {
            _ if !self.has_server => Some("has no server"),
            _ if self.view.log.is_full => Some("takes no writes: its log is near its budget"),
            Role::Replica if self.view.may_differ() => {
                Some("has a server that may hold other rows than the primary")
            }
            Role::Primary | Role::Replica if self.view.healthy => None,
            // The next primary.
            Role::Promoting => None,
            Role::Primary => Some("has a server that is not well"),
            Role::Replica => Some("has a server that does not replicate"),
            Role::Fenced => Some("was primary, and hears no majority"),
            Role::Demoting => Some("is becoming a replica"),
            Role::Repairing => Some("has a server that is stopped or being repaired"),
            Role::Cloning => Some("has a server that is being cloned"),
            Role::Witness | Role::Down => Some("has no server that runs"),
        }
    }

    fn is_heard(&self) -> bool {
        self.vote_lacks().is_none()
    }

    fn is_intact(&self) -> bool {
        self.is_heard() && self.view.healthy && !self.is_overdue
    }

    /// Returns why a node that votes is not intact. A promotion is explained by `no_writes`.
    fn impairment(&self) -> Option<&'static str> {
        match self.view.healthy {
            true => self.is_overdue.then_some("is slow to respond"),
            false if self.has_server => self.server_lacks(),
            false => Some("is not healthy"),
        }
    }

    fn could_be_primary(&self) -> bool {
        self.is_heard() && self.server_lacks().is_none()
    }
}

/// Judges a cluster by what its leader knows of each node, or any node while there is no leader.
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
    // Without a majority no server could do anything about it.
    let few_servers = has_majority && (by_servers < at_best || servers == 0);
    let few_intact = has_majority && by_health < at_best;
    let mut reasons = Vec::new();
    for (id, node) in nodes.iter().filter(|(_, node)| node.is_to_vote) {
        let lacks = match node.vote_lacks() {
            // Its server is missed as well, and one reason is enough.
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
            "no majority: writes wait, and after a while reads too (heard of {heard} of {voters} voters, \
             {needed} are needed)"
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

fn at_best(voters: usize, servers: usize) -> usize {
    let by_votes = voters.saturating_sub(1) / 2;
    by_votes.min(servers.saturating_sub(1))
}

/// Why a cluster survives nothing that does all that it was configured for.
fn by_configuration(nodes: &BTreeMap<NodeId, Known<'_>>) -> Vec<String> {
    let learners = nodes.iter().filter(|(_, node)| !node.is_to_vote);
    let mut reasons: Vec<String> = learners
        .map(|(id, _)| format!("node {id} is a learner: `quorate members promote` gives it a vote"))
        .collect();
    let voters = nodes.values().filter(|node| node.is_to_vote).count();
    reasons.push(match voters {
        0 | 1 => "there is one voter: with three, one may fail".to_owned(),
        2 => "there are two voters, and a majority is both: with three, one may fail".to_owned(),
        _ => "one voter alone has a server".to_owned(),
    });
    reasons
}

/// Why there is no primary that takes writes, though a majority answers.
fn no_writes(nodes: &BTreeMap<NodeId, Known<'_>>, servers: usize) -> String {
    let with = |role| nodes.iter().find(|(_, node)| node.view.role == role);
    if let Some((id, node)) = with(Role::Primary) {
        return match node.view.log.is_full {
            true => format!("the log of node {id} is near its budget: writes are refused"),
            false => String::new(),
        };
    }
    if let Some((id, _)) = with(Role::Promoting) {
        return format!("node {id} is about to be primary: writes wait");
    }
    match with(Role::Fenced) {
        Some((id, _)) => format!("node {id} was primary and hears no majority: writes wait"),
        None if servers == 0 => "no server could be primary: writes wait".to_owned(),
        None => "no node is primary yet: writes wait".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node of a case, by a letter: what it is, and what is wrong with it.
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

    const SILENT: &str = "does not answer";
    const CLONED: &str = "has a server that is being cloned";
    const SLOW: &str = "has a log that does not keep up: its disk or the network is slow";
    const OLD: &str = "has a Raft folder that does not count: see its message";
    const FULL: &str = "takes no writes: its log is near its budget";

    /// P primary, R replica, W witness, M promoting; L learner by order, J joining; D dead, d a dead
    /// witness, X fenced, C cloning, Z repairing, U not replicating, V with other rows, S slow, O with an old Raft folder; F and f primary and replica
    /// with a full log; T overdue, w an unhealthy witness.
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
            // One that could fail has.
            ("PRD", 0, 1, &[(3, SILENT)]),
            ("PRd", 0, 1, &[(3, SILENT)]),
            ("PRRD", 0, 1, &[(4, SILENT)]),
            ("PRRRD", 1, 2, &[(5, SILENT)]),
            ("PDD", 0, 1, &[(2, SILENT), (3, SILENT)]),
            ("XDD", 0, 1, &[(2, SILENT), (3, SILENT)]),
            // No majority without them, however well their servers are.
            ("PRJ", 0, 1, &[(3, "has no vote yet")]),
            ("PRS", 0, 1, &[(3, SLOW)]),
            ("PRO", 0, 1, &[(3, OLD)]),
            // An unhealthy voter counts as a failure.
            ("PRC", 0, 1, &[(3, CLONED)]),
            ("PRU", 0, 1, &[(3, "has a server that does not replicate")]),
            ("PRT", 0, 1, &[(3, "is slow to respond")]),
            ("PRw", 0, 1, &[(3, "is not healthy")]),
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
                    (2, "has a server that may hold other rows than the primary"),
                    (3, "has a server that may hold other rows than the primary"),
                ],
            ),
            ("PUW", 0, 1, &[(2, "has a server that does not replicate")]),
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
            ("FRR", "the log of node 1 is near its budget"),
            ("RMD", "node 2 is about to be primary"),
            ("XRR", "node 1 was primary and hears no majority"),
            ("CZW", "no server could be primary"),
            ("RRD", "no node is primary yet"),
        ] {
            let told = judged(letters).no_writes;
            assert!(told.starts_with(why), "{letters}: {told}");
            assert_eq!(told.is_empty(), why.is_empty(), "{letters}: {told}");
        }
    }
}
