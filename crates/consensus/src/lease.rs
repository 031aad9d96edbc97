//! The leader lease: the time during which this node can be sure that no other Raft leader is
//! elected (protocol 4.3).
//!
//! openraft measures its own lease with the monotonic clock, which stops while the machine is
//! suspended. This lease uses the boot-time clock, which keeps running.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quorate_types::{LeaderId, NodeId};

/// The fraction (numerator, denominator) of the maximum election timeout that the leader uses as
/// its lease. The rest is a margin for clock drift.
const LEASE_FRACTION: (u32, u32) = (4, 5);

/// The Raft leader's lease. By responding to a heartbeat, a follower promises not to elect another
/// leader for a while; the lease is valid while a quorum is bound by that promise.
#[derive(Debug)]
pub struct LeaderLease {
    own_id: NodeId,
    duration: Duration,
    /// Read for every statement of every client, so readers take no lock.
    state: ArcSwap<LeaseState>,
    update_lock: Mutex<()>,
}

#[derive(Clone, Debug, Default)]
struct LeaseState {
    /// The leader id (term and node) that `send_times` belongs to, or `None` while this node is not the
    /// leader.
    leader: Option<LeaderId>,
    /// The newest leader id whose lease was revoked. Neither it nor an older one ever gets a lease
    /// again.
    revoked: Option<LeaderId>,
    /// For each follower, the send time of the newest heartbeat that it acknowledged. The time is
    /// taken just before sending.
    send_times: BTreeMap<NodeId, Duration>,
    /// The voter sets: one, or two during a membership change. The lease needs a quorum of each.
    voter_sets: Vec<BTreeSet<NodeId>>,
}

