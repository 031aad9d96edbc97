//! Propagates global MySQL settings that are changed at runtime. A value set on the primary is
//! applied to every server, and survives restarts, clones and failovers.
//!
//! MySQL does not replicate settings. A setting that only the old primary had can change the result
//! of statements, or keep replicas from applying them at all.

mod applier_barrier;
mod temporary_override;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::write_in_background;
use quorate_mysqld::{
    AdminSession, AdminSessionError, Host, RESTORED_SETTINGS_FILE, SharedSettings, TIME_ZONE_KEY,
    is_replica_override, is_shared_setting, setting_for_apply_error, with_replica_overrides,
};
use quorate_net::Net;
use quorate_role::{MysqldHealthEvent, MysqldLifecycleState, RoleInput};
use quorate_types::error_chain;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, timeout};

pub(crate) use self::temporary_override::OverrideSettingsFn;
use self::temporary_override::{
    ApplierSettingsOverride, SettingsOverrideRequest, override_channel,
};

use crate::context::NodeContext;
use crate::server::applier::has_serving_primary;
use crate::server::settings_history;
use crate::server::state::{MysqldProcessAndSessions, is_same_process};
use crate::server::{ManagedServer, SERVER_RESPONSE_TIMEOUT};
use crate::shared_state::NodeStatusChannels;
use crate::tasks::BackgroundTasks;

/// The interval between checks. If a replica's applier fails because of a missing setting, the
/// setting arrives before the replica is cloned (`APPLIER_ERROR_GRACE` in `health.rs`).
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between checks while the feed waits at an applier barrier.
const BARRIER_POLL_INTERVAL: Duration = Duration::from_millis(20);
const SETTINGS_FILE: &str = "settings.json";
/// The file that `SET PERSIST` writes. The servers of a cluster do not load it.
const PERSISTED_VARIABLES_FILE: &str = "mysqld-auto.cnf";

/// The task that keeps the global settings of this node's mysqld in sync with those of the cluster.
pub(crate) struct SettingsSynchronizer<N, H: Host> {
    context: Arc<NodeContext>,
    server: Arc<ManagedServer<N, H>>,
    /// Locked while a job runs, so holding the lock excludes jobs.
    state: Arc<Mutex<MysqldProcessAndSessions<N, H>>>,
}

/// The state of the settings task: the cluster's settings, the server's, and any temporary
/// overrides.
#[derive(Debug, Default)]
struct GlobalVariableSyncState {
    /// The cluster's settings.
    cluster: SharedSettings,
    /// The server's settings at the last check, or when a job validated the server.
    last_seen: Option<SharedSettings>,
    /// Settings that were changed on the server, and whose old values the applier may still use.
    stale_in_applier: BTreeSet<String>,
    active_override: Option<ApplierSettingsOverride>,
    /// The applier's previous settings, saved while it runs with the session settings of one
    /// statement.
    applier_defaults: Option<SharedSettings>,
    /// The server's own stopword settings, while those of one statement's session may override them.
    saved_stopwords: Option<SharedSettings>,
    /// When the server reached the applier barrier at which the feed is waiting.
    barrier_reached_at: Option<Instant>,
    /// The messages that were already logged, such as for settings changed only on a replica or
    /// rejected by mysqld.
    logged: BTreeSet<String>,
}

/// The differences between a server's settings and the cluster's.
#[derive(Debug, Default, PartialEq, Eq)]
struct SettingsDiff {
    /// Cluster settings that must be applied to the server.
    missing: SharedSettings,
    /// Settings that were changed on the primary, and become the cluster's.
    to_share: SharedSettings,
    /// Settings that were changed on this replica only.
    replica_only: SharedSettings,
}

