//! Decides how long a leader without a server waits for a successor to receive its log.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_consensus::RaftNodeStatus;
use quorate_types::{LogIndex, NodeId, Rule, Term};
use tokio::time::Instant;

/// How long a node may receive no entry before the leader stops waiting for it. The transfer to that node then fails,
/// and the next leader may have a better link to it.
const STALL_MAX: Duration = Duration::from_secs(10);

/// The progress of the nodes that are missing entries of this leader's log.
#[derive(Default)]
pub(super) struct LogShipping {
    term: Term,
    /// The last entry that each of them has, and since when.
    behind: BTreeMap<NodeId, (Option<LogIndex>, Instant)>,
}

impl LogShipping {
    pub(super) fn observe(&mut self, raft: &RaftNodeStatus, now: Instant) {
        let mut before = std::mem::take(&mut self.behind);
        if std::mem::replace(&mut self.term, raft.term) != raft.term {
            before.clear();
        }
        for (node, matched) in &raft.matched {
            if *matched < raft.last_log {
                let unchanged = before.remove(node).filter(|(old, _)| old == matched);
                self.behind
                    .insert(*node, unchanged.unwrap_or((*matched, now)));
            }
        }
    }

    /// Returns whether `node` is missing entries and has received none for too long.
    pub(super) fn has_stalled(&self, node: NodeId, now: Instant) -> bool {
        let since = self.behind.get(&node).map(|(_, since)| *since);
        since.is_some_and(|since| now >= since + STALL_MAX) && Rule::StalledLogEndsTheWait.holds()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalls_only_without_progress_in_one_term() {
        let start = Instant::now();
        let mut shipping = LogShipping::default();
        // The time in seconds, the term, the node's last entry and the leader's, and the result.
        for (seconds, term, matched, last, stalled) in [
            (0, 1, 3, 9, false),
            (9, 1, 4, 9, false),
            (18, 1, 4, 9, false),
            (19, 1, 4, 9, true),
            (20, 2, 4, 9, false),
            (21, 2, 9, 9, false),
            (40, 2, 9, 10, false),
        ] {
            let raft = RaftNodeStatus {
                term: Term(term),
                last_log: Some(LogIndex(last)),
                matched: [(NodeId(2), Some(LogIndex(matched)))].into(),
                ..RaftNodeStatus::default()
            };
            let now = start + Duration::from_secs(seconds);
            shipping.observe(&raft, now);
            assert_eq!(shipping.has_stalled(NodeId(2), now), stalled, "{seconds} s");
        }
    }
}
