//! Propagates global MySQL settings that are changed at runtime. A value set on the primary is
//! applied to every server, and survives restarts, clones and failovers.
//!
//! MySQL does not replicate settings. A setting that only the old primary had can change the result
//! of statements, or keep replicas from applying them at all.

mod applier_barrier;
mod cluster_settings;
mod diff;
mod temporary_override;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{
    AdminSession, AdminSessionError, Host, SharedSettings, TIME_ZONE_KEY, is_recorded_setting,
    is_shareable_setting,
};
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use quorate_types::error_chain;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;

use self::applier_barrier::BarrierExecutor;
use self::cluster_settings::ClusterSettings;
use self::diff::SettingsDiff;
pub(crate) use self::temporary_override::{OverrideRequest, SettingsOverrideHandle};
use self::temporary_override::{QueuedOverride, SettingsOverrideError, TemporaryOverride};
use crate::core::context::NodeContext;
use crate::core::server::connection_limit::RESERVED_CONNECTIONS;
use crate::core::server::state::{MysqldProcessAndSessions, is_same_process};
use crate::core::server::{ManagedServer, SERVER_RESPONSE_TIMEOUT};
use crate::core::shared_state::warnings::WarningKind;
use crate::feature_state::FeatureState;
use crate::settings::settings_history;
use crate::tasks::BackgroundTasks;

/// The timeout for a check that executes an applier barrier, which searches the columns of all tables.
const BARRIER_STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between checks. If a replica's applier fails because of a missing setting, the
/// setting arrives before the replica is cloned (`APPLIER_ERROR_GRACE` in `health.rs`).
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between checks while the feed waits at an applier barrier.
const BARRIER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The node needs twelve connections, and reserves half of a small limit.
const LOCKOUT_CONNECTIONS: u64 = RESERVED_CONNECTIONS as u64;

/// The task that keeps the global settings of this node's mysqld in sync with those of the cluster.
pub(crate) struct SettingsSynchronizer<N, H: Host> {
    context: Arc<NodeContext>,
    server: Arc<ManagedServer<N, H>>,
    /// Locked while a job runs, so holding the lock excludes jobs.
    job_lock: Arc<Mutex<MysqldProcessAndSessions<N, H>>>,
    cluster: ClusterSettings<H>,
    process: ProcessSettings,
    /// The messages that were already logged, such as for settings changed only on a replica or
    /// rejected by mysqld.
    logged: BTreeSet<String>,
}

/// The state that belongs to one mysqld process, and is discarded when that ends.
#[derive(Default)]
struct ProcessSettings {
    /// The server's settings at the last check, or when a job validated the server.
    last_seen: SharedSettings,
    /// Settings that were changed on the server, and whose old values the applier may still use.
    stale_in_applier: BTreeSet<String>,
    temporary: TemporaryOverride,
    barrier: BarrierExecutor,
}

impl ProcessSettings {
    /// Undoes a reduction of `max_connections` that leaves no room beside the node's own sessions. Once shared, it would
    /// lock everyone out of all servers, even after a restart.
    async fn revert_lockout(
        &self,
        session: &mut AdminSession,
        local: &mut SharedSettings,
    ) -> Result<(), AdminSessionError> {
        const NAME: &str = "max_connections";
        let limit = |settings: &SharedSettings| settings.get(NAME)?.parse::<u64>().ok();
        if let Some((old, new)) = limit(&self.last_seen).zip(limit(local))
            && new < old.min(LOCKOUT_CONNECTIONS)
        {
            session.set_global(NAME, &old.to_string()).await?;
            local.insert(NAME.to_owned(), old.to_string());
            tracing::warn!(
                old,
                new,
                "max_connections was set too low manually; reverted the change"
            );
        }
        Ok(())
    }

    /// Returns the shared settings among the global `variables`, without the overrides for a
    /// statement, which are not changes by an operator.
    fn own_settings(&self, variables: &SharedSettings) -> SharedSettings {
        let overridden = self
            .temporary
            .original()
            .iter()
            .chain(self.barrier.saved_stopwords());
        let mut variables: SharedSettings = (variables.iter().chain(overridden))
            .filter(|(name, _)| is_shareable_setting(name))
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        // A process keeps the time zone that it was started with.
        let zone = self.last_seen.get(TIME_ZONE_KEY);
        variables.extend(zone.map(|zone| (TIME_ZONE_KEY.to_owned(), zone.clone())));
        variables
    }
}

