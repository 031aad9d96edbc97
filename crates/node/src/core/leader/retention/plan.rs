//! Decides how far the Raft log may be purged: only transactions that enough servers have executed
//! and synced to disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_types::{LogIndex, LogReadError, NodeId, Role, error_chain};

/// The reason why a server does not count as a copy of the log, phrased to follow the node's name.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum NotCountedAsLogCopyError {
    /// The server is not a healthy primary or replica. `message` is its node's status message, which may be empty.
    #[error("has the role {role}{}{message}", separator_before(.message))]
    Unfit { role: Role, message: String },
    #[error("needs log entries that are already purged")]
    NeedsPurgedEntries,
    #[error(transparent)]
    ReadLog(Arc<LogReadError>),
}

/// Cluster state needed to plan a purge.
#[derive(Clone, Debug)]
pub(crate) struct LogPurgePlanner {
    pub(crate) voters: usize,
    /// For each voter with a server, the first log entry that the server still needs, or the reason
    /// why the server does not count as a copy. All accepted transactions before that entry are
    /// durable on the server, according to a current report.
    pub(crate) copies: BTreeMap<NodeId, Result<LogIndex, NotCountedAsLogCopyError>>,
    /// For each member with a healthy server, the first log entry that it still needs. Purging that
    /// entry would force a needless clone.
    pub(crate) followers: BTreeMap<NodeId, LogIndex>,
    /// The node that is being cloned, and its donor. The entries that it will need are not known yet.
    pub(crate) clone: Option<(NodeId, NodeId)>,
    /// The index up to which the log is purged even if a clone or a lagging replica needs it, so that writes continue.
    pub(crate) forced: LogIndex,
    pub(crate) purged: LogIndex,
    /// The index up to which log entries exceed the size or age limit.
    pub(crate) target: LogIndex,
}

/// The index up to which the log may be purged, and the nodes that prevent purging further.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogPurgeLimit {
    pub(crate) upto: LogIndex,
    pub(crate) blockers: BTreeMap<NodeId, String>,
}

impl LogPurgePlanner {
    /// Returns how many servers must have executed a transaction before it is purged: one more than
    /// may fail (protocol 3.9). An even number of voters needs one more, if that many have a
    /// server, so that every majority includes a copy.
    fn copies_needed(&self) -> usize {
        let failures = self.voters.saturating_sub(1) / 2;
        let majority = self.voters / 2 + 1;
        (failures + 1).max(majority.min(self.copies.len()))
    }

    /// Returns whether no purge is possible until another server is healthy.
    pub(crate) fn has_too_few_copies(&self) -> bool {
        self.copies.values().flatten().count() < self.copies_needed()
    }

    /// Returns the highest log index up to which enough servers have durably executed every
    /// transaction.
    fn durable_index(&self) -> LogIndex {
        let mut needs: Vec<LogIndex> = self.copies.values().flatten().copied().collect();
        needs.sort_unstable();
        let needed = self.copies_needed();
        let at = needs.len().checked_sub(needed);
        at.map_or(LogIndex::ZERO, |at| index_before(needs[at]))
    }

    pub(crate) fn decide(&self) -> LogPurgeLimit {
        let durable_index = self.durable_index();
        let mut upto = self.target.min(durable_index);
        let mut blockers = BTreeMap::new();
        if durable_index < self.target {
            for (node, needs) in &self.copies {
                match needs {
                    Err(error) => {
                        blockers.insert(*node, error_chain(error));
                    }
                    Ok(needs) if *needs <= self.target => {
                        blockers.insert(*node, describe_progress(*needs));
                    }
                    Ok(_) => {}
                }
            }
        }
        // A server that already needs purged entries must be cloned anyway, so it does not delay
        // the purge.
        let followers = self
            .followers
            .iter()
            .filter(|(_, needs)| **needs > self.purged);
        for (node, needs) in followers {
            let limit = index_before(*needs).max(self.forced);
            if limit < self.target {
                upto = upto.min(limit);
                blockers
                    .entry(*node)
                    .or_insert_with(|| describe_progress(*needs));
            }
        }
        if let Some((recipient, donor)) = self.clone
            && self.forced < self.target
        {
            upto = upto.min(self.forced.max(self.purged));
            blockers.insert(recipient, format!("is being cloned from node {donor}"));
        }
        LogPurgeLimit { upto, blockers }
    }
}

fn separator_before(message: &str) -> &'static str {
    if message.is_empty() { "" } else { ": " }
}

fn index_before(needs: LogIndex) -> LogIndex {
    LogIndex(needs.0.saturating_sub(1))
}

