//! Propagates global MySQL settings that are changed at runtime. A value set on the primary is
//! applied to every server, and survives restarts, clones and failovers.
//!
//! MySQL does not replicate settings. A setting that only the old primary had can change the result
//! of statements, or keep replicas from applying them at all.

mod applier_barrier;
mod cluster_settings;
mod diff;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{
    AdminSession, AdminSessionError, Host, SharedSettings, TIME_ZONE_KEY, affects_expressions,
    is_recorded_setting, is_shareable_setting, is_unlogged_setting, setting_for_apply_error,
};
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use quorate_types::error_chain;
use tokio::sync::Mutex;
use tokio::time::timeout;

use self::applier_barrier::{BarrierExecutor, NO_WAIT_S};
use self::cluster_settings::ClusterSettings;
use self::diff::{SettingsDiff, differing};
use crate::core::context::NodeContext;
use crate::core::server::connection_limit::RESERVED_CONNECTIONS;
use crate::core::server::state::{MysqldProcessAndSessions, is_same_process};
use crate::core::server::{ManagedServer, SERVER_RESPONSE_TIMEOUT};
use crate::core::shared_state::applier_barrier::ApplierSettings;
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
        let mut variables: SharedSettings = (variables.iter().chain(&self.barrier.saved))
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
    ) {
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
        tasks.spawn(synchronizer.run());
    }

    async fn run(mut self) {
        let mut running = self.server.running.subscribe();
        let applier = self.context.shared.applier_settings.clone();
        let mut barrier = applier.subscribe();
        let mut session: Option<AdminSession> = None;
        let mut process: Option<Arc<H::Process>> = None;
        loop {
            let is_awaited = {
                let state = barrier.borrow_and_update();
                state.barrier.is_some() || state.usual.is_none() && session.is_some()
            };
            tokio::select! {
                () = self.context.clock.sleep_aligned(if is_awaited { BARRIER_POLL_INTERVAL } else { POLL_INTERVAL }) => {}
                Ok(()) = running.changed() => {}
                Ok(()) = barrier.changed() => {}
            }
            let ready = running
                .borrow_and_update()
                .as_ref()
                .filter(|now| now.identity.is_some() && !now.is_being_killed)
                .map(|now| (now.process.clone(), now.initial_settings.clone()));
            let Some((current, initial_settings)) = ready else {
                (process, session) = (None, None);
                applier.send_if_modified(|state| state.usual.take().is_some());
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
                applier.send_modify(|state| {
                    *state = ApplierSettings {
                        barrier: state.barrier.take(),
                        ..ApplierSettings::default()
                    }
                });
            }
            session = self.server.reuse_or_connect(session).await.ok();
            let Some(conn) = &mut session else { continue };
            let limit = match applier.borrow().barrier.is_some() {
                true => BARRIER_STEP_TIMEOUT,
                false => SERVER_RESPONSE_TIMEOUT,
            };
            // The check may hold the job lock, which the repair of a hung server needs.
            let mut unresponsive = self.context.shared.unresponsive.subscribe();
            let hangs = async {
                tokio::time::sleep(SERVER_RESPONSE_TIMEOUT).await;
                drop(unresponsive.wait_for(|unresponsive| *unresponsive).await);
            };
            let is_usable = tokio::select! {
                biased;
                result = timeout(limit, self.check_settings(conn)) => matches!(result, Ok(Ok(()))),
                () = hangs => false,
            };
            session = session.filter(|_| is_usable);
        }
    }

    /// Tells the feed which values the applier has outside barriers.
    fn publish_usual(&self, mut local: SharedSettings) {
        local.retain(|name, _| is_unlogged_setting(name));
        let shared = &self.context.shared.applier_settings;
        shared.send_if_modified(|state| state.usual.replace(local.clone()) != Some(local));
    }

    /// Stops the feed at its next statement. Returns whether the usual values may change, because the server has executed
    /// the statements that rely on them, or one has failed for want of a setting.
    async fn withdraw_usual(&self, session: &mut AdminSession) -> Result<bool, AdminSessionError> {
        let shared = &self.context.shared.applier_settings;
        shared.send_if_modified(|state| state.usual.take().is_some());
        let sent = shared.borrow().sent.clone();
        Ok(session.wait_for_gtids(&sent, NO_WAIT_S).await?
            || setting_for_apply_error(session.replication_status().await?.apply_error_code)
                .is_some())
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
        let kept = std::mem::take(&mut barrier.kept);
        process.last_seen.extend(kept.clone());
        self.cluster.extend(kept);
        let phase = context.phase();
        let is_replica = phase == MysqldLifecycleState::Replica;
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
                self.compare_with_previous_primary();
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
                    local.insert(name.to_owned(), value.to_owned());
                }
                self.publish_usual(local);
                return Ok(());
            }
            // The server's role is changing, so wait for the job to finish.
            _ => {
                self.publish_usual(local);
                return Ok(());
            }
        };
        if missing.is_empty() {
            self.report_unapplied(None);
        }
        if let Some(zone) = missing.remove(TIME_ZONE_KEY)
            && let Some(other) = local.get(TIME_ZONE_KEY)
        {
            self.change_zone(&zone, other, is_replica).await;
        }
        self.converge(session, local, missing, is_replica).await
    }

    /// Applies the `missing` settings to a server that has `local`, unless a statement still needs the present ones.
    async fn converge(
        &mut self,
        session: &mut AdminSession,
        mut local: SharedSettings,
        missing: SharedSettings,
        is_replica: bool,
    ) -> Result<(), AdminSessionError> {
        // The applier may have cached the previous value of a setting that an operator has changed on this server.
        let changed = differing(&local, &self.process.last_seen).into_keys();
        let stale = &mut self.process.stale_in_applier;
        stale.extend(changed.filter(|name| is_replica && is_unlogged_setting(name)));
        let changes_usual = missing
            .keys()
            .chain(&*stale)
            .any(|name| is_unlogged_setting(name));
        // A barrier restores the usual values that it has saved, and a restart would lose the statement's own.
        let at_barrier = !self.process.barrier.saved.is_empty();
        let must_wait =
            is_replica && !at_barrier && changes_usual && !self.withdraw_usual(session).await?;
        let has_work = !missing.is_empty() || !self.process.stale_in_applier.is_empty();
        if has_work && !must_wait && !(is_replica && at_barrier) {
            local.extend(self.apply_missing(session, missing, is_replica).await?);
        }
        if !must_wait {
            self.publish_usual(local.clone());
        }
        self.process.last_seen = local;
        Ok(())
    }

    /// Makes a value that expressions read count as changed if the previous primary had another one. A server can keep a
    /// value that it failed to share before a crash, and the replicas must then get it.
    fn compare_with_previous_primary(&mut self) {
        let mut recorded = self.context.shared.settings_history.borrow().now.clone();
        let cluster = self.cluster.get();
        recorded.retain(|name, _| affects_expressions(name) && !cluster.contains_key(name));
        self.process.last_seen.extend(recorded);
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
        if is_replica && role_changed || matches!(between_jobs, Some(Err(_))) {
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
