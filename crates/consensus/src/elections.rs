//! The task that switches openraft's elections on and off, so that this node campaigns only when
//! that is safe (protocol 3.7).

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::OptionFuture;
use openraft::Instant as _;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use quorate_types::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::candidacy::{CandidateIdentity, STALE_SOLE_VOTER};
use crate::config::RaftTimings;
use crate::peer::RaftNetwork;
use crate::raft_dir_state::RaftDirIntegrity;
use crate::shutdown::ShutdownFlag;
use crate::state_machine::Raft;
use crate::types::{OpenraftTypeConfig, RaftServerMetrics};

/// How long to wait for peers to report their last applied entry. A sole voter waits for this once,
/// at startup.
const PEER_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval at which an election backoff is checked for its end.
const BACKOFF_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The other followers may have received the leader's last message slightly later, and refuse their votes for that much longer.
const PROMISE_SKEW: Duration = Duration::from_millis(5);

/// The inputs with which the owner of the Raft instance influences its campaigns.
pub(crate) struct ElectionSwitches {
    pub(crate) is_allowed: watch::Sender<bool>,
    /// Signals that the leader's process is gone, with the number of followers that should stand before this one.
    pub(crate) leader_exit: watch::Sender<u32>,
}

/// Task that enables openraft's elections only while this node may campaign.
pub(crate) struct ElectionController {
    pub(crate) candidacy: CandidateIdentity,
    pub(crate) raft: Raft,
    pub(crate) network: RaftNetwork,
    pub(crate) peers: BTreeSet<NodeId>,
    pub(crate) timings: RaftTimings,
    pub(crate) vote_delay_until: Option<Instant>,
    pub(crate) raft_dir_state: watch::Receiver<RaftDirIntegrity>,
}

impl ElectionController {
    /// Spawns the task, and returns the switch with which the caller allows or forbids campaigning.
    ///
    /// Elections are enabled while the switch is on and the node is eligible, but never before the
    /// startup vote delay has passed. They start out disabled (see
    /// `ConsensusConfig::to_openraft_config`).
    pub(crate) fn spawn(self, stopping: &ShutdownFlag) -> ElectionSwitches {
        let ((is_allowed, allowed), (leader_exit, exits)) =
            (watch::channel(true), watch::channel(0));
        stopping.spawn(async move {
            // An error only means that openraft has stopped.
            let _ = self.run(allowed, exits).await;
        });
        ElectionSwitches {
            is_allowed,
            leader_exit,
        }
    }

    async fn run(
        self,
        mut allowed: watch::Receiver<bool>,
        mut leader_exits: watch::Receiver<u32>,
    ) -> Result<(), Fatal<OpenraftTypeConfig>> {
        let mut is_stale = false;
        // There is no delay on the first start of a Raft directory, which cannot be a stale copy.
        if let Some(until) = self.vote_delay_until {
            tokio::time::sleep_until(until).await;
            is_stale = self.is_stale_sole_voter().await?;
        }
        let (candidacy, mut server) = (self.candidacy, self.raft.server_metrics());
        let (mut raft_dir_state, mut stands_at) = (self.raft_dir_state.clone(), None);
        loop {
            let is_intact = *raft_dir_state.borrow_and_update() == RaftDirIntegrity::Intact;
            let (backoff, now) = (&self.network.backoff, Instant::now());
            // Read this first, so that a backoff that ends in between is polled once more.
            let may_hold = backoff.may_hold(now);
            let is_allowed = *allowed.borrow_and_update() && is_intact && !backoff.holds(now);
            // Runs inside openraft's core task, so no entry can be appended between the check and
            // the switch.
            let raft = self.raft.clone();
            let request = self.raft.with_raft_state(move |state| {
                let is_sole_voter = candidacy.is_sole_voter(state.membership_state.effective());
                let enable =
                    is_allowed && candidacy.may_campaign(state) && !(is_stale && is_sole_voter);
                raft.runtime_config().elect(enable);
                enable
            });
            let is_enabled = request.await?;
            let is_due = stands_at.take_if(|at| *at <= Instant::now()).is_some();
            // This is only a pre-vote, which every node refuses for as long as its promise to the leader holds.
            if is_due
                && is_enabled
                && self.leader_silence().await? >= Some(self.timings.election_max)
            {
                self.raft.trigger().elect(true).await?;
            }
            tokio::select! {
                biased;
                alive = wait_for_change(&mut allowed, &mut server, &mut raft_dir_state) => {
                    if !alive {
                        return Ok(());
                    }
                }
                () = backoff.started.notified() => {}
                () = tokio::time::sleep(BACKOFF_POLL_INTERVAL), if may_hold => {}
                Some(()) = OptionFuture::from(stands_at.map(tokio::time::sleep_until)) => {}
                Ok(()) = leader_exits.changed() => {
                    let rank = *leader_exits.borrow();
                    stands_at = self.early_campaign_time(rank).await?.or(stands_at);
                }
            }
        }
    }

    /// Returns the time since the last message of the leader, or `None` if this node follows none.
    async fn leader_silence(&self) -> Result<Option<Duration>, Fatal<OpenraftTypeConfig>> {
        let heard_at = self.raft.with_raft_state(|state| {
            state
                .vote_last_modified()
                .filter(|_| state.vote_ref().committed)
        });
        Ok(heard_at.await?.map(|at| at.elapsed()))
    }

    /// Returns when this node succeeds a leader that has exited, without the random timeout that keeps the followers
    /// apart. Their ranks do that instead. Returns `None` if that time has passed.
    async fn early_campaign_time(
        &self,
        rank: u32,
    ) -> Result<Option<Instant>, Fatal<OpenraftTypeConfig>> {
        let wait = self.timings.election_max + PROMISE_SKEW + self.timings.heartbeat / 2 * rank;
        let remaining = self
            .leader_silence()
            .await?
            .and_then(|silence| wait.checked_sub(silence));
        Ok(remaining.map(|remaining| Instant::now() + remaining))
    }

    /// Returns whether this node is the only voter in its log, although a peer has applied later
    /// entries.
    ///
    /// A sole voter can elect itself without contacting anyone. It would never learn that its Raft
    /// directory is a stale copy from before other voters were added, so it has to ask its peers.
    async fn is_stale_sole_voter(&self) -> Result<bool, Fatal<OpenraftTypeConfig>> {
        let candidacy = self.candidacy;
        let query = self.raft.with_raft_state(move |state| {
            let is_sole_voter = candidacy.is_sole_voter(state.membership_state.effective());
            is_sole_voter.then(|| state.log_ids.last().map_or(0, |last| last.index))
        });
        let Some(last) = query.await? else {
            return Ok(false);
        };
        let applied = self
            .network
            .max_applied(&self.peers, PEER_QUERY_TIMEOUT)
            .await;
        let is_stale = applied.is_some_and(|applied| applied.index > last);
        if is_stale {
            tracing::error!("{STALE_SOLE_VOTER}");
        }
        Ok(is_stale)
    }
}

/// Waits until any input of the decision changes. Returns `false` if a sender was dropped.
async fn wait_for_change(
    allowed: &mut watch::Receiver<bool>,
    server: &mut WatchReceiverOf<OpenraftTypeConfig, RaftServerMetrics>,
    raft_dir_state: &mut watch::Receiver<RaftDirIntegrity>,
) -> bool {
    tokio::select! {
        biased;
        alive = allowed.changed() => alive.is_ok(),
        alive = server.changed() => alive.is_ok(),
        alive = raft_dir_state.changed() => alive.is_ok(),
    }
}
