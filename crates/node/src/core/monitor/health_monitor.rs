//! The health monitor, which polls this node's mysqld and publishes its health.
//!
//! Each check reads the replication status, and periodically the settings, and passes them to the
//! evaluator in `health.rs`. The monitor then reports serious problems to role control, and fixes
//! smaller ones itself, such as stopped replication threads.

mod blocked_logins;
mod offline_mode;
mod remediation;
mod slow_response;
mod stalled_applier;

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{
    AdminSession, AdminSessionError, DatadirStateFile, Host, ReplicationStatus, forbid_resume,
};
use quorate_net::Net;
use quorate_role::{MysqldHealthEvent, MysqldLifecycleState, RoleInput};
use quorate_types::{GtidSet, Rule, error_chain};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use self::blocked_logins::blocked_logins;
use self::offline_mode::OfflineModeTracker;
use self::slow_response::await_status;
use crate::core::context::NodeContext;
use crate::core::leadership::apply_committed;
use crate::core::mark_file;
use crate::core::monitor::health::{
    ErrantTransactionCheckError, HealthAssessment, HealthCheckSample, HealthEvaluator,
};
use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::server::applier;
use crate::core::server::gtid_floor::extend_gtid_file;
use crate::core::server::stall_detector::StallDetector;
use crate::core::server::state::{MysqldProcessAndSessions, is_same_process};
use crate::core::server::watchdog::UNRESPONSIVE;
use crate::core::server::{ManagedServer, SERVER_RESPONSE_TIMEOUT};
use crate::core::shared_state::data_marks::MarkKind;
use crate::core::shared_state::{ServerHealth, set_if_changed};

/// The interval between checks of all the MySQL settings that Quorate depends on.
const SETTINGS_POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How long the applier may be stopped when the node restarts it for a changed setting.
const APPLIER_RESTART_GRACE: Duration = Duration::from_millis(500);

/// The check that polls mysqld, publishes its health, and fixes replication between jobs.
pub(super) struct HealthMonitor<N, H: Host> {
    context: Arc<NodeContext>,
    server: Arc<ManagedServer<N, H>>,
    /// Locked while a job runs, so holding the lock excludes jobs.
    state: Arc<Mutex<MysqldProcessAndSessions<N, H>>>,
    evaluator: HealthEvaluator,
    /// A second session, kept open so that the monitor can still query mysqld while logins are
    /// blocked.
    spare: Option<AdminSession>,
    /// Whether the last check failed because mysqld had closed its session.
    session_was_closed: bool,
    /// The time of the last settings check, and the problem that it found.
    settings: (Instant, Option<String>),
    offline_mode: OfflineModeTracker,
    stall_detector: StallDetector,
    /// Until when replication may be interrupted to allow statement format.
    format_switch_deadline: Option<Instant>,
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for HealthMonitor<N, H> {
    const NAME: &'static str = "health";
    const INTERVAL: Duration = Duration::from_millis(100);

    async fn run(&mut self, mut run: CheckRun<'_, N, H>) -> CheckResult {
        let identity = {
            let running = self.server.running.borrow();
            running
                .as_ref()
                .and_then(|running| running.identity.clone())
        };
        let Some(identity) = identity else {
            run.close_session();
            self.spare = None;
            self.stall_detector.reset();
            self.publish_unhealthy(None);
            set_if_changed(&self.context.shared.refused_logins, None);
            return Ok(());
        };
        let had_session = run.has_session();
        // If this login fails, the old spare session is kept.
        let session = run.session().await?;
        if !had_session {
            self.spare = self.server.session().await.ok();
        }
        match self.check_health(session).await {
            Ok((observed, assessment)) => {
                self.session_was_closed = false;
                let is_healthy = assessment.is_healthy;
                let health = ServerHealth {
                    executed: observed.replication.executed,
                    version: identity.version_text,
                    uuid: Some(identity.uuid),
                    is_healthy,
                    is_blocked: assessment.is_blocked,
                    has_failed_transaction: self.evaluator.has_failed_transaction(),
                    message: assessment.message,
                };
                set_if_changed(&self.context.shared.health, health);
                set_if_changed(
                    &self.context.shared.refused_logins,
                    self.offline_mode.problem(),
                );
                if observed.is_replica && self.is_replica() {
                    let event = MysqldHealthEvent::ReplicaHealth(is_healthy);
                    self.context.notify_control(RoleInput::Server(event)).await;
                }
            }
            Err(failure) => {
                // Query this before closing the session, whose own statement may be the evidence
                // of the blockage.
                let blocked = blocked_logins(&mut self.spare).await;
                set_if_changed(&self.context.shared.refused_logins, blocked.clone());
                run.close_session();
                // A promotion closes all sessions but its own, so one lost session is not a
                // failure. The next session shows the server's health.
                let is_first =
                    !std::mem::replace(&mut self.session_was_closed, failure.session_closed);
                if !(failure.session_closed && is_first) {
                    self.publish_unhealthy(Some(blocked.unwrap_or(failure.reason)));
                }
            }
        }
        Ok(())
    }
}

impl<N: Net, H: Host> HealthMonitor<N, H> {
    pub(super) fn new(
        context: &Arc<NodeContext>,
        server: &Arc<ManagedServer<N, H>>,
        state: Arc<Mutex<MysqldProcessAndSessions<N, H>>>,
    ) -> Self {
        Self {
            context: context.clone(),
            server: server.clone(),
            state,
            evaluator: HealthEvaluator::new(
                context.node(),
                format!("{}:{}", server.feed.host, server.feed.port),
            ),
            spare: None,
            session_was_closed: false,
            settings: (Instant::now(), None),
            offline_mode: OfflineModeTracker::default(),
            stall_detector: StallDetector::default(),
            format_switch_deadline: None,
        }
    }