impl<N: Net, H: Host> SettingsSynchronizer<N, H> {
    pub(crate) fn start(
        context: &Arc<NodeContext>,
        server: &Arc<ManagedServer<N, H>>,
        job_lock: Arc<Mutex<MysqldProcessAndSessions<N, H>>>,
        tasks: &mut BackgroundTasks,
    ) -> SettingsOverrideHandle {
        settings_history::load(context);
        let synchronizer = Self {
            context: context.clone(),
            server: server.clone(),
            job_lock,
            // Load the settings before mysqld starts, because its time zone is fixed at startup.
            cluster: ClusterSettings::load(context, &server.host),
            process: ProcessSettings::default(),
            logged: BTreeSet::new(),
        };
        let (handle, requests) = SettingsOverrideHandle::channel();
        tasks.spawn(synchronizer.run(requests));
        handle
    }

    async fn run(mut self, mut requests: mpsc::Receiver<QueuedOverride>) {
        let mut running = self.server.running.subscribe();
        let mut barrier = self.context.shared.applier_barrier.subscribe();
        let mut session: Option<AdminSession> = None;
        let mut process: Option<Arc<H::Process>> = None;
        loop {
            let at_barrier = barrier.borrow_and_update().is_some();
            let request = tokio::select! {
                () = self.context.clock.sleep_aligned(if at_barrier { BARRIER_POLL_INTERVAL } else { POLL_INTERVAL }) => None,
                Ok(()) = running.changed() => None,
                Ok(()) = barrier.changed() => None,
                Some(request) = requests.recv() => Some(request),
            };
            let ready = running
                .borrow_and_update()
                .as_ref()
                .filter(|now| now.identity.is_some() && !now.is_being_killed)
                .map(|now| (now.process.clone(), now.initial_settings.clone()));
            let Some((current, initial_settings)) = ready else {
                (process, session) = (None, None);
                continue;
            };
            if !is_same_process(process.as_ref(), Some(&current)) {
                // The initial settings are the baseline for detecting changes, because a client may
                // change a setting on a new primary before the first check.
                let mut last_seen = SharedSettings::clone(&initial_settings);
                last_seen.retain(|name, _| is_shareable_setting(name));
                let zone = self.server.host.time_zone(&current);
                last_seen.extend(zone.map(|zone| (TIME_ZONE_KEY.to_owned(), zone)));
                self.process = ProcessSettings {
                    last_seen,
                    ..ProcessSettings::default()
                };
                (process, session) = (Some(current.clone()), None);
            }
            session = self.server.reuse_or_connect(session).await.ok();
            let Some(conn) = &mut session else { continue };
            let is_usable = match request {
                Some(request) => self.serve_override(conn, request).await,
                None => {
                    let limit = match self.context.shared.applier_barrier.borrow().is_some() {
                        true => BARRIER_STEP_TIMEOUT,
                        false => SERVER_RESPONSE_TIMEOUT,
                    };
                    // The check may hold the job lock, which the repair of a hung server needs.
                    let mut unresponsive = self.context.shared.unresponsive.subscribe();
                    let hangs = async {
                        tokio::time::sleep(SERVER_RESPONSE_TIMEOUT).await;
                        drop(unresponsive.wait_for(|unresponsive| *unresponsive).await);
                    };
                    tokio::select! {
                        biased;
                        result = timeout(limit, self.check_settings(conn)) => matches!(result, Ok(Ok(()))),
                        () = hangs => false,
                    }
                }
            };
            session = session.filter(|_| is_usable);
        }
    }

    /// Handles an override request and sends the response. Returns whether `session` is still
    /// usable.
    async fn serve_override(&mut self, session: &mut AdminSession, queued: QueuedOverride) -> bool {
        let QueuedOverride { mut request, reply } = queued;
        // Record the history now, so that backups and archives have it if the primary fails right
        // after the statement.
        if let Some(history) = request.history.take() {
            settings_history::store(&self.context, history);
        }
        let result = self.override_settings(session, &request);
        let result = timeout(SERVER_RESPONSE_TIMEOUT, result).await;
        let result = result.unwrap_or(Err(SettingsOverrideError::Timeout));
        let is_usable = match &result {
            Err(SettingsOverrideError::Timeout) => false,
            Err(SettingsOverrideError::Server(error)) => error.session_is_usable(),
            _ => true,
        };
        // The requester may have stopped waiting.
        let _ = reply.send(result);
        is_usable
    }

