//! Delays this node's campaigns while elections do not help (protocol 4.15).
//!
//! A leader that falls silent and then continues was only starved of CPU time or of the network. If that keeps happening,
//! the next leader will probably fare no better. Only the start of a campaign is delayed: the lease, and the time for
//! which a follower refuses its vote, stay the same.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_types::{LeaderId, NodeId, Term};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The backoff starts when this many pauses of a leader have ended within [`START_WINDOW`].
const PAUSES_TO_START: usize = 3;
const START_WINDOW: Duration = Duration::from_secs(20);
/// A pause is forgotten after this long. The backoff ends with the last one.
const PAUSE_MEMORY: Duration = Duration::from_secs(30);
/// The longest delay, in election timeouts. A longer pause counts as a real failure.
const DELAY_MAX_ELECTIONS: u32 = 16;

/// Tracks the pauses between leaders' heartbeats, and decides whether this node should not campaign yet.
#[derive(Debug)]
pub(crate) struct ElectionBackoff {
    election_max: Duration,
    state: Mutex<BackoffState>,
    /// Notified when [`Self::may_hold`] may have become true.
    pub(crate) started: Notify,
}

#[derive(Debug, Default)]
struct BackoffState {
    /// The last heartbeat of each node that has led.
    heartbeats: BTreeMap<NodeId, LastHeartbeat>,
    /// The end and the length of each recent pause, oldest first.
    pauses: VecDeque<(Instant, Duration)>,
    is_active: bool,
    abstains_until: Option<Instant>,
}

#[derive(Debug)]
struct LastHeartbeat {
    term: Term,
    at: Instant,
    /// The pause that followed this heartbeat has been recorded.
    is_pause_recorded: bool,
}

impl ElectionBackoff {
    pub(crate) fn new(election_max: Duration) -> Self {
        Self {
            election_max,
            state: Mutex::default(),
            started: Notify::new(),
        }
    }

    pub(crate) fn delay_max(&self) -> Duration {
        self.election_max * DELAY_MAX_ELECTIONS
    }

    /// Records a heartbeat, also one of a leader that has been replaced meanwhile.
    pub(crate) fn on_heartbeat(&self, leader: LeaderId, now: Instant) {
        let mut state = self.state(now);
        let last = state.heartbeats.get(&leader.node);
        if last.is_some_and(|last| last.term == leader.term) {
            self.record_pause(&mut state, leader.node, now);
        }
        let heartbeat = LastHeartbeat {
            term: leader.term,
            at: now,
            is_pause_recorded: false,
        };
        state.heartbeats.insert(leader.node, heartbeat);
    }

    /// Records that the process of `node` continues after it has sent nothing since `silent_since`.
    ///
    /// A leader that continues may learn of its successor before it sends another heartbeat, so heartbeats alone miss
    /// some pauses.
    pub(crate) fn on_resumed(&self, node: NodeId, silent_since: Instant, now: Instant) {
        let mut state = self.state(now);
        let last = state.heartbeats.get(&node);
        // If its heartbeats ended earlier, it was no longer the leader when it paused.
        if last.is_some_and(|last| silent_since < last.at + self.election_max) {
            self.record_pause(&mut state, node, now);
        }
    }

    /// Records the time since the last heartbeat of `node` as a pause, if it can have caused an election.
    fn record_pause(&self, state: &mut BackoffState, node: NodeId, now: Instant) {
        let Some(last) = state.heartbeats.get_mut(&node) else {
            return;
        };
        // No follower campaigns before the lease and the shortest election timeout have passed.
        let pause = now.duration_since(last.at);
        if !(self.election_max * 3 / 2..=self.delay_max()).contains(&pause)
            || std::mem::replace(&mut last.is_pause_recorded, true)
        {
            return;
        }
        state.pauses.push_back((now, pause));
        let is_recent = |(at, _): &&(Instant, Duration)| now.duration_since(*at) <= START_WINDOW;
        if !state.is_active && state.pauses.iter().filter(is_recent).count() >= PAUSES_TO_START {
            tracing::info!("the Raft leader pauses repeatedly; delaying elections");
            state.is_active = true;
            self.started.notify_one();
        }
    }