    /// Runs one health check: observes mysqld, evaluates the observation, and takes the resulting
    /// actions.
    async fn check_health(
        &mut self,
        session: &mut AdminSession,
    ) -> Result<(HealthCheckSample, HealthAssessment), HealthCheckFailure> {
        // Both are read before the query, so that its result cannot be older than they are.
        let (process, floor) = (self.server.ready_process(), self.server.gtid_floor.get());
        let observed = self.observe(session).await?;
        if let Some(floor) = floor
            && is_same_process(process.as_ref(), self.server.ready_process().as_ref())
        {
            self.check_gtid_floor(&floor, &observed.replication.executed)
                .await?;
        }
        let mut assessment = self.evaluator.evaluate(&observed, Instant::now());
        for input in assessment.inputs.drain(..) {
            self.context.notify_control(input).await;
        }
        if let Some(table) = assessment.table_to_mark.take() {
            // The status reports a failure, and the next check tries again.
            let _ = mark_file::update(&self.context, move |_, marks| {
                marks.insert(&table, MarkKind::Rows)
            })
            .await;
        }
        if let Some(fix) = &assessment.fix {
            self.apply_fix(session, fix, &observed.replication).await?;
        }
        self.watch_applier(session, &observed.replication).await?;
        if let Some(problem) = self.other_problem().filter(|_| assessment.is_healthy) {
            (assessment.is_healthy, assessment.message) = (false, problem);
        }
        Ok((observed, assessment))
    }

    /// Takes the server out of service if it has lost accepted GTIDs since it had `floor`.
    async fn check_gtid_floor(
        &self,
        floor: &Arc<GtidSet>,
        executed: &GtidSet,
    ) -> Result<(), HealthCheckFailure> {
        let lost = floor
            .difference(executed)
            .intersection(&self.context.accepted());
        if lost.is_empty() || !Rule::GtidsOnlyGrow.holds() {
            self.server.gtid_floor.raise(floor, executed.clone());
            return Ok(());
        }
        let stored = extend_gtid_file(
            &self.server.host,
            DatadirStateFile::LostGtids,
            GtidSet::clone(floor),
        )
        .await;
        self.context
            .notify_control(RoleInput::Server(MysqldHealthEvent::GtidsLost))
            .await;
        Err(HealthCheckFailure {
            reason: match stored {
                Ok(()) => format!("mysqld has lost the GTIDs {lost}"),
                Err(error) => error_chain(&error),
            },
            session_closed: false,
        })
    }

    /// Returns why the server is unhealthy although its settings are right and its replication threads run.
    fn other_problem(&self) -> Option<String> {
        self.applier_stall()
            .or_else(|| self.offline_mode.problem())
            .or_else(|| self.context.shared.outdated_secrets.borrow().clone())
    }

    async fn observe(
        &mut self,
        session: &mut AdminSession,
    ) -> Result<HealthCheckSample, HealthCheckFailure> {
        let as_replica = self.is_replica();
        let (context, mut spare) = (self.context.clone(), self.spare.take());
        let query = async {
            let sent_at = self.context.clock.boot_time();
            self.check_settings(session, as_replica).await?;
            let is_offline = session.global_variable("offline_mode").await?.as_deref() == Some("1");
            self.offline_mode.update(&self.context, is_offline).await;
            // A promotion waits for the applier, so it needs the replication status too.
            if as_replica || self.is_promoting() {
                return session.replication_status().await;
            }
            let executed = session.gtid_executed().await?;
            // With this second source, a watchdog without a session delays no response.
            self.context.serving.on_ping(sent_at);
            Ok(ReplicationStatus {
                executed,
                ..ReplicationStatus::default()
            })
        };
        let replication = await_status(&context, &mut spare, query).await;
        self.spare = spare;
        let mut replication = replication?;
        // The node's own restart of the applier is no failure, and must not close read-only sessions.
        let restarted_at = *self.context.shared.applier_restarted_at.borrow();
        if restarted_at.is_some_and(|at| at.elapsed() < APPLIER_RESTART_GRACE)
            && self.is_replica()
            && replication.configured
            && replication.apply_error.is_empty()
        {
            (replication.applying, replication.applier_stopped) = (true, false);
        }
        // Check the role again, because role control may have changed it during the query.
        let is_replica = as_replica && self.is_replica();
        let wrong_settings = self.settings.1.clone();
        let needs_statements =
            wrong_settings.is_none() && self.server.replica_mode.needs_restart(&replication);
        if needs_statements && is_replica {
            self.allow_statement_format(session).await?;
        }
        self.mask_format_switch(&mut replication);
        // A promotion cannot restart replication, so it starts again after a repair.
        let repair_event = (needs_statements && self.is_promoting())
            .then_some(MysqldHealthEvent::StatementFormatNeeded);
        let log = self.context.consensus().accepted_log();
        let (code, error) = (replication.apply_error_code, &replication.apply_error);
        let may_have_only_copy =
            applier::may_have_only_copy(&self.context.shared.data_marks.get(), error);
        Ok(HealthCheckSample {
            is_replica,
            may_have_only_copy,
            has_workaround: self.server.workarounds.has_next(code, error),
            wrong_settings,
            repair_event,
            can_catch_up: !is_replica || log.can_serve(&replication.executed),
            errant: match as_replica {
                true => self.errant(&replication.executed).await,
                false => Ok(GtidSet::default()),
            },
            cluster: self.context.cluster_view(),
            replication,
        })
    }

