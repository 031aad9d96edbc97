//! Passes capture's transactions to Raft, after informing the components that must know about them
//! before they are accepted.

use std::sync::Arc;

use quorate_binlog::{ChecksumAlgorithm, CommitTimeAndConnectionId, NondeterministicChanges};
use quorate_consensus::Consensus;
use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_proxy::WriteThrottle;
use quorate_replication::Propose;
use quorate_types::{Command, Epoch, FRAGMENT_FIRST, Gtid, ProposalOutcome};
use tokio::sync::{oneshot, watch};

use crate::server::statement_settings::{StatementBasedTransaction, StatementSettingsSender};
use crate::shared_state::pending_checks::PendingConsistencyChecks;
use crate::shared_state::views::SqlViewCache;

/// Submits the Raft proposals of one epoch. They are appended only by the leader that began the
/// epoch.
#[derive(Clone)]
pub(crate) struct RaftProposalSubmitter<N, H: Host> {
    pub(crate) consensus: Consensus,
    pub(crate) epoch: Epoch,
    /// Records the tables that will need a consistency check.
    pub(crate) pending_checks: watch::Sender<PendingConsistencyChecks>,
    pub(crate) views: Arc<SqlViewCache>,
    pub(crate) sync_settings: Arc<StatementSettingsSender<N, H>>,
    pub(crate) throttle: WriteThrottle,
}

impl<N: Net, H: Host> RaftProposalSubmitter<N, H> {
    /// Notifies the throttle of a commit before its client can learn of it, so that a pause falls between transactions.
    fn notify_throttle(&self, events: &[u8]) {
        if self.throttle.has_heavy_connections()
            && let Ok(origin) = CommitTimeAndConnectionId::parse(events, ChecksumAlgorithm::Crc32)
            && let Some(connection) = origin.connection
        {
            self.throttle.record_commit(connection);
        }
    }

    /// Records each transaction of `command` in the view cache, the throttle and the pending
    /// checks. Returns the statements that every server executes itself instead of applying row
    /// events.
    fn inspect_command(&self, command: &Command) -> Vec<StatementBasedTransaction> {
        let mut statements = Vec::new();
        let mut inspect = |gtid: Gtid, events: &[u8]| {
            self.views.record_transaction(gtid, events);
            self.notify_throttle(events);
            let recomputed = NondeterministicChanges::from_events(events);
            statements.extend(StatementBasedTransaction::from_events(gtid, events));
            if !recomputed.is_empty() {
                self.pending_checks.send_modify(|pending_checks| {
                    pending_checks.on_proposal(self.epoch, gtid, &recomputed)
                });
            }
        };
        match command {
            Command::Transactions(batch) => {
                for transaction in &batch.transactions {
                    inspect(transaction.gtid, &transaction.events);
                }
            }
            Command::Fragment(fragment) if fragment.part == FRAGMENT_FIRST => {
                inspect(fragment.gtid, &fragment.bytes);
            }
            _ => {}
        }
        statements
    }
}

impl<N: Net, H: Host> Propose for RaftProposalSubmitter<N, H> {
    async fn propose(&self, command: Command) -> oneshot::Receiver<ProposalOutcome> {
        for statement in self.inspect_command(&command) {
            self.sync_settings.clone().send(statement).await;
        }
        self.consensus.propose(self.epoch.0.leader, command).await
    }
}