impl GlobalVariableSyncState {
    /// Compares the primary's settings `local` with the cluster's. Any that changed since the last
    /// check apply to all servers.
    fn diff_primary(&self, local: &SharedSettings) -> SettingsDiff {
        let mut to_share = self.changed(local);
        // The first primary determines the cluster's time zone and the settings that replicas
        // override.
        let initial = local.iter().filter(|(name, _)| {
            (*name == TIME_ZONE_KEY || is_replica_override(name))
                && !self.cluster.contains_key(*name)
        });
        to_share.extend(initial.map(|(name, value)| (name.clone(), value.clone())));
        to_share.retain(|name, value| self.cluster.get(name) != Some(value));
        let mut missing = differing(&self.cluster, local);
        missing.retain(|name, _| !to_share.contains_key(name));
        SettingsDiff {
            missing,
            to_share,
            replica_only: SharedSettings::new(),
        }
    }

    fn diff_replica(&self, local: &SharedSettings) -> SettingsDiff {
        let mut replica_only = self.changed(local);
        replica_only.retain(|name, _| !self.cluster.contains_key(name));
        SettingsDiff {
            missing: differing(&with_replica_overrides(&self.cluster), local),
            to_share: SharedSettings::new(),
            replica_only,
        }
    }

    fn changed(&self, local: &SharedSettings) -> SharedSettings {
        let last_seen = self.last_seen.as_ref();
        last_seen.map_or_else(SharedSettings::new, |last_seen| differing(local, last_seen))
    }
}

/// Returns the `settings` that are missing from `others`, or have a different value there.
fn differing(settings: &SharedSettings, others: &SharedSettings) -> SharedSettings {
    let mut settings = settings.clone();
    settings.retain(|name, value| others.get(name) != Some(value));
    settings
}

impl<N: Net, H: Host> SettingsSynchronizer<N, H> {
    pub(crate) fn start(
        context: &Arc<NodeContext>,
        server: &Arc<ManagedServer<N, H>>,
        state: Arc<Mutex<MysqldProcessAndSessions<N, H>>>,
        tasks: &mut BackgroundTasks,
    ) -> OverrideSettingsFn {
        let synchronizer = Self {
            context: context.clone(),
            server: server.clone(),
            state,
        };
        // Load the settings before mysqld starts, because its time zone is fixed at startup.
        let tracked = synchronizer.initialize();
        let (execute_with, requests) = override_channel();
        tasks.spawn(synchronizer.run(tracked, requests));
        execute_with
    }

    fn initialize(&self) -> GlobalVariableSyncState {
        settings_history::load(&self.context);
        let tracked = GlobalVariableSyncState {
            cluster: self.load(),
            ..GlobalVariableSyncState::default()
        };
        self.publish(&tracked);
        self.use_zone(&tracked);
        tracked
    }

    async fn run(
        self,
        mut tracked: GlobalVariableSyncState,
        mut requests: mpsc::Receiver<SettingsOverrideRequest>,
    ) {
        let mut running = self.server.running.subscribe();
        let mut barrier = self.context.shared.applier_barrier.subscribe();
        let mut session: Option<AdminSession> = None;
        let mut process = None;
        loop {
            let at_barrier = barrier.borrow_and_update().is_some();
            let request = tokio::select! {
                () = tokio::time::sleep(if at_barrier { BARRIER_POLL_INTERVAL } else { POLL_INTERVAL }) => None,
                Ok(()) = running.changed() => None,
                Ok(()) = barrier.changed() => None,
                Some(request) = requests.recv() => Some(request),
            };
            let current = running.borrow_and_update().as_ref().and_then(|running| {
                let ready = running.identity.is_some() && !running.is_being_killed;
                ready.then(|| (running.process.clone(), running.initial_settings.clone()))
            });
            let (current, initial_settings) = current.unzip();
            if !is_same_process(process.as_ref(), current.as_ref()) {
                session = None;
                tracked.stale_in_applier.clear();
                (
                    tracked.active_override,
                    tracked.applier_defaults,
                    tracked.barrier_reached_at,
                ) = (None, None, None);
                tracked.saved_stopwords = None;
                tracked.last_seen =
                    initial_settings.map(|settings| self.with_zone(&settings, current.as_deref()));
            }
            process = current;
            if process.is_none() {
                continue;
            }
            session = self.server.reuse_or_connect(session).await.ok();
            let Some(conn) = &mut session else { continue };
            if let Some(request) = request {
                if !self
                    .handle_override_request(request, conn, &mut tracked)
                    .await
                {
                    session = None;
                }
                continue;
            }
            let result = timeout(
                SERVER_RESPONSE_TIMEOUT,
                self.check_settings(conn, &mut tracked),
            )
            .await;
            if !matches!(result, Ok(Ok(()))) {
                session = None;
            }
        }
    }