    /// Checks the settings if a check is due. Logs a problem once when it appears and once when it
    /// clears.
    async fn check_settings(
        &mut self,
        session: &mut AdminSession,
        as_replica: bool,
    ) -> Result<(), AdminSessionError> {
        if self.settings.0.elapsed() < SETTINGS_POLL_INTERVAL {
            return Ok(());
        }
        let variables = self.server.variables.read(session).await?;
        let is_read_only = variables
            .get("read_only")
            .is_some_and(|value| value == "ON");
        let findings = session.check_variables(&variables).await?;
        if !findings.is_empty()
            && let Err(error) = forbid_resume(&self.server.host)
        {
            tracing::warn!(
                error = error_chain(&error),
                "failed to disable resumed recovery"
            );
        }
        let mut problem = findings
            .first()
            .map(|finding| format!("mysqld is misconfigured: {finding}"));
        if problem.is_none() && as_replica && !session.is_safe_replica().await? {
            problem = self.restore_read_only(session).await?;
        }
        if problem.is_none() && is_read_only {
            problem = self.restore_writable(session).await?;
        }
        if problem != self.settings.1 {
            match &problem {
                Some(problem) => {
                    tracing::warn!(
                        problem = %problem,
                        "the check of mysqld's settings found a problem"
                    )
                }
                None => tracing::info!("mysqld's settings are correct again"),
            }
        }
        self.settings = (Instant::now(), problem);
        Ok(())
    }

    /// Returns the executed transactions that are neither accepted nor inert. A GTID set may be
    /// validated only after applying a read index that was obtained after the set was read.
    async fn errant(&self, executed: &GtidSet) -> Result<GtidSet, ErrantTransactionCheckError> {
        let unaccepted = || executed.difference(&self.context.accepted());
        if unaccepted().is_empty() || !Rule::ErrantIsCloned.holds() {
            return Ok(GtidSet::default());
        }
        if apply_committed(&self.context.raft, SERVER_RESPONSE_TIMEOUT)
            .await
            .is_err()
        {
            // No read index is available, so leave the decision to the next check.
            return Ok(GtidSet::default());
        }
        let local = &self.server.local_transactions;
        let errant = local.errant(&self.server.host, &unaccepted()).await;
        errant.map_err(|error| ErrantTransactionCheckError(Arc::new(error)))
    }

    fn is_replica(&self) -> bool {
        self.context.phase() == MysqldLifecycleState::Replica
    }

    fn is_promoting(&self) -> bool {
        matches!(self.context.phase(), MysqldLifecycleState::Promoting { .. })
    }

    /// Marks the server as unhealthy, but keeps its last known `gtid_executed`.
    fn publish_unhealthy(&self, message: Option<String>) {
        let mut health = self.context.shared.health.borrow().clone();
        health.is_healthy = false;
        health.message = message.unwrap_or(health.message);
        set_if_changed(&self.context.shared.health, health);
    }
}

/// The reason why a health check produced no result.
#[derive(Debug)]
struct HealthCheckFailure {
    /// A human-readable message for the status.
    reason: String,
    session_closed: bool,
}

impl From<AdminSessionError> for HealthCheckFailure {
    fn from(error: AdminSessionError) -> Self {
        Self {
            reason: error_chain(&error),
            session_closed: !error.session_is_usable(),
        }
    }
}

/// Awaits the query `query` with the standard response timeout.
async fn await_response<T>(
    query: impl Future<Output = Result<T, AdminSessionError>>,
) -> Result<T, HealthCheckFailure> {
    match timeout(SERVER_RESPONSE_TIMEOUT, query).await {
        Ok(response) => Ok(response?),
        Err(_) => Err(HealthCheckFailure {
            reason: UNRESPONSIVE.to_owned(),
            session_closed: false,
        }),
    }
}
