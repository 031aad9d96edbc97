//! Measures, on the Raft leader, how far the log of each follower lags behind in time.

use std::time::Duration;

use quorate_consensus::RaftView;
use quorate_types::{LeaderId, LogIndex, NodeId};
use tokio::time::Instant;

use crate::view::reached::Reached;

/// Tracks how well the Raft logs of the followers keep up with the leader's. It has data only while
/// this node leads.
#[derive(Debug, Default)]
pub(crate) struct Followers {
    /// This node's current leadership, and when it began. `None` on a follower, which knows nothing
    /// about the other logs.
    leads: Option<(LeaderId, Instant)>,
    log: Reached,
}

impl Followers {
    pub(crate) fn look(&mut self, raft: &RaftView, now: Instant) {
        self.log.note(raft.last_log.unwrap_or_default().0, now);
        let leadership = raft.leader.filter(|_| raft.is_leader);
        if leadership != self.leads.map(|(leadership, _)| leadership) {
            self.leads = leadership.map(|leadership| (leadership, now));
        }
    }

    /// Returns the Raft log lag of `node`: the age of the first entry that it is not known to have,
    /// or the time since its last heartbeat response (`silent`) if that is longer. Zero for this
    /// node itself, and if this node is not the leader.
    pub(crate) fn late(
        &self,
        node: NodeId,
        raft: &RaftView,
        silent: Option<Duration>,
        now: Instant,
    ) -> Duration {
        let Some((_, since)) = self.leads.filter(|(own, _)| own.node != node) else {
            return Duration::ZERO;
        };
        let leads_for = now.duration_since(since);
        let matched = raft.matched.get(&node).copied().flatten();
        let lacks = matched.unwrap_or(LogIndex::ZERO).0 + 1;
        let late = self.log.age(lacks, now).max(silent.unwrap_or(leads_for));
        late.min(leads_for)
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::Term;

    use super::*;

    #[test]
    fn a_log_is_late_since_the_first_entry_that_it_lacks_or_the_last_heartbeat() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let (own, node) = (NodeId(1), NodeId(2));
        let raft = |last, matched: Option<u64>, is_leader| RaftView {
            leader: Some(LeaderId {
                term: Term(3),
                node: own,
            }),
            is_leader,
            last_log: Some(LogIndex(last)),
            matched: [(node, matched.map(LogIndex))].into(),
            ..RaftView::default()
        };
        let mut followers = Followers::default();
        let heard = Some(Duration::ZERO);
        // The time before this node became the leader does not count against its followers.
        followers.look(&raft(5, None, false), at(0));
        let late = |followers: &Followers, matched, silent, now| {
            let late = followers.late(node, &raft(0, matched, true), silent, at(now));
            late.as_secs()
        };
        assert_eq!(late(&followers, None, None, 50), 0);
        followers.look(&raft(5, None, true), at(100));
        assert_eq!(late(&followers, None, heard, 103), 3);
        followers.look(&raft(8, None, true), at(110));
        followers.look(&raft(9, None, true), at(115));
        assert_eq!(late(&followers, Some(9), heard, 120), 0);
        assert_eq!(late(&followers, Some(8), heard, 120), 5);
        assert_eq!(late(&followers, Some(5), heard, 120), 10);
        let silent = Some(Duration::from_secs(7));
        assert_eq!(late(&followers, Some(9), silent, 120), 7);
        assert_eq!(late(&followers, Some(9), None, 120), 20);
        let itself = followers.late(own, &raft(9, None, true), None, at(120));
        assert_eq!(itself, Duration::ZERO);
    }
}
