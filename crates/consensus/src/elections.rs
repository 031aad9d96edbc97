//! The task that switches openraft's elections on and off, so that this node campaigns only when
//! that is safe (protocol 3.7).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use quorate_types::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::candidacy::{Candidacy, OLD_COPY};
use crate::folder_state::FolderState;
use crate::machine::Raft;
use crate::peer::Network;
use crate::types::{RaftServerMetrics, TypeConfig};

/// How long to wait for peers to report their last applied entry. A sole voter waits for this once,
/// at startup.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Task that enables openraft's elections only while this node may campaign.
pub(crate) struct Elections {
    pub(crate) candidacy: Candidacy,
    pub(crate) raft: Raft,
    pub(crate) network: Network,
    pub(crate) peers: BTreeSet<NodeId>,
    pub(crate) sits_out_until: Option<Instant>,
    pub(crate) folder: watch::Receiver<FolderState>,
}

impl Elections {
    /// Spawns the task, and returns the switch with which the caller allows or forbids campaigning.
    ///
    /// Elections are enabled while the switch is on and the node is eligible, but never before the
    /// startup vote delay has passed. They start out disabled (see
    /// `ConsensusConfig::to_openraft_config`).
    pub(crate) fn spawn(self) -> Arc<watch::Sender<bool>> {
        let (sender, wanted) = watch::channel(true);
        tokio::spawn(async move {
            // An error only means that openraft has stopped.
            let _ = self.run(wanted).await;
        });
        Arc::new(sender)
    }

    async fn run(self, mut wanted: watch::Receiver<bool>) -> Result<(), Fatal<TypeConfig>> {
        let mut left_behind = false;
        // There is no delay on the first start of a Raft directory, which cannot be a stale copy.
        if let Some(until) = self.sits_out_until {
            tokio::time::sleep_until(until).await;
            left_behind = self.is_left_behind().await?;
        }
        let (candidacy, mut server) = (self.candidacy, self.raft.server_metrics());
        let mut folder = self.folder;
        loop {
            let is_whole = *folder.borrow_and_update() == FolderState::Whole;
            let is_wanted = *wanted.borrow_and_update() && is_whole;
            // Runs inside openraft's core task, so no entry can be appended between the check and
            // the switch.
            let switch = self.raft.clone();
            let set = self.raft.external_request(move |state| {
                let alone = candidacy.votes_alone(state.membership_state.effective());
                let elects = is_wanted && candidacy.may_stand(state) && !(left_behind && alone);
                switch.runtime_config().elect(elects);
            });
            set.await?;
            if !changed(&mut wanted, &mut server, &mut folder).await {
                return Ok(());
            }
        }
    }

    /// Returns whether this node is the only voter in its log, although a peer has applied later
    /// entries.
    ///
    /// A sole voter can elect itself without contacting anyone. It would never learn that its Raft
    /// directory is a stale copy from before other voters were added, so it has to ask its peers.
    async fn is_left_behind(&self) -> Result<bool, Fatal<TypeConfig>> {
        let candidacy = self.candidacy;
        let look = self.raft.with_raft_state(move |state| {
            let alone = candidacy.votes_alone(state.membership_state.effective());
            alone.then(|| state.log_ids.last().map_or(0, |last| last.index))
        });
        let Some(last) = look.await? else {
            return Ok(false);
        };
        let applied = self.network.applied_by(&self.peers, ANSWER_MAX).await;
        let left_behind = applied.is_some_and(|applied| applied.index > last);
        if left_behind {
            tracing::error!("{OLD_COPY}");
        }
        Ok(left_behind)
    }
}

/// Waits until any input of the decision changes. Returns `false` if a sender was dropped.
async fn changed(
    wanted: &mut watch::Receiver<bool>,
    server: &mut WatchReceiverOf<TypeConfig, RaftServerMetrics>,
    folder: &mut watch::Receiver<FolderState>,
) -> bool {
    tokio::select! {
        biased;
        alive = wanted.changed() => alive.is_ok(),
        alive = server.changed() => alive.is_ok(),
        alive = folder.changed() => alive.is_ok(),
    }
}
