//! The repair job, which turns a mysqld in an unknown state into a running replica (protocol 4.6).
//!
//! A mysqld that is already a read-only replica can be adopted. Any other is killed, and restarted
//! without its unaccepted transactions. The job then validates the server's settings and GTIDs
//! (`gtid_recovery`) and starts replication, or reports that the server must be cloned.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_mysqld::{
    AdminSession, DatadirMarker, Host, SOURCE_CHANNEL, Version, ensure_stopped,
    remove_orphaned_schema_dirs, wait_until_free, while_server_is_busy, with_replica_overrides,
};
use quorate_net::Net;
use quorate_role::{MysqldHealthEvent, RoleInput};
use quorate_types::{ClusterView, GtidSet, LogIndex, Rule, error_chain};
use tokio::time::timeout;

use super::gtid_recovery::log_read_error;
use super::read_only_start::StartupPasswordResetMode;
use super::{JobError, JobRunner, MustCloneReason, OptionalClone};
use crate::core::server::applier::has_serving_primary;
use crate::core::server::connector::ServerAccessError;
use crate::core::server::state::{MysqldProcessAndSessions, RunningMysqldProcess};

/// A running mysqld is killed instead of adopted if it neither responds nor works for this long (protocol 4.5).
const ADOPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit for a mysqld that keeps working. On a former primary, a waiting commit can block the login forever.
const BUSY_ADOPT_TIMEOUT: Duration = Duration::from_secs(60);
/// Replaying this much takes about ten seconds, which is twice what the restarts of mysqld add to a clone. The copy itself
/// is many times faster than the replay that wrote the data.
const REPLAY_BYTES_MAX: u64 = 32 << 20;
const REPLAY_TRANSACTIONS_MAX: u64 = 50_000;