    async fn override_settings(
        &mut self,
        session: &mut AdminSession,
        request: &OverrideRequest,
    ) -> Result<(), SettingsOverrideError> {
        let Ok(_between_jobs) = self.job_lock.try_lock() else {
            return Err(SettingsOverrideError::RoleChanging);
        };
        if self.context.phase() != MysqldLifecycleState::Replica {
            return Err(SettingsOverrideError::NotReplica);
        }
        if let Some(defaults) = self.process.barrier.applier_defaults() {
            let is_same = diff::differing(defaults, &request.settings).is_empty();
            return is_same
                .then_some(())
                .ok_or(SettingsOverrideError::OtherStatement);
        }
        let (temporary, barrier) = (&mut self.process.temporary, &mut self.process.barrier);
        temporary
            .apply(&self.context, session, request, &mut barrier.overridden)
            .await
    }

    async fn check_settings(
        &mut self,
        session: &mut AdminSession,
    ) -> Result<(), AdminSessionError> {
        let (context, process) = (&self.context, &mut self.process);
        let (barrier, stale) = (&mut process.barrier, &mut process.stale_in_applier);
        barrier
            .poll(context, &*self.job_lock, session, stale)
            .await?;
        let phase = context.phase();
        let is_replica = phase == MysqldLifecycleState::Replica;
        let temporary = &mut process.temporary;
        if temporary.has_expired(context, session, is_replica).await? {
            if is_replica {
                self.cluster.update_from_primary();
            }
            let cluster = self.cluster.get();
            stale.extend(temporary.end(session, &cluster, is_replica).await?);
        }
        let sharing = FeatureState::of(context)
            .sharing_requests
            .send_replace(Default::default());
        // Compare the current values. `performance_schema.variables_info` shows who last set a
        // variable, but that may have been for a session only.
        let variables = &self.server.variables;
        let variables = variables
            .read_if_changed(session, |name| {
                is_recorded_setting(name) || is_shareable_setting(name)
            })
            .await?;
        let mut local = self.process.own_settings(&variables);
        self.process.revert_lockout(session, &mut local).await?;
        let mut missing = match phase {
            MysqldLifecycleState::Primary { .. } => {
                let zone = local.get(TIME_ZONE_KEY);
                settings_history::record_changes(&self.context, session, &variables, zone).await?;
                let missing = self.check_primary(session, &local).await?;
                self.cluster.change_sharing(sharing, &local);
                missing
            }
            MysqldLifecycleState::Replica => self.check_replica(session, &local).await?,
            // The promotion waits for the applier, and restarts it itself.
            MysqldLifecycleState::Promoting { .. } => {
                if let Some((name, value)) = self.cluster.infer_from_applier_error(session).await? {
                    session.set_global(name, value).await?;
                }
                return Ok(());
            }
            // The server's role is changing, so wait for the job to finish.
            _ => return Ok(()),
        };
        if missing.is_empty() {
            self.report_unapplied(None);
        }
        if let Some(zone) = missing.remove(TIME_ZONE_KEY)
            && let Some(other) = local.get(TIME_ZONE_KEY)
        {
            self.change_zone(&zone, other, is_replica).await;
        }
        if !missing.is_empty() || !self.process.stale_in_applier.is_empty() {
            local.extend(self.apply_missing(session, missing, is_replica).await?);
        }
        self.process.last_seen = local;
        Ok(())
    }

    /// Shares the primary's changes with the cluster. Returns the cluster settings that it lacks.
    async fn check_primary(
        &self,
        session: &mut AdminSession,
        local: &SharedSettings,
    ) -> Result<SharedSettings, AdminSessionError> {
        let mut diff =
            SettingsDiff::on_primary(&self.cluster.get(), &self.process.last_seen, local);
        if self.server.writability.has_other_writer() {
            diff.ignore_overrides(&self.cluster.get());
        }
        for (name, value) in &diff.changed {
            tracing::info!(
                name,
                value,
                "a global setting changed on the primary; applying it to all servers"
            );
        }
        self.cluster.extend(diff.changed.clone());
        session
            .refresh_generated_columns(diff.changed.keys())
            .await?;
        Ok(diff.missing)
    }

