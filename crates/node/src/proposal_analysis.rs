//! Shows the primary's transactions to the features that must know about them before they are accepted.

use std::sync::Arc;

use quorate_binlog::{ChecksumAlgorithm, CommitTimeAndConnectionId, NondeterministicChanges};
use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_proxy::WriteThrottle;
use quorate_types::{Command, Epoch, FRAGMENT_FIRST, Gtid};
use tokio::sync::watch;

use crate::core::context::NodeContext;
use crate::core::hooks::{ProposalHook, ProposalObserver};
use crate::core::server::ManagedServer;
use crate::core::shared_state::pending_checks::PendingConsistencyChecks;
use crate::core::shared_state::views::SqlViewCache;
use crate::settings::statement_settings::{StatementBasedTransaction, StatementSettingsSender};

/// Starts the analysis of the proposals in each epoch.
pub(crate) struct ProposalAnalysis<N, H: Host> {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) server: Arc<ManagedServer<N, H>>,
    pub(crate) throttle: WriteThrottle,
}

impl<N: Net, H: Host> ProposalHook for ProposalAnalysis<N, H> {
    fn observer_for(&self, epoch: Epoch) -> Arc<dyn ProposalObserver> {
        Arc::new(EpochAnalysis {
            epoch,
            pending_checks: self.context.shared.pending_checks.clone(),
            views: self.context.serving.views.clone(),
            sync_settings: StatementSettingsSender::start(&self.context, &self.server),
            throttle: self.throttle.clone(),
        })
    }
}

struct EpochAnalysis<N, H: Host> {
    epoch: Epoch,
    /// Records the tables that will need a consistency check.
    pending_checks: watch::Sender<PendingConsistencyChecks>,
    views: Arc<SqlViewCache>,
    sync_settings: Arc<StatementSettingsSender<N, H>>,
    throttle: WriteThrottle,
}

impl<N: Net, H: Host> EpochAnalysis<N, H> {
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

#[tonic::async_trait]
impl<N: Net, H: Host> ProposalObserver for EpochAnalysis<N, H> {
    async fn before_proposal(&self, command: &Command) {
        for statement in self.inspect_command(command) {
            self.sync_settings.clone().send(statement).await;
        }
    }
}