    /// Returns the initial `settings` of a server plus the time zone of its process. They are the
    /// baseline for detecting changes, because a client may change a setting on a new primary
    /// before the first check.
    fn with_zone(&self, settings: &SharedSettings, process: Option<&H::Process>) -> SharedSettings {
        let zone = process.and_then(|process| self.server.host.time_zone(process));
        let zone = zone.map(|zone| (TIME_ZONE_KEY.to_owned(), zone));
        settings.clone().into_iter().chain(zone).collect()
    }

    async fn check_settings(
        &self,
        session: &mut AdminSession,
        tracked: &mut GlobalVariableSyncState,
    ) -> Result<(), AdminSessionError> {
        self.process_barrier(session, tracked).await?;
        let phase = self.context.phase();
        self.expire_override(session, tracked, &phase).await?;
        // Compare the current values. `performance_schema.variables_info` shows who last set a
        // variable, but that may have been for a session only.
        let variables = self.server.variables.read(session).await?;
        let mut local = variables.clone();
        // Ignore temporary overrides for a statement, which are not changes by an operator.
        local.extend(
            tracked
                .active_override
                .iter()
                .flat_map(|active| active.original.clone()),
        );
        local.extend(tracked.saved_stopwords.clone().unwrap_or_default());
        local.retain(|name, _| is_shared_setting(name));
        // A process keeps the time zone that it was started with.
        let zone = tracked
            .last_seen
            .as_ref()
            .and_then(|last_seen| last_seen.get(TIME_ZONE_KEY));
        local.extend(zone.map(|zone| (TIME_ZONE_KEY.to_owned(), zone.clone())));
        let diff = match phase {
            MysqldLifecycleState::Primary { .. } => {
                settings_history::record_changes(&self.context, session, &variables, zone).await?;
                tracked.diff_primary(&local)
            }
            MysqldLifecycleState::Replica => {
                self.update_from_primary(tracked).await;
                self.infer_from_applier_error(session, tracked).await?;
                tracked.diff_replica(&local)
            }
            // The promotion waits for the applier, and restarts it itself.
            MysqldLifecycleState::Promoting { .. } => {
                if let Some((name, value)) = self.infer_from_applier_error(session, tracked).await?
                {
                    session.set_global(name, value).await?;
                }
                return Ok(());
            }
            // The server's role is changing, so wait for the job to finish.
            _ => return Ok(()),
        };
        if !diff.to_share.is_empty() {
            for (name, value) in &diff.to_share {
                tracing::info!(
                    name,
                    value,
                    "a global setting changed on the primary; applying it \
                     to all servers"
                );
            }
            tracked.cluster.extend(diff.to_share.clone());
            self.publish_and_save(tracked);
            session
                .refresh_generated_columns(diff.to_share.keys())
                .await?;
        }
        warn_of_replica_only_changes(tracked, &diff.replica_only);
        let mut missing = diff.missing;
        if let Some(zone) = missing.remove(TIME_ZONE_KEY) {
            self.change_zone(tracked, &local, &zone, &phase).await;
        }
        if !missing.is_empty() || !tracked.stale_in_applier.is_empty() {
            let settings = (&mut local, missing);
            self.apply_missing(session, tracked, settings, &phase)
                .await?;
        }
        tracked.last_seen = Some(local);
        Ok(())
    }

