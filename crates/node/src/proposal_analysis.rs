//! Shows the primary's transactions to the features that must know about them before they are accepted.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_binlog::{
    ChecksumAlgorithm, CommitTimeAndConnectionId, NondeterministicChanges,
    schemas_missing_time_zone,
};
use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_proxy::{StoredPrograms, WriteThrottle};
use quorate_sql::ExpressionSetting;
use quorate_types::{Command, Epoch, FRAGMENT_FIRST, Gtid, TransactionSettings, WRITER_TIME_ZONE};
use tokio::sync::watch;

use crate::core::context::NodeContext;
use crate::core::hooks::{ProposalHook, ProposalObserver};
use crate::core::server::ManagedServer;
use crate::core::shared_state::pending_checks::PendingConsistencyChecks;
use crate::core::shared_state::views::SqlViewCache;
use crate::settings::statement_settings::{StatementBasedTransaction, StatementSettingsReader};
use crate::settings::time_zones::TimeZoneReader;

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
            programs: self.context.serving.views.programs.subscribe(),
            time_zones: TimeZoneReader::start(&self.server),
            last_zone: Mutex::default(),
            unfinished: Mutex::default(),
            statement_settings: StatementSettingsReader::start(&self.context, &self.server),
            throttle: self.throttle.clone(),
        })
    }
}

struct EpochAnalysis<N, H: Host> {
    epoch: Epoch,
    /// Records the tables that will need a consistency check.
    pending_checks: watch::Sender<PendingConsistencyChecks>,
    views: Arc<SqlViewCache>,
    programs: watch::Receiver<Arc<StoredPrograms>>,
    time_zones: TimeZoneReader<N, H>,
    last_zone: Mutex<Option<String>>,
    /// The settings of a statement whose last fragment has yet to be proposed.
    unfinished: Mutex<TransactionSettings>,
    statement_settings: Arc<StatementSettingsReader<N, H>>,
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

    /// Returns the transactions that need their session's time zone, each with the schemas in which it matters. An empty
    /// name stands for all. The view cache must already know the DDL of `command`.
    fn find_missing_zones(&self, command: &Command) -> Vec<(Gtid, Vec<String>)> {
        // Only the next list shows the cascades that reach a table of pending DDL.
        let is_pending = self.views.programs.has_pending_table_ddl();
        let programs = self.programs.borrow();
        let (readers, is_unlisted) = (
            &programs.setting_readers,
            is_pending || programs.is_unlisted(),
        );
        let needs_zone =
            |table: &[u8]| is_unlisted || readers.may_contain(ExpressionSetting::TimeZone, table);
        match command {
            _ if !is_unlisted && !readers.has_any(ExpressionSetting::TimeZone) => Vec::new(),
            Command::Transactions(batch) => {
                let each = batch.transactions.iter();
                let each =
                    each.map(|one| (one.gtid, schemas_missing_time_zone(&one.events, needs_zone)));
                each.filter(|(_, schemas)| !schemas.is_empty()).collect()
            }
            // The query takes little time compared with such a transaction, so its tables are not examined.
            Command::Fragment(fragment) if fragment.end.is_some() => {
                vec![(fragment.gtid, vec![String::new()])]
            }
            _ => Vec::new(),
        }
    }

    /// If the server does not report a zone, the transaction gets the
    /// last zone that was read, and its tables are compared afterwards.
    async fn read_time_zones(&self, command: &Command) -> TransactionSettings {
        let missing = self.find_missing_zones(command);
        if missing.is_empty() {
            return TransactionSettings::new();
        }
        let gtids = missing.iter().map(|(gtid, _)| *gtid).collect();
        let mut zones = self.time_zones.read(gtids).await;
        let mut last_zone = self.last_zone.lock();
        for (gtid, schemas) in missing {
            if let Some(zone) = zones.get(&gtid) {
                *last_zone = Some(zone.clone());
                continue;
            }
            tracing::info!(%gtid, "failed to read the time zone of a committing session; its tables will be compared");
            zones.extend(last_zone.clone().map(|zone| (gtid, zone)));
            let recomputed = NondeterministicChanges {
                written_schemas: schemas.into_iter().collect(),
                ..NondeterministicChanges::default()
            };
            self.pending_checks
                .send_modify(|checks| checks.on_proposal(self.epoch, gtid, &recomputed));
        }
        let to_settings = |(gtid, zone)| (gtid, [(WRITER_TIME_ZONE.to_owned(), zone)].into());
        zones.into_iter().map(to_settings).collect()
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
    async fn before_proposal(&self, command: &Command) -> TransactionSettings {
        let mut statements = std::mem::take(&mut *self.unfinished.lock());
        for statement in self.inspect_command(command) {
            statements.extend(self.statement_settings.clone().read(statement).await);
        }
        if matches!(command, Command::Fragment(fragment) if fragment.end.is_none()) {
            *self.unfinished.lock() = statements;
            return TransactionSettings::new();
        }
        let mut settings = self.read_time_zones(command).await;
        for (gtid, statement) in statements {
            settings.entry(gtid).or_default().extend(statement);
        }
        settings
    }
}