fn describe_progress(needs: LogIndex) -> String {
    format!(
        "has executed the log only up to index {}",
        index_before(needs)
    )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Builds a plan from the first log entry that each voter's server needs. `None` is a server
    /// that is down.
    fn plan(voters: usize, needs: &[Option<u64>], target: u64) -> LogPurgePlanner {
        let down = || NotCountedAsLogCopyError::Unfit {
            role: Role::Replica,
            message: "is down".to_owned(),
        };
        let copy = |needs: &Option<u64>| needs.map(LogIndex).ok_or_else(down);
        LogPurgePlanner {
            voters,
            copies: (1..).map(NodeId).zip(needs.iter().map(copy)).collect(),
            followers: BTreeMap::new(),
            clone: None,
            forced: LogIndex(0),
            purged: LogIndex(0),
            target: LogIndex(target),
        }
    }

    fn upto(voters: usize, needs: &[Option<u64>]) -> u64 {
        plan(voters, needs, 100).decide().upto.0
    }

    #[test]
    fn purges_only_what_enough_servers_have() {
        // One of three servers may be down or lagging.
        assert_eq!(upto(3, &[Some(200), Some(150), None]), 100);
        assert_eq!(upto(3, &[Some(200), Some(51), Some(31)]), 50);
        assert_eq!(upto(3, &[Some(200), None, None]), 0);
        // Two servers and a witness: both are needed.
        assert_eq!(upto(3, &[Some(200), Some(61)]), 60);
        assert_eq!(upto(3, &[Some(200), None]), 0);
        // Two of five servers may be down.
        assert_eq!(upto(5, &[Some(9), Some(8), Some(7), None, None]), 6);
        assert_eq!(upto(5, &[Some(9), Some(8), None, None, None]), 0);
        // A single voter, and two voters that are both needed for a majority.
        assert_eq!(upto(1, &[Some(200)]), 100);
        assert_eq!(upto(2, &[Some(200), Some(41)]), 40);
        assert_eq!(upto(2, &[Some(200), None]), 0);
        // Two servers, two witnesses.
        assert_eq!(upto(4, &[Some(200), Some(41)]), 40);
        assert_eq!(upto(4, &[Some(200), Some(41), Some(30), Some(20)]), 29);
        assert_eq!(upto(0, &[]), 0);
    }

    #[test]
    fn names_blocking_nodes_with_reasons() {
        let blockers = plan(3, &[Some(200), Some(51), None], 100).decide().blockers;
        let expected = [
            (
                NodeId(2),
                "has executed the log only up to index 50".to_owned(),
            ),
            (
                NodeId(3),
                format!("has the role {}: is down", Role::Replica),
            ),
        ];
        assert_eq!(blockers, expected.into());
        let blockers = plan(3, &[Some(200), Some(101), None], 100)
            .decide()
            .blockers;
        assert_eq!(blockers, BTreeMap::new());
    }

    #[test]
    fn waits_for_replica_unless_under_pressure_or_too_late() {
        let mut plan = plan(3, &[Some(200), Some(200), Some(71)], 100);
        plan.followers = [(NodeId(3), LogIndex(71))].into();
        assert_eq!(plan.decide().upto, LogIndex(70));
        assert!(plan.decide().blockers.contains_key(&NodeId(3)));
        plan.purged = LogIndex(80);
        assert_eq!(plan.decide().upto, LogIndex(100));
        plan.purged = LogIndex(10);
        plan.forced = LogIndex(50);
        assert_eq!(plan.decide().upto, LogIndex(70));
        plan.forced = LogIndex(100);
        assert_eq!(plan.decide().upto, LogIndex(100));
        assert_eq!(plan.decide().blockers, BTreeMap::new());
    }

    #[test]
    fn clone_delays_the_purge_only_while_the_log_has_room() {
        let cloning = |needs: &[Option<u64>], forced| LogPurgePlanner {
            clone: Some((NodeId(3), NodeId(2))),
            forced: LogIndex(forced),
            ..plan(3, needs, 100)
        };
        let healthy = [Some(200), Some(200), None];
        assert_eq!(cloning(&healthy, 0).decide().upto, LogIndex(0));
        assert_eq!(cloning(&healthy, 40).decide().upto, LogIndex(40));
        assert!(!cloning(&healthy, 40).has_too_few_copies());
        // The copy rule comes first, also with two servers and a witness.
        assert_eq!(
            cloning(&[Some(200), Some(21), None], 40).decide().upto,
            LogIndex(20)
        );
        assert_eq!(cloning(&[Some(200), None], 40).decide().upto, LogIndex(0));
        assert!(cloning(&[Some(200), None], 40).has_too_few_copies());
    }

    proptest! {
        /// Covers threat A4.
        #[test]
        fn purged_data_survives_loss_of_any_minority(
            voters in 1..8_usize,
            needs in prop::collection::vec(prop::option::weighted(0.8, 0..120_u64), 0..8),
        ) {
            let needs = &needs[..needs.len().min(voters)];
            let upto = upto(voters, needs);
            let failures = (voters as u32 - 1) / 2;
            for lost in (0..1_u32 << needs.len()).filter(|lost| lost.count_ones() <= failures) {
                let mut survivors = (0..needs.len()).filter(|at| lost & (1 << at) == 0);
                let has_copy = survivors.any(|at| needs[at].is_some_and(|needs| needs > upto));
                prop_assert!(upto == 0 || has_copy);
            }
        }
    }
}