    /// Applies the `missing` cluster settings to mysqld, and restarts a replica's applier if it
    /// still uses old values.
    async fn apply_missing(
        &self,
        session: &mut AdminSession,
        tracked: &mut GlobalVariableSyncState,
        (local, missing): (&mut SharedSettings, SharedSettings),
        phase: &MysqldLifecycleState,
    ) -> Result<(), AdminSessionError> {
        let is_replica = *phase == MysqldLifecycleState::Replica;
        // Exclude jobs: a promotion reverts some of these settings, and needs the applier.
        let between_jobs = is_replica.then(|| self.state.try_lock());
        let role_changed = self.context.phase() != *phase;
        // Do not restart the applier at a barrier, or it would lose the statement's session
        // settings.
        let at_barrier = tracked.applier_defaults.is_some();
        if is_replica && (role_changed || at_barrier) || matches!(between_jobs, Some(Err(_))) {
            return Ok(());
        }
        for (name, value) in missing {
            match session.set_global(&name, &value).await {
                Ok(()) => {
                    tracing::info!(name, value, "applied a cluster setting to mysqld");
                    local.insert(name.clone(), value);
                    tracked.stale_in_applier.insert(name);
                }
                // An older MySQL release may not have this setting.
                Err(error) if error.session_is_usable() => {
                    if tracked.logged.insert(name.clone()) {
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
        let stale_in_applier = tracked.stale_in_applier.iter().map(String::as_str);
        if is_replica
            && stale_in_applier.len() > 0
            && session.restart_applier_if_needed(stale_in_applier).await?
        {
            tracing::info!("restarted the replication applier with the cluster's settings");
        }
        session
            .refresh_generated_columns(&std::mem::take(&mut tracked.stale_in_applier))
            .await
    }

    /// Infers a setting from the applier's error while no primary is serving. A primary that failed
    /// right after a change never published it, but must have had any setting that its transactions
    /// require.
    async fn infer_from_applier_error(
        &self,
        session: &mut AdminSession,
        tracked: &mut GlobalVariableSyncState,
    ) -> Result<Option<(&'static str, &'static str)>, AdminSessionError> {
        if has_serving_primary(&self.context.cluster_view()) {
            return Ok(None);
        }
        let status = session.replication_status().await?;
        let needed = setting_for_apply_error(status.apply_error_code).filter(|_| !status.applying);
        if let Some((name, value)) = needed
            && tracked
                .cluster
                .get(name)
                .is_none_or(|cluster| cluster != value)
        {
            let apply_error = status.apply_error;
            tracing::warn!(
                name,
                value,
                why = apply_error,
                "an applier error shows that the previous primary had this setting; adopting it"
            );
            tracked.cluster.insert(name.to_owned(), value.to_owned());
            self.publish_and_save(tracked);
        }
        Ok(needed)
    }

    /// Switches mysqld to the cluster's time zone. That requires a restart, which is requested only
    /// for a replica.
    async fn change_zone(
        &self,
        tracked: &mut GlobalVariableSyncState,
        local: &SharedSettings,
        zone: &str,
        phase: &MysqldLifecycleState,
    ) {
        let Some(other) = local.get(TIME_ZONE_KEY) else {
            return;
        };
        self.server.host.set_time_zone(zone);
        // Restart only once: if something else starts mysqld, it may come back with the same time
        // zone.
        if *phase == MysqldLifecycleState::Replica
            && tracked.logged.insert(format!("{TIME_ZONE_KEY} {zone}"))
        {
            tracing::info!(zone, other, "restarting mysqld in the cluster's time zone");
            let event = RoleInput::Server(MysqldHealthEvent::TimeZoneMismatch);
            self.context.notify_control(event).await;
        } else if tracked
            .logged
            .insert(format!("{TIME_ZONE_KEY} {zone} {other}"))
        {
            tracing::warn!(
                zone,
                other,
                "mysqld's time zone differs from the cluster's; statements may compute \
                 different times"
            );
        }
    }

    /// Adopts the settings that the primary publishes. Ignores a primary of an older release, which
    /// publishes none, and one that is not serving yet, whose settings may be outdated.
    async fn update_from_primary(&self, tracked: &mut GlobalVariableSyncState) {
        let view = self.context.cluster_view();
        let primary = view.primary.and_then(|primary| view.nodes.get(&primary));
        let is_serving = has_serving_primary(&view);
        let Some(primary) = primary.filter(|primary| is_serving && !primary.settings.is_empty())
        else {
            return;
        };
        let state = view
            .primary
            .and_then(|id| self.context.shared.peer_state(id));
        if let Some(history) = state.and_then(|state| state.history.clone()) {
            settings_history::store(&self.context, Arc::unwrap_or_clone(history));
        }
        let mut published = primary.settings.clone();
        published.retain(|name, _| is_shared_setting(name) || name == TIME_ZONE_KEY);
        if published != tracked.cluster {
            tracked.cluster = published;
            self.publish_and_save(tracked);
        }
    }

    /// Publishes the cluster's settings, and saves them in the background. A hung disk must not
    /// block other tasks, especially those that detect it.
    fn publish_and_save(&self, tracked: &GlobalVariableSyncState) {
        self.publish(tracked);
        self.use_zone(tracked);
        let context = self.context.clone();
        write_in_background(move || {
            let read_latest =
                |shared: &NodeStatusChannels| SharedSettings::clone(&shared.settings.borrow());
            context.persist_state(SETTINGS_FILE, "cluster settings", read_latest);
        });
    }

    fn publish(&self, tracked: &GlobalVariableSyncState) {
        let settings = Arc::new(tracked.cluster.clone());
        self.context.shared.settings.send_replace(settings);
    }

    fn use_zone(&self, tracked: &GlobalVariableSyncState) {
        if let Some(zone) = tracked.cluster.get(TIME_ZONE_KEY) {
            self.server.host.set_time_zone(zone);
        }
    }

    /// Loads the cluster's settings from this node's file. Without that file, uses the settings
    /// that came with the data: from a restore, or from `SET PERSIST`.
    fn load(&self) -> SharedSettings {
        let read = |path: PathBuf| match std::fs::read(&path) {
            Ok(bytes) => Some((path, bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(%error, path = %path.display(), "failed to read settings file");
                None
            }
        };
        if let Some((path, bytes)) = read(self.context.config.dir.join(SETTINGS_FILE)) {
            return serde_json::from_slice(&bytes).unwrap_or_else(|error| {
                tracing::warn!(%error, path = %path.display(), "ignoring corrupt settings file");
                SharedSettings::new()
            });
        }
        let datadir = self.server.host.datadir();
        if let Some((path, bytes)) = read(datadir.join(RESTORED_SETTINGS_FILE)) {
            match serde_json::from_slice::<SharedSettings>(&bytes) {
                Ok(settings) => return self.adopt_restored(&path, settings),
                Err(error) => {
                    tracing::warn!(
                        %error,
                        path = %path.display(),
                        "ignoring corrupt settings file"
                    );
                }
            }
        }
        let persisted = read(datadir.join(PERSISTED_VARIABLES_FILE));
        persisted.map_or_else(SharedSettings::new, |(_, bytes)| persisted_settings(&bytes))
    }

    /// Moves restored settings from the data directory to this node's own file. Left in the data
    /// directory, they would be outdated by the time the data is copied elsewhere.
    fn adopt_restored(&self, path: &Path, settings: SharedSettings) -> SharedSettings {
        self.context
            .persist_state(SETTINGS_FILE, "cluster settings", |_| &settings);
        if let Err(error) = std::fs::remove_file(path) {
            tracing::warn!(
                %error,
                path = %path.display(),
                "failed to remove the restored settings file"
            );
        }
        settings
    }
}

/// Extracts the shared settings from `mysqld-auto.cnf`. That file is JSON with sections of
/// settings, each an object with a `Value`.
fn persisted_settings(bytes: &[u8]) -> SharedSettings {
    let file: serde_json::Value = serde_json::from_slice(bytes).unwrap_or_default();
    let sections = file.as_object().into_iter().flatten();
    let settings = sections.filter_map(|(_, section)| section.as_object());
    let values = settings.flatten().filter_map(|(name, setting)| {
        let value = setting.get("Value")?.as_str()?;
        is_shared_setting(name).then(|| (name.clone(), value.to_owned()))
    });
    values.collect()
}

/// Warns once about each setting that was changed on this replica only.
fn warn_of_replica_only_changes(tracked: &mut GlobalVariableSyncState, changed: &SharedSettings) {
    for (name, value) in changed {
        if tracked.logged.insert(format!("{name}={value}")) {
            tracing::warn!(
                name,
                value,
                "a global setting was changed on this replica only; set it through the \
                     read-write port to apply it to all servers"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings<const N: usize>(all: [(&str, &str); N]) -> SharedSettings {
        all.map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into()
    }

    #[test]
    fn changes_on_primary_become_cluster_settings() {
        let tracked = GlobalVariableSyncState {
            cluster: settings([("sql_mode", ""), ("time_zone", "UTC")]),
            last_seen: Some(settings([
                ("sql_mode", ""),
                ("time_zone", "SYSTEM"),
                ("wait_timeout", "5"),
                ("max_connections", "9"),
            ])),
            ..GlobalVariableSyncState::default()
        };
        let local = settings([
            ("sql_mode", "ANSI"),
            ("time_zone", "SYSTEM"),
            ("wait_timeout", "5"),
            ("max_connections", "7"),
        ]);
        let expected = SettingsDiff {
            missing: settings([("time_zone", "UTC")]),
            to_share: settings([("sql_mode", "ANSI"), ("max_connections", "7")]),
            replica_only: settings([]),
        };
        assert_eq!(tracked.diff_primary(&local), expected);
    }

    #[test]
    fn restarted_server_gets_cluster_settings() {
        let tracked = GlobalVariableSyncState {
            cluster: settings([("sql_mode", "")]),
            ..GlobalVariableSyncState::default()
        };
        let diff = tracked.diff_primary(&settings([("sql_mode", "ANSI")]));
        assert_eq!(diff.missing, tracked.cluster);
        assert_eq!(diff.to_share, settings([]));
    }

    #[test]
    fn replica_gets_cluster_settings_and_reports_local_changes() {
        let tracked = GlobalVariableSyncState {
            cluster: settings([("sql_mode", "")]),
            last_seen: Some(settings([("sql_mode", ""), ("long_query_time", "10")])),
            ..GlobalVariableSyncState::default()
        };
        let local = settings([("sql_mode", "ANSI"), ("long_query_time", "0")]);
        let diff = tracked.diff_replica(&local);
        assert_eq!(diff.missing, tracked.cluster);
        assert_eq!(diff.replica_only, settings([("long_query_time", "0")]));
    }

    #[test]
    fn strict_mode_comes_from_first_primary_and_is_off_on_replicas() {
        let on = settings([("innodb_strict_mode", "ON"), ("sql_mode", "ANSI")]);
        let strict = settings([("innodb_strict_mode", "ON")]);
        assert_eq!(
            GlobalVariableSyncState::default()
                .diff_primary(&on)
                .to_share,
            strict
        );
        // A replica does not override it until the cluster's value is known, which a promotion must
        // restore.
        assert_eq!(
            GlobalVariableSyncState::default().diff_replica(&on),
            SettingsDiff::default()
        );
        let tracked = GlobalVariableSyncState {
            cluster: strict,
            ..GlobalVariableSyncState::default()
        };
        assert_eq!(tracked.diff_primary(&on), SettingsDiff::default());
        let off = settings([("innodb_strict_mode", "OFF")]);
        assert_eq!(tracked.diff_replica(&on).missing, off);
        assert_eq!(tracked.diff_replica(&off), SettingsDiff::default());
    }

    #[test]
    fn parses_persisted_shared_settings() {
        let file = br#"{"Version": 2,
            "mysql_dynamic_parse_early_variables": {"max_connections": {"Value": "77", "Metadata": {"User": "root"}}},
            "mysql_dynamic_variables": {"sql_mode": {"Value": "ANSI", "Metadata": {}}, "sync_binlog": {"Value": "0"}}}"#;
        let expected = settings([("max_connections", "77"), ("sql_mode", "ANSI")]);
        assert_eq!(persisted_settings(file), expected);
        assert_eq!(persisted_settings(b"{"), settings([]));
    }
}
