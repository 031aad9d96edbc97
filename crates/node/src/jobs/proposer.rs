//! Passes capture's transactions to Raft, after informing the components that must know about them
//! before they are accepted.

use std::sync::Arc;

use quorate_binlog::{ChecksumAlgorithm, Origin, Recomputed};
use quorate_consensus::Consensus;
use quorate_proxy::Throttle;
use quorate_replication::Propose;
use quorate_types::{Command, Epoch, FRAGMENT_FIRST, Gtid, ProposalFate};
use tokio::sync::{oneshot, watch};

use crate::findings::due::Due;
use crate::findings::views::ServerViews;
use crate::server::statement_settings::{AgreeOnSettings, Statement};

/// Submits the Raft proposals of one epoch. They are appended only by the leader that began the
/// epoch.
#[derive(Clone)]
pub(crate) struct EpochProposer {
    pub(crate) consensus: Consensus,
    pub(crate) epoch: Epoch,
    /// Records the tables that will need a consistency check.
    pub(crate) due: watch::Sender<Due>,
    pub(crate) views: Arc<ServerViews>,
    pub(crate) agree: AgreeOnSettings,
    pub(crate) throttle: Throttle,
}

impl EpochProposer {
    /// Notifies the throttle of a commit before its client can learn of it, so that a pause falls between transactions.
    fn note_commit(&self, events: &[u8]) {
        if self.throttle.has_heavy_connections()
            && let Ok(origin) = Origin::read(events, ChecksumAlgorithm::Crc32)
            && let Some(connection) = origin.connection
        {
            self.throttle.note_commit(connection);
        }
    }

    /// Records each transaction of `command` in the view cache, the throttle and the pending
    /// checks. Returns the statements that every server executes itself instead of applying row
    /// events.
    fn note_definitions(&self, command: &Command) -> Vec<Statement> {
        let mut clients = Vec::new();
        let mut note = |gtid: Gtid, events: &[u8]| {
            self.views.note(gtid, events);
            self.note_commit(events);
            let found = Recomputed::of(events);
            clients.extend(Statement::of(gtid, events));
            if !found.is_nothing() {
                self.due
                    .send_modify(|due| due.on_proposal(self.epoch, gtid, &found));
            }
        };
        match command {
            Command::Transactions(batch) => {
                for transaction in &batch.transactions {
                    note(transaction.gtid, &transaction.events);
                }
            }
            Command::Fragment(fragment) if fragment.part == FRAGMENT_FIRST => {
                note(fragment.gtid, &fragment.bytes);
            }
            _ => {}
        }
        clients
    }
}

impl Propose for EpochProposer {
    async fn propose(&self, command: Command) -> oneshot::Receiver<ProposalFate> {
        for statement in self.note_definitions(&command) {
            (self.agree)(statement).await;
        }
        self.consensus.propose(self.epoch.0.leader, command).await
    }
}
