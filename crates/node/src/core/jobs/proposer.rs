//! Passes capture's transactions to Raft.

use std::sync::Arc;

use quorate_consensus::Consensus;
use quorate_replication::Propose;
use quorate_types::{Command, Epoch, ProposalOutcome};
use tokio::sync::oneshot;

use crate::core::hooks::ProposalObserver;

/// Submits the Raft proposals of one epoch. They are appended only by the leader that began the
/// epoch.
#[derive(Clone)]
pub(super) struct RaftProposalSubmitter {
    pub(super) consensus: Consensus,
    pub(super) epoch: Epoch,
    pub(super) observer: Arc<dyn ProposalObserver>,
}

impl Propose for RaftProposalSubmitter {
    async fn propose(&self, mut command: Command) -> oneshot::Receiver<ProposalOutcome> {
        let mut settings = self.observer.before_proposal(&command).await;
        match &mut command {
            Command::Transactions(batch) => batch.settings = settings,
            Command::Fragment(fragment) => {
                fragment.settings = settings.remove(&fragment.gtid).unwrap_or_default()
            }
            _ => {}
        }
        self.consensus.propose(self.epoch.0.leader, command).await
    }
}
