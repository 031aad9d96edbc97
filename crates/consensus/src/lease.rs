//! The leader lease: the time during which this node can be sure that no other Raft leader is
//! elected (protocol 4.3).
//!
//! openraft measures its own lease with the monotonic clock, which stops while the machine is
//! suspended. This lease uses the boot-time clock, which keeps running.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_types::{LeaderId, NodeId};

/// The fraction (numerator, denominator) of the maximum election timeout that the leader uses as
/// its lease. The rest is a margin for clock drift.
const LEASE_PARTS: (u32, u32) = (4, 5);

/// The Raft leader's lease. By responding to a heartbeat, a follower promises not to elect another
/// leader for a while; the lease is valid while a quorum is bound by that promise.
#[derive(Debug)]
pub struct Lease {
    own: NodeId,
    length: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The leader id (term and node) that `stamps` belongs to, or `None` while this node is not the
    /// leader.
    leader: Option<LeaderId>,
    /// The newest leader id whose lease was revoked. Neither it nor an older one ever gets a lease
    /// again.
    closed: Option<LeaderId>,
    /// For each follower, the send time of the newest heartbeat that it acknowledged. The time is
    /// taken just before sending.
    stamps: BTreeMap<NodeId, Duration>,
    /// The voter sets: one, or two during a membership change. The lease needs a quorum of each.
    configs: Vec<BTreeSet<NodeId>>,
}

impl Lease {
    pub(crate) fn new(own: NodeId, election_timeout_max: Duration) -> Self {
        Self {
            own,
            length: election_timeout_max * LEASE_PARTS.0 / LEASE_PARTS.1,
            state: Mutex::default(),
        }
    }

    /// Returns whether this node holds the lease as `leader` at time `now` (from
    /// [`Net::boot_time`](quorate_net::Net::boot_time)).
    #[must_use]
    pub fn is_valid(&self, leader: LeaderId, now: Duration) -> bool {
        self.valid_until(leader, now).is_some_and(|end| now < end)
    }

    /// Returns whether this node is the leader and holds a valid lease at time `now`.
    pub(crate) fn is_held(&self, now: Duration) -> bool {
        let leader = self.state().leader;
        leader.is_some_and(|leader| self.is_valid(leader, now))
    }

    /// Returns the expiry time of the lease of `leader`, evaluated at `now`, or `None` if it has no
    /// lease. The returned time may already have passed.
    #[must_use]
    pub fn valid_until(&self, leader: LeaderId, now: Duration) -> Option<Duration> {
        let state = self.state();
        if state.leader != Some(leader) || state.closed >= Some(leader) || state.configs.is_empty()
        {
            return None;
        }
        state
            .configs
            .iter()
            .map(|voters| state.quorum_stamp(voters, self.own, now))
            .min()
            .flatten()
            .map(|stamp| stamp + self.length)
    }

    /// Returns, for each follower, the send time of the newest heartbeat that it acknowledged in
    /// this leader's term.
    #[must_use]
    pub fn answered(&self) -> BTreeMap<NodeId, Duration> {
        self.state().stamps.clone()
    }

    /// Permanently revokes the lease of `leader`. This must precede a leadership transfer, which
    /// lets followers vote immediately.
    pub(crate) fn close(&self, leader: LeaderId) {
        let mut state = self.state();
        state.closed = state.closed.max(Some(leader));
    }

    /// Sets the leader id under which this node leads, or `None` if it is not the leader. A change
    /// discards all recorded heartbeats.
    pub(crate) fn set_leader(&self, leader: Option<LeaderId>) {
        let mut state = self.state();
        if state.leader != leader {
            state.leader = leader;
            state.stamps.clear();
        }
    }

    pub(crate) fn set_voters(&self, configs: Vec<BTreeSet<NodeId>>) {
        self.state().configs = configs;
    }