impl LeaderLease {
    pub(crate) fn new(own_id: NodeId, election_timeout_max: Duration) -> Self {
        Self {
            own_id,
            duration: election_timeout_max * LEASE_FRACTION.0 / LEASE_FRACTION.1,
            state: ArcSwap::default(),
            update_lock: Mutex::default(),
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
        let leader = self.state.load().leader;
        leader.is_some_and(|leader| self.is_valid(leader, now))
    }

    /// Returns the expiry time of the lease of `leader`, evaluated at `now`, or `None` if it has no
    /// lease. The returned time may already have passed.
    #[must_use]
    pub fn valid_until(&self, leader: LeaderId, now: Duration) -> Option<Duration> {
        let state = self.state.load();
        if state.leader != Some(leader)
            || state.revoked >= Some(leader)
            || state.voter_sets.is_empty()
        {
            return None;
        }
        state
            .voter_sets
            .iter()
            .map(|voters| state.quorum_send_time(voters, self.own_id, now))
            .min()
            .flatten()
            .map(|sent_at| sent_at + self.duration)
    }

    /// Returns, for each follower, the send time of the newest heartbeat that it acknowledged in
    /// this leader's term.
    #[must_use]
    pub fn acked_heartbeats(&self) -> BTreeMap<NodeId, Duration> {
        self.state.load().send_times.clone()
    }

    /// Permanently revokes the lease of `leader`. This must precede a leadership transfer, which
    /// lets followers vote immediately.
    pub(crate) fn revoke(&self, leader: LeaderId) {
        self.update(|state| state.revoked = state.revoked.max(Some(leader)));
    }

    /// Sets the leader id under which this node leads, or `None` if it is not the leader. A change
    /// discards all recorded heartbeats.
    pub(crate) fn set_leader(&self, leader: Option<LeaderId>) {
        self.update(|state| {
            if state.leader != leader {
                state.leader = leader;
                state.send_times.clear();
            }
        });
    }

    pub(crate) fn set_voters(&self, voter_sets: Vec<BTreeSet<NodeId>>) {
        self.update(|state| state.voter_sets = voter_sets);
    }

    /// Records that `peer` acknowledged a heartbeat of `leader` that was sent no earlier than
    /// `sent_at`.
    pub(crate) fn record_ack(&self, leader: LeaderId, peer: NodeId, sent_at: Duration) {
        self.update(|state| {
            if state.leader == Some(leader) {
                let newest = state.send_times.entry(peer).or_default();
                *newest = sent_at.max(*newest);
            }
        });
    }

    /// Changes the state. Every check that begins after the return sees the change.
    fn update(&self, change: impl FnOnce(&mut LeaseState)) {
        let _guard = self.update_lock.lock();
        let mut state = LeaseState::clone(&self.state.load());
        change(&mut state);
        self.state.store(Arc::new(state));
    }
}

impl LeaseState {
    /// Returns the latest time such that a quorum of `voters` has acknowledged a heartbeat sent at
    /// or after it. This node, if it is a voter, counts as `now`.
    fn quorum_send_time(
        &self,
        voters: &BTreeSet<NodeId>,
        own_id: NodeId,
        now: Duration,
    ) -> Option<Duration> {
        let send_times = voters.iter().filter_map(|voter| match *voter == own_id {
            true => Some(now),
            // A send time in the future means that the clock jumped, so it proves nothing.
            false => self.send_times.get(voter).copied().filter(|at| *at <= now),
        });
        let has_quorum = |since: &Duration| {
            send_times.clone().filter(|at| at >= since).count() > voters.len() / 2
        };
        send_times.clone().filter(has_quorum).max()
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

    fn lease(voter_sets: Vec<BTreeSet<NodeId>>) -> LeaderLease {
        let lease = LeaderLease::new(NodeId(1), ms(300));
        lease.set_leader(Some(LEADER));
        lease.set_voters(voter_sets);
        lease
    }

    /// Covers threat R21: the lease must count from when a heartbeat was sent, not from its
    /// response.
    #[test]
    fn lease_counts_from_heartbeat_send_time() {
        let lease = lease(vec![voters(1..=3)]);
        assert!(!lease.is_valid(LEADER, ms(1000)));
        lease.record_ack(LEADER, NodeId(2), ms(1000));
        assert!(lease.is_valid(LEADER, ms(1239)));
        assert!(!lease.is_valid(LEADER, ms(1240)));
        lease.record_ack(LEADER, NodeId(3), ms(1100));
        assert_eq!(lease.valid_until(LEADER, ms(1110)), Some(ms(1340)));
    }

    #[test]
    fn five_voters_use_older_of_two_follower_acks() {
        let lease = lease(vec![voters(1..=5)]);
        lease.record_ack(LEADER, NodeId(2), ms(1000));
        assert!(!lease.is_valid(LEADER, ms(1001)));
        lease.record_ack(LEADER, NodeId(3), ms(900));
        assert_eq!(lease.valid_until(LEADER, ms(1001)), Some(ms(1140)));
    }

    #[test]
    fn joint_config_needs_quorum_of_both_sets() {
        let lease = lease(vec![voters(1..=3), voters([1, 4, 5])]);
        lease.record_ack(LEADER, NodeId(2), ms(1000));
        lease.record_ack(LEADER, NodeId(3), ms(1000));
        assert!(!lease.is_valid(LEADER, ms(1001)));
        lease.record_ack(LEADER, NodeId(5), ms(950));
        assert_eq!(lease.valid_until(LEADER, ms(1001)), Some(ms(1190)));
    }

    #[test]
    fn ignores_acks_from_other_term_or_future() {
        let lease = lease(vec![voters(1..=3)]);
        lease.record_ack(LEADER, NodeId(2), ms(2000));
        assert!(!lease.is_valid(LEADER, ms(1000)));
        let next = LeaderId {
            term: Term(4),
            ..LEADER
        };
        lease.set_leader(Some(next));
        lease.record_ack(LEADER, NodeId(2), ms(2000));
        assert!(!lease.is_valid(LEADER, ms(2000)));
        assert!(!lease.is_valid(next, ms(2000)));
    }

    /// Covers threat A18: a leadership transfer must not elect a new leader within the old leader's
    /// lease.
    #[test]
    fn revoked_lease_is_never_renewed() {
        let lease = lease(vec![voters([1])]);
        assert!(lease.is_valid(LEADER, ms(1)));
        lease.revoke(LEADER);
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
    fn non_voting_leader_does_not_count_itself() {
        let lease = lease(vec![voters([2])]);
        assert!(!lease.is_valid(LEADER, ms(5)));
        lease.record_ack(LEADER, NodeId(2), ms(4));
        assert!(lease.is_valid(LEADER, ms(5)));
    }
}