/// Returns whether an empty server of this version can be cloned, and would be ready sooner than with a replay. This asks the
/// primary, because a new node may not have received the log yet.
fn is_clone_faster(view: &ClusterView, version: Version) -> bool {
    let primary = view.primary.and_then(|id| view.nodes.get(&id));
    primary.is_some_and(|primary| {
        primary.has_trusted_server()
            && primary.release_series() == Some(version.series())
            && (primary.log.bytes > REPLAY_BYTES_MAX
                || primary.executed.count() > REPLAY_TRANSACTIONS_MAX)
    })
}

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Turns the server, whatever its state, into a replica that replicates from the feed.
    pub(super) async fn repair(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
        adopt: bool,
    ) -> Result<(), JobError> {
        // mysqld stays up while it waits for an operator, who needs its socket to fix the problem.
        let waited = self.awaits_operator.swap(false, Ordering::Relaxed);
        let mut started = waited && state.process().is_some();
        if !started {
            let running = self.ensure_running(state, adopt).await;
            started = running.map_err(|error| self.clone_if_resume_fails(&state.host, error))?;
            self.resume_failures.reset();
        }
        let result = self.start_replica(state, started).await;
        // An adopted mysqld may only need a restart with the right options, so it does not wait for
        // an operator.
        let awaits_operator = started
            && matches!(
                result,
                Err(JobError::WrongSettings(_) | JobError::Unsuitable(_))
            );
        self.awaits_operator
            .store(awaits_operator, Ordering::Relaxed);
        result
    }

    /// Ensures that mysqld is running. Returns true if it was started, and false if it was adopted.
    pub(super) async fn ensure_running(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
        adopt: bool,
    ) -> Result<bool, JobError> {
        state.drop_sessions();
        super::clone::clean_up_clone_dirs(&state.host).await?;
        self.server.local_transactions.reset();
        if state.host.datadir_exists() && !state.host.claim()? {
            return Err(JobError::DatadirLocked);
        }
        self.check_forced_recovery(state).await?;
        if adopt && self.adopt(state).await? {
            return Ok(false);
        }
        self.restart(state).await?;
        Ok(true)
    }

    /// Kills mysqld if it is running, validates its data, and starts it. Returns whether the node
    /// can log in.
    pub(super) async fn recover_and_start(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
        passwords: StartupPasswordResetMode,
    ) -> Result<bool, JobError> {
        self.set_progress("stopping mysqld");
        state.kill().await?;
        ensure_stopped(&state.host).await?;
        self.context.shared.durable.send_replace(GtidSet::new());
        wait_until_free(&state.host).await?;
        if state.host.datadir_exists() {
            let report = self.prepare_binlog(state).await?;
            self.server.local_transactions.record_repair(&report);
            return self.start_read_only(state, passwords).await;
        }
        self.set_progress("creating the data directory");
        let marker = DatadirMarker {
            executed: Some(GtidSet::new()),
            ..self.context.new_marker()
        };
        state.host.create_marked_datadir(&marker).await?;
        self.start_read_only(state, StartupPasswordResetMode::Reset)
            .await
    }

    /// Adopts a mysqld that an earlier node process left running, if it is a read-only replica.
    /// Returns whether it was adopted.
    async fn adopt(&self, state: &mut MysqldProcessAndSessions<N, H>) -> Result<bool, JobError> {
        if !state.host.datadir_exists() {
            return Ok(false);
        }
        let marker = self.read_own_marker(state)?;
        if marker.executed.is_none() {
            // An older release may have started it, with options under which it commits out of log
            // order.
            return Ok(false);
        }
        let Some(process) = state.host.adopt().await? else {
            return Ok(false);
        };
        let process = Arc::new(process);
        state.running.send_replace(Some(RunningMysqldProcess {
            process: process.clone(),
            identity: None,
            initial_settings: Arc::default(),
            is_being_killed: false,
        }));
        let check = async {
            let mut session = loop {
                match self.server.session().await {
                    Err(ServerAccessError::Timeout(..)) => {}
                    session => break session.ok()?,
                }
            };
            let safe = session.is_safe_replica().await.ok()?;
            (safe || !Rule::AdoptOnlyReplicas.holds()).then_some(session)
        };
        let check = while_server_is_busy(&state.host, &process, ADOPT_TIMEOUT, check);
        let checked = timeout(BUSY_ADOPT_TIMEOUT, check).await.ok().flatten();
        let Some(session) = checked.flatten() else {
            tracing::warn!(
                "found a running mysqld that is not a read-only replica; killing it before repair"
            );
            return Ok(false);
        };
        self.set_progress("adopting the running mysqld");
        state.control = Some(session);
        self.watch_exit(state);
        Ok(true)
    }

    /// Returns the reason why replaying the missing transactions could give different results than
    /// on the other servers, if there is one.
    async fn replay_divergence_risk(
        &self,
        next: LogIndex,
        executed: &GtidSet,
    ) -> Result<Option<MustCloneReason>, JobError> {
        let catching_up = self.hooks.divergence.before_catching_up(next).await;
        let catching_up = catching_up.map_err(log_read_error)?;
        if catching_up.computes_rows && executed.is_empty() {
            return Ok(Some(MustCloneReason::ReplayMayRenumberRows));
        }
        let changed = catching_up.changed_setting;
        Ok(changed.map(|setting| MustCloneReason::ReplayWithChangedSetting { setting }))
    }

    /// Removes the leftover directories of schemas that no longer exist. A directory that cannot be
    /// removed, such as a mount point, does not fail the repair.
    async fn remove_lost_schemas(
        state: &mut MysqldProcessAndSessions<N, H>,
    ) -> Result<(), JobError> {
        let host = state.host.clone();
        if let Err(error) = remove_orphaned_schema_dirs(&host, state.session().await?).await {
            tracing::warn!(
                error = %error_chain(&error),
                "failed to remove leftover schema directories"
            );
        }
        Ok(())
    }

    async fn remove_other_channels(session: &mut AdminSession) -> Result<(), JobError> {
        let removed = session.remove_named_channels().await?;
        // A primary that followed an external source leaves that channel behind, also in its
        // clones. That needs no warning.
        for channel in removed.iter().filter(|one| one.name != SOURCE_CHANNEL) {
            tracing::warn!(
                %channel,
                "removed a replication channel: a cluster server may replicate only from its \
                 own node"
            );
        }
        Ok(())
    }

    /// Validates the settings and data of the running mysqld, and starts replication from the feed.
    /// `started` is false if mysqld was adopted.
    pub(super) async fn start_replica(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
        started: bool,
    ) -> Result<(), JobError> {
        self.set_progress("checking mysqld");
        let process = state.process();
        let session = state.session().await?;
        let variables = Arc::unwrap_or_clone(self.server.variables.read(session).await?);
        let findings = session.check_variables(&variables).await?;
        if let Some(finding) = findings.first() {
            return Err(JobError::WrongSettings(Box::new(finding.clone())));
        }
        let mut initial_settings = variables;
        Self::remove_other_channels(session).await?;
        self.preflight(session).await?;
        if started {
            Self::remove_lost_schemas(state).await?;
        }
        let session = state.session().await?;
        if !session.is_safe_replica().await? {
            session.make_safe_replica().await?;
        }
        self.set_progress("checking GTIDs");
        let identity = session.identity().await?;
        let executed = session.gtid_executed().await?;
        let executed = self
            .recover_gtids(state, identity.uuid, executed, started)
            .await?;
        let log = self.context.consensus().accepted_log();
        let next = log.seek(&executed).await.map_err(log_read_error)?;
        if executed.is_empty()
            && *self.optional_clone.lock() == OptionalClone::Unused
            && is_clone_faster(&self.context.cluster_view(), identity.version)
        {
            *self.optional_clone.lock() = OptionalClone::Requested;
            return Err(MustCloneReason::ReplayIsSlower.into());
        }
        if let Some(reason) = self.replay_divergence_risk(next, &executed).await?
            && has_serving_primary(&self.context.cluster_view())
        {
            return Err(reason.into());
        }
        // An adopted mysqld with data may predate the option, and keeps its zone until it restarts.
        if started || executed.is_empty() {
            self.check_named_time_zone(state, &executed).await?;
        }
        self.set_progress("loading foreign keys");
        state.session().await?.load_foreign_keys().await?;
        self.set_progress("starting replication");
        let session = state.session().await?;
        let settings = with_replica_overrides(&self.context.shared.settings.borrow());
        let start = async {
            initial_settings.extend(session.apply_shared_settings(&settings).await?);
            self.server.gtid_floor.set(executed);
            Ok(self.server.start_replication(session).await?)
        };
        self.unless_applier_stalls(start).await?;
        self.recipient.resume_earlier_permit();
        state.spare = Some(self.server.session().await?);
        if let Some(process) = process {
            state.running.send_replace(Some(RunningMysqldProcess {
                process,
                identity: Some(identity),
                initial_settings: initial_settings.into(),
                is_being_killed: false,
            }));
        }
        self.set_progress("");
        Ok(())
    }

    /// Notifies role control when the current mysqld process exits unexpectedly, and publishes the cause of any exit.
    pub(super) fn watch_exit(&self, state: &MysqldProcessAndSessions<N, H>) {
        let Some(process) = state.process() else {
            return;
        };
        let (host, running) = (state.host.clone(), state.running.clone());
        // Do not capture the context, because this task may outlive the node.
        let inputs = self.context.control_inputs().clone();
        let last_exit = self.context.shared.last_exit.clone();
        tokio::spawn(async move {
            host.wait_for_exit(&process).await;
            let is_unexpected = running
                .borrow()
                .as_ref()
                .is_some_and(|now| Arc::ptr_eq(&now.process, &process) && !now.is_being_killed);
            // An exit that a job caused is expected, and is not reported.
            if is_unexpected {
                tracing::warn!("mysqld exited");
                let _ = inputs
                    .send(RoleInput::Server(MysqldHealthEvent::Exited))
                    .await;
            }
            let cause = host.exit_cause(&process).await;
            last_exit.send_replace(Some((tokio::time::Instant::now(), cause)));
        });
    }
}