    pub(crate) fn last_heartbeat(&self, leader: NodeId, now: Instant) -> Option<Instant> {
        self.state(now).heartbeats.get(&leader).map(|last| last.at)
    }

    /// Forgets the leader's heartbeats, so that an election starts after the normal timeout.
    pub(crate) fn on_leader_exited(&self, now: Instant) {
        self.state(now).heartbeats.clear();
    }

    pub(crate) fn abstain(&self, now: Instant, duration: Duration) {
        self.state(now).abstains_until = Some(now + duration);
        self.started.notify_one();
    }

    /// Returns how long a leader may be silent before this node campaigns, or zero without a backoff.
    pub(crate) fn delay(&self, now: Instant) -> Duration {
        let state = self.state(now);
        let pauses = state.pauses.iter().filter(|_| state.is_active);
        let longest = pauses.map(|(_, pause)| *pause).max().unwrap_or_default();
        (longest * 2).min(self.delay_max())
    }

    /// Returns whether this node must not campaign at `now`.
    pub(crate) fn holds(&self, now: Instant) -> bool {
        let delay = self.delay(now);
        let state = self.state(now);
        let mut heartbeats = state.heartbeats.values();
        state.abstains_until.is_some() || heartbeats.any(|last| now.duration_since(last.at) < delay)
    }

    /// Returns whether [`Self::holds`] can change without a notification.
    pub(crate) fn may_hold(&self, now: Instant) -> bool {
        let state = self.state(now);
        state.is_active || state.abstains_until.is_some()
    }

    /// Locks the state, and removes what has expired.
    fn state(&self, now: Instant) -> MutexGuard<'_, BackoffState> {
        let mut state = self.state.lock();
        state
            .pauses
            .retain(|(at, _)| now.duration_since(*at) < PAUSE_MEMORY);
        state.is_active &= !state.pauses.is_empty();
        state.abstains_until.take_if(|until| *until <= now);
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader(term: u64, node: u64) -> LeaderId {
        LeaderId {
            term: Term(term),
            node: NodeId(node),
        }
    }

    #[test]
    fn repeated_pauses_delay_elections_until_they_are_forgotten() {
        let backoff = ElectionBackoff::new(Duration::from_millis(300));
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        for ms in [0, 50, 1050, 1100, 2100] {
            backoff.on_heartbeat(leader(1, 1), at(ms));
            assert!(!backoff.holds(at(ms)), "after {ms} ms");
        }
        backoff.on_heartbeat(leader(1, 1), at(2800));
        assert!(backoff.holds(at(4700)) && !backoff.holds(at(4900)));
        backoff.on_heartbeat(leader(2, 2), at(5000));
        assert!(backoff.holds(at(5001)));
        backoff.on_leader_exited(at(5002));
        assert!(!backoff.holds(at(5003)));
        assert_eq!(backoff.delay(at(33_000)), Duration::ZERO);
    }

    #[test]
    fn pause_of_a_replaced_leader_counts_once_without_a_later_heartbeat() {
        let backoff = ElectionBackoff::new(Duration::from_millis(300));
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        // Node 9 hands over, and pauses as a follower.
        backoff.on_heartbeat(leader(1, 9), at(0));
        backoff.on_resumed(NodeId(9), at(500), at(1500));
        for node in 1..=3 {
            let paused_ms = node * 2000;
            assert!(!backoff.may_hold(at(paused_ms)), "before node {node}");
            backoff.on_heartbeat(leader(node + 1, node), at(paused_ms));
            backoff.on_resumed(NodeId(node), at(paused_ms - 200), at(paused_ms + 900));
            if node == 1 {
                backoff.on_heartbeat(leader(node + 1, node), at(paused_ms + 910));
            }
        }
        assert_eq!(backoff.delay(at(7000)), Duration::from_millis(1800));
    }

    #[test]
    fn real_failures_cause_no_backoff() {
        let backoff = ElectionBackoff::new(Duration::from_millis(300));
        let start = Instant::now();
        // Each leader dies, and returns in a later term.
        for term in 0..20 {
            let now = start + Duration::from_secs(term);
            backoff.on_heartbeat(leader(term, term % 2), now);
            assert!(!backoff.may_hold(now));
        }
    }
}
