//! Sends the leader's heartbeats, and runs openraft's tick only while an election may be due.
//!
//! The tick does nothing else, but wakes the thread five times per heartbeat interval.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::candidacy::CandidateIdentity;
use crate::config::RaftTimings;
use crate::raft_dir_state::RaftDirIntegrity;
use crate::state_machine::Raft;
use crate::timer_grid::TimerGrid;

pub(crate) struct RaftTicker {
    pub(crate) raft: Raft,
    pub(crate) candidacy: CandidateIdentity,
    pub(crate) timings: RaftTimings,
    pub(crate) timers: TimerGrid,
    pub(crate) sends_heartbeats: Arc<AtomicBool>,
    pub(crate) raft_dir_state: watch::Receiver<RaftDirIntegrity>,
}

impl RaftTicker {
    /// Runs until Raft stops.
    pub(crate) async fn run(self) -> Option<()> {
        let mut server = self.raft.server_metrics();
        loop {
            let is_leader = server.borrow_watched().state.is_leader();
            let quiet_until = if is_leader {
                None
            } else {
                self.quiet_until().await
            };
            self.raft
                .runtime_config()
                .tick(!is_leader && quiet_until.is_none());
            // The followers of a leader with a stale directory must elect another.
            let is_stale = *self.raft_dir_state.borrow() == RaftDirIntegrity::Stale;
            if is_leader && !is_stale && self.sends_heartbeats.load(Ordering::Relaxed) {
                self.raft.trigger().heartbeat().await.ok()?;
            }
            tokio::select! {
                biased;
                changed = server.changed() => changed.ok()?,
                () = quiet_until.map_or_else(|| self.timers.tick(self.timings.heartbeat), sleep_until) => {}
            }
        }
    }

    /// Returns the future time before which this follower would not campaign, if there is one.
    async fn quiet_until(&self) -> Option<Instant> {
        let candidacy = self.candidacy;
        let heard_at = self.raft.with_raft_state(move |state| {
            let follows = state.vote_ref().committed
                && !candidacy.is_sole_voter(state.membership_state.effective());
            state.vote_last_modified().filter(|_| follows)
        });
        // The leader's lease does not count, because a leadership transfer cancels it.
        let remaining = self
            .timings
            .election_min
            .saturating_sub(heard_at.await.ok()??.elapsed());
        (!remaining.is_zero()).then(|| Instant::now() + remaining)
    }
}