    /// Warns once about each setting that was changed on this replica only. Returns the cluster
    /// settings that it lacks.
    async fn check_replica(
        &mut self,
        session: &mut AdminSession,
        local: &SharedSettings,
    ) -> Result<SharedSettings, AdminSessionError> {
        self.cluster.update_from_primary();
        self.cluster.infer_from_applier_error(session).await?;
        let diff = SettingsDiff::on_replica(&self.cluster.get(), &self.process.last_seen, local);
        for (name, value) in &diff.changed {
            if self.logged.insert(format!("{name}={value}")) {
                tracing::warn!(
                    name,
                    value,
                    "a global setting was changed on this replica only; set it through the \
                     read-write port to apply it to all servers"
                );
            }
        }
        Ok(diff.missing)
    }

    /// Applies the `missing` cluster settings to mysqld, and restarts a replica's applier if it
    /// still uses old values. Returns the settings that were applied.
    async fn apply_missing(
        &mut self,
        session: &mut AdminSession,
        missing: SharedSettings,
        is_replica: bool,
    ) -> Result<SharedSettings, AdminSessionError> {
        let mut applied = SharedSettings::new();
        // Exclude jobs: a promotion reverts some of these settings, and needs the applier.
        let between_jobs = is_replica.then(|| self.job_lock.try_lock());
        let role_changed = self.context.phase() != MysqldLifecycleState::Replica;
        // Do not restart the applier at a barrier, or it would lose the statement's session
        // settings.
        let at_barrier = self.process.barrier.applier_defaults().is_some();
        if is_replica && (role_changed || at_barrier) || matches!(between_jobs, Some(Err(_))) {
            return Ok(applied);
        }
        let stale = &mut self.process.stale_in_applier;
        for (name, value) in missing {
            match session.set_global(&name, &value).await {
                Ok(()) => {
                    tracing::info!(name, value, "applied a cluster setting to mysqld");
                    stale.insert(name.clone());
                    applied.insert(name, value);
                }
                // An older MySQL release may not have this setting.
                Err(error) if error.session_is_usable() => {
                    if self.process.last_seen.contains_key(&name) {
                        let text = format!(
                            "mysqld refuses the cluster's value of {name}; see the node's log"
                        );
                        self.context
                            .shared
                            .warnings
                            .set(WarningKind::SettingNotApplied, Some(text));
                    }
                    if self.logged.insert(name.clone()) {
                        let error = error_chain(&error);
                        tracing::warn!(
                            name,
                            value,
                            error,
                            "failed to apply a cluster setting to mysqld"
                        );
                    }
                }
                Err(error) => return Err(error),
            }
        }
        let names = stale.iter().map(String::as_str);
        if is_replica && names.len() > 0 {
            let restarted_at = &self.context.shared.applier_restarted_at;
            let now = tokio::time::Instant::now;
            restarted_at.send_replace(Some(now() + crate::core::server::SERVER_RESPONSE_TIMEOUT));
            let is_restarted = session.restart_applier_if_needed(names).await;
            restarted_at.send_replace(Some(now()));
            self.context.serving.views.accounts.on_reloaded();
            if is_restarted? {
                tracing::info!("restarted the replication applier with the cluster's settings");
            }
        }
        let changed = std::mem::take(stale);
        session.refresh_generated_columns(&changed).await?;
        Ok(applied)
    }

    /// Switches mysqld from the time zone `other` to the cluster's. That requires a restart, which
    /// is requested only for a replica.
    async fn change_zone(&mut self, zone: &str, other: &str, is_replica: bool) {
        self.server.host.set_time_zone(zone);
        // Restart only once: if something else starts mysqld, it may come back with the same time
        // zone.
        if is_replica && self.logged.insert(format!("{TIME_ZONE_KEY} {zone}")) {
            tracing::info!(zone, other, "restarting mysqld in the cluster's time zone");
            self.context.role_requests.restart_in_new_time_zone().await;
        } else if self
            .logged
            .insert(format!("{TIME_ZONE_KEY} {zone} {other}"))
        {
            tracing::warn!(
                zone,
                other,
                "mysqld's time zone differs from the cluster's; statements may compute \
                 different times"
            );
            self.report_unapplied(Some(format!(
                "mysqld runs in the time zone {other} instead of {zone}; restart the node"
            )));
        }
    }

    fn report_unapplied(&self, text: Option<String>) {
        self.context
            .shared
            .warnings
            .set(WarningKind::SettingNotApplied, text);
    }
}