    /// Records that `peer` acknowledged a heartbeat of `leader` that was sent no earlier than
    /// `stamp`.
    pub(crate) fn record(&self, leader: LeaderId, peer: NodeId, stamp: Duration) {
        let mut state = self.state();
        if state.leader == Some(leader) {
            let newest = state.stamps.entry(peer).or_default();
            *newest = stamp.max(*newest);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Returns the latest time such that a quorum of `voters` has acknowledged a heartbeat sent at
    /// or after it. This node, if it is a voter, counts as `now`.
    fn quorum_stamp(
        &self,
        voters: &BTreeSet<NodeId>,
        own: NodeId,
        now: Duration,
    ) -> Option<Duration> {
        let mut stamps: Vec<Duration> = voters
            .iter()
            .filter_map(|voter| match *voter == own {
                true => Some(now),
                // A send time in the future means that the clock jumped, so it proves nothing.
                false => self.stamps.get(voter).copied().filter(|at| *at <= now),
            })
            .collect();
        stamps.sort_unstable_by(|a, b| b.cmp(a));
        stamps.get(voters.len() / 2).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Term;

    const LEADER: LeaderId = LeaderId {
        term: Term(3),
        node: NodeId(1),
    };

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn voters(ids: impl IntoIterator<Item = u64>) -> BTreeSet<NodeId> {
        ids.into_iter().map(NodeId).collect()
    }

    fn lease(configs: Vec<BTreeSet<NodeId>>) -> Lease {
        let lease = Lease::new(NodeId(1), ms(300));
        lease.set_leader(Some(LEADER));
        lease.set_voters(configs);
        lease
    }

    /// Covers threat R21: the lease must count from when a heartbeat was sent, not from its
    /// response.
    #[test]
    fn the_lease_ends_four_fifths_after_the_request_that_a_quorum_answered_was_sent() {
        let lease = lease(vec![voters(1..=3)]);
        assert!(!lease.is_valid(LEADER, ms(1000)));
        lease.record(LEADER, NodeId(2), ms(1000));
        assert!(lease.is_valid(LEADER, ms(1239)));
        assert!(!lease.is_valid(LEADER, ms(1240)));
        lease.record(LEADER, NodeId(3), ms(1100));
        assert_eq!(lease.valid_until(LEADER, ms(1110)), Some(ms(1340)));
    }

    #[test]
    fn five_voters_need_two_followers_and_the_older_stamp_of_them_counts() {
        let lease = lease(vec![voters(1..=5)]);
        lease.record(LEADER, NodeId(2), ms(1000));
        assert!(!lease.is_valid(LEADER, ms(1001)));
        lease.record(LEADER, NodeId(3), ms(900));
        assert_eq!(lease.valid_until(LEADER, ms(1001)), Some(ms(1140)));
    }

    #[test]
    fn while_voters_change_a_quorum_of_both_sets_is_needed() {
        let lease = lease(vec![voters(1..=3), voters([1, 4, 5])]);
        lease.record(LEADER, NodeId(2), ms(1000));
        lease.record(LEADER, NodeId(3), ms(1000));
        assert!(!lease.is_valid(LEADER, ms(1001)));
        lease.record(LEADER, NodeId(5), ms(950));
        assert_eq!(lease.valid_until(LEADER, ms(1001)), Some(ms(1190)));
    }

    #[test]
    fn stamps_of_another_leadership_and_of_the_future_count_nothing() {
        let lease = lease(vec![voters(1..=3)]);
        lease.record(LEADER, NodeId(2), ms(2000));
        assert!(!lease.is_valid(LEADER, ms(1000)));
        let next = LeaderId {
            term: Term(4),
            ..LEADER
        };
        lease.set_leader(Some(next));
        lease.record(LEADER, NodeId(2), ms(2000));
        assert!(!lease.is_valid(LEADER, ms(2000)));
        assert!(!lease.is_valid(next, ms(2000)));
    }

    /// Covers threat A18: a leadership transfer must not elect a new leader within the old leader's
    /// lease.
    #[test]
    fn a_closed_leadership_never_gets_a_lease_again() {
        let lease = lease(vec![voters([1])]);
        assert!(lease.is_valid(LEADER, ms(1)));
        lease.close(LEADER);
        lease.set_leader(None);
        lease.set_leader(Some(LEADER));
        assert!(!lease.is_valid(LEADER, ms(2)));
        let next = LeaderId {
            term: Term(4),
            ..LEADER
        };
        lease.set_leader(Some(next));
        assert!(lease.is_valid(next, ms(3)));
    }

    #[test]
    fn a_leader_that_is_no_voter_does_not_count_itself() {
        let lease = lease(vec![voters([2])]);
        assert!(!lease.is_valid(LEADER, ms(5)));
        lease.record(LEADER, NodeId(2), ms(4));
        assert!(lease.is_valid(LEADER, ms(5)));
    }
}
