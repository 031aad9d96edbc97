//! The temporary mysqld that applies archived transactions to a copy of the backup. Only this
//! process can connect to it.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, ensure};
use quorate_client::local_host::available_memory;
use quorate_config::Secrets;
use quorate_mysqld::{
    AdminSession, CONTROL_USER, DatadirStateFile, EventHistory, Host, InternalAccountPasswords,
    LocalMysqldManager, LocalMysqldOptions, MysqlInstallation, MysqldSettings, ScheduledEvent,
    SharedSettings, TIME_ZONE_KEY, TemplateDatadir, TemporaryServer, affects_apply, ensure_stopped,
    fixed_options, is_shared_setting, remove_orphaned_schema_dirs, startup_options,
    with_replica_overrides,
};
use quorate_net::TokioNet;
use quorate_schema_change::ForeignKeyCutover;
use quorate_storage::free_bytes;
use quorate_types::{GtidSet, error_chain};

use super::applier::ArchiveApplier;
use super::archive_log::replay_event_statuses;
use super::compare::{ChecksumComparison, compare_checksums};
use super::keyring::{ensure_has_keys, with_keyring_advice};
use super::plan::RestorePlan;
use super::stages::BinlogReplayStages;
use super::time_zone::ensure_time_zone_exists;
use crate::store::manifest::BackupManifest;

/// The `server_id` of the temporary mysqld. It only has to differ from the feed's.
const SERVER_ID: u32 = 1;
const BUFFER_POOL_BYTES_MIN: u64 = 512 << 20;
/// Limit on the relay log, which could otherwise grow to the size of the entire archive.
const MAX_RELAY_LOG_BYTES: u64 = 1 << 30;
/// Lock wait timeout, in seconds, for setting `super_read_only=ON`. No other session exists that
/// could block it.
const LOCK_WAIT_SECS: u32 = 5;

/// Controls the temporary mysqld that replays the archive during a restore.
pub(crate) struct RestoreMysqldController {
    host: LocalMysqldManager,
    settings: MysqldSettings,
    secrets: Secrets,
}

/// A started mysqld process and its control session.
struct RunningMysqld {
    server: TemporaryServer<LocalMysqldManager>,
    session: AdminSession,
    /// The time zone and options that mysqld was started with. Changing them requires a restart.
    startup_settings: (Option<String>, Vec<String>),
    /// The scheduled events as they were before this start disabled them.
    events: Vec<ScheduledEvent>,
    /// The state of Quorate's accounts after this start has reset their passwords.
    accounts: Vec<String>,
}

/// Disables the scheduled events, and returns them as they were before.
async fn disable_events(session: &mut AdminSession) -> anyhow::Result<Vec<ScheduledEvent>> {
    #[expect(clippy::disallowed_methods, reason = "the server belongs to no node")]
    session.set_writable().await?;
    let events = session.scheduled_events().await?;
    session.disable_events().await?;
    session.set_read_only(LOCK_WAIT_SECS).await?;
    Ok(events)
}

/// Returns the options that activate the plugins of the restored accounts.
async fn authentication_options(session: &mut AdminSession) -> anyhow::Result<Vec<String>> {
    // MySQL 9 has removed native passwords, and only 8.4 lists their plugin as disabled.
    let sql = "SELECT DISTINCT plugin FROM mysql.user LEFT JOIN information_schema.PLUGINS ON PLUGIN_NAME = BINARY plugin \
               WHERE account_locked = 'N' AND IFNULL(PLUGIN_STATUS <> 'ACTIVE', plugin <> 'mysql_native_password') ORDER BY 1";
    let plugins: Vec<_> = session
        .collect_rows("list the accounts' plugins", sql, |row| row.text(0))
        .await?;
    let to_option = |plugin: String| match plugin.as_str() {
        "mysql_native_password" => format!("{plugin}=ON"),
        _ => format!("plugin_load_add={plugin}.so"),
    };
    Ok(plugins.into_iter().map(to_option).collect())
}

impl RunningMysqld {
    async fn stop(self) -> anyhow::Result<()> {
        drop(self.session);
        Ok(self.server.shut_down().await?)
    }
}

/// The result of applying the archive to a backup.
#[derive(Debug)]
pub(crate) struct RestoreResult {
    pub(crate) executed: GtidSet,
    /// Number of transactions applied from the archive, excluding those already in the backup.
    pub(crate) transactions: u64,
    pub(crate) comparison: ChecksumComparison,
    /// The cluster's settings at the restore target that a new cluster would not have by default.
    pub(crate) settings: SharedSettings,
    /// Startup options that the servers of the new cluster need, as `name=value`.
    pub(crate) options: Vec<String>,
    /// The scheduled events that stay disabled because their status is unknown.
    pub(crate) unknown_events: Vec<String>,
}

impl RestoreMysqldController {
    /// Prepares a mysqld with the data directory `work/mysql`. Its socket, log and PID file are in
    /// `work` too.
    pub(crate) fn new(
        work: &Path,
        installation: MysqlInstallation,
        plan: &RestorePlan,
    ) -> anyhow::Result<Self> {
        let manifest = &plan.backup.manifest;
        let archive_bytes: u64 = plan.files.iter().map(|file| file.end).sum();
        let mut settings = MysqldSettings::new(SERVER_ID, 0, work.join("mysqld.sock"));
        // A trial restore may share its machine with a node.
        let useful_bytes = manifest.total_bytes() + archive_bytes;
        settings.buffer_pool_bytes = useful_bytes
            .min(available_memory() / 4)
            .max(BUFFER_POOL_BYTES_MIN);
        let fixed = manifest.settings.iter();
        settings
            .extra
            .extend(fixed.map(|(name, value)| format!("{name}={value}")));
        let spare_bytes = free_bytes(work)
            .unwrap_or_default()
            .saturating_sub(useful_bytes + archive_bytes);
        settings.fit_redo_log(spare_bytes.min(archive_bytes.saturating_mul(10)));
        let host = LocalMysqldManager::new(LocalMysqldOptions {
            installation,
            seed: TemplateDatadir::from_dir(work.join("no-seed")),
            launcher: std::env::current_exe().context("failed to locate the quorate binary")?,
            datadir: work.join("mysql"),
            discarded_dir: work.join("cut"),
            log_file: work.join("mysqld.log"),
            pid_file: work.join("mysqld.pid"),
            service_manager: None,
        });
        Ok(Self {
            host,
            settings,
            secrets: Secrets::generate()?,
        })
    }

    /// Stops any mysqld that is running on the data directory, including one started by an earlier
    /// process.
    pub(crate) async fn stop_any(&self) -> anyhow::Result<()> {
        if self.host.datadir_exists() {
            ensure_stopped(&self.host).await?;
        }
        Ok(())
    }

    /// Applies all stages and compares the table checksums. On success, mysqld has been shut down
    /// cleanly.
    pub(crate) async fn apply(
        &self,
        manifest: &BackupManifest,
        stages: BinlogReplayStages,
    ) -> anyhow::Result<RestoreResult> {
        let backup_upper_bound = manifest.possible_gtids()?;
        let first = stages
            .stages
            .first()
            .context("the restore plan has no stages")?;
        let running = self.start(&first.settings).await;
        let mut running = running.map_err(|error| with_keyring_advice(error, manifest))?;
        if !manifest.key_ids.is_empty() {
            ensure_has_keys(manifest, &running.session.master_key_ids().await?)?;
        }
        let initial_events = EventHistory::of_server(&running.events);
        let defaults = running.session.global_variables().await?;
        let initial_gtids = running.session.gtid_executed().await?;
        // A schema that was dropped during the backup leaves an empty directory, which would make a
        // replayed `CREATE DATABASE` fail.
        remove_orphaned_schema_dirs(&self.host, &mut running.session).await?;
        let mut comparison = ChecksumComparison::default();
        let required = stages
            .stages
            .last()
            .unwrap_or(first)
            .required_gtids
            .difference(&initial_gtids);
        // Merging saves CPU time, but only parallel transactions hide the waits for a disk.
        let merges = manifest.total_bytes() <= self.settings.buffer_pool_bytes;
        let mut applier =
            ArchiveApplier::new(self.host.datadir(), &self.secrets.feed, required, merges);
        for stage in &stages.stages {
            if running.startup_settings != restart_only_settings(&stage.settings) {
                running.stop().await?;
                running = self.start(&stage.settings).await?;
            }
            apply_shared_settings(&mut running.session, &stage.settings).await?;
            applier
                .apply(&mut running.session, stage, &backup_upper_bound)
                .await?;
            if let Some(checksums) = manifest.proof.as_ref().filter(|_| stage.compare_checksums) {
                let log_in = async || {
                    Ok(running
                        .server
                        .log_in(&TokioNet, CONTROL_USER, &self.secrets.control)
                        .await?)
                };
                comparison = compare_checksums(log_in, checksums).await?;
            }
        }
        ForeignKeyCutover::complete_after_restore(&mut running.session).await?;
        let executed = running.session.gtid_executed().await?;
        if applier.has_merged {
            running.session.purge_old_binlogs().await?;
        }
        let mut options = Vec::from_iter(fixed_options(&manifest.settings));
        options.extend(startup_options(&stages.settings));
        options.extend(authentication_options(&mut running.session).await?);
        let events = self.finish(running, &stages.settings).await?;
        let unknown_events =
            self.record_events(initial_events, manifest, &stages, &events, &executed)?;
        self.host.remove_init_file()?;
        Ok(RestoreResult {
            transactions: executed.difference(&initial_gtids).count(),
            executed,
            comparison,
            unknown_events,
            options,
            settings: non_default_settings(stages.settings, &defaults),
        })
    }

    /// Shuts mysqld down, so that the passwords of the original cluster no longer work. Returns the scheduled events.
    async fn finish(
        &self,
        mut running: RunningMysqld,
        cluster: &SharedSettings,
    ) -> anyhow::Result<Vec<ScheduledEvent>> {
        // Replayed statements may have changed Quorate's accounts, which only the init file can always reset.
        let accounts = running.session.node_account_states().await;
        let events = if accounts.is_ok_and(|accounts| accounts == running.accounts)
            && running.startup_settings == restart_only_settings(cluster)
        {
            disable_events(&mut running.session).await?
        } else {
            running.stop().await?;
            running = self.start(cluster).await?;
            std::mem::take(&mut running.events)
        };
        running.stop().await?;
        Ok(events)
    }

    /// Leaves the status of the restored `events` in the data directory, for the primary of a new cluster. Returns the
    /// names of those whose status is unknown.
    fn record_events(
        &self,
        mut history: EventHistory,
        manifest: &BackupManifest,
        stages: &BinlogReplayStages,
        events: &[ScheduledEvent],
        executed: &GtidSet,
    ) -> anyhow::Result<Vec<String>> {
        if events.is_empty() {
            return Ok(Vec::new());
        }
        history.last_commit_s = u64::try_from(manifest.ended.timestamp()).unwrap_or_default();
        history.include(&manifest.scheduled_events.clone().unwrap_or_default());
        let in_backup = manifest.guaranteed_gtids()?;
        for stage in &stages.stages {
            replay_event_statuses(&mut history, &stage.files, &in_backup)
                .context("failed to read the archive")?;
        }
        let record = serde_json::to_string(&history.to_record(executed))?;
        self.host
            .write_state_file(DatadirStateFile::ScheduledEvents, Some(&record))?;
        let unknown = events
            .iter()
            .filter(|event| history.would_run(event, history.last_commit_s).is_none());
        Ok(unknown.map(ScheduledEvent::quoted_name).collect())
    }

    /// Starts mysqld with throwaway passwords and with the cluster's time zone and startup options.
    /// Scheduled events are disabled.
    async fn start(&self, cluster: &SharedSettings) -> anyhow::Result<RunningMysqld> {
        let accounts = InternalAccountPasswords::from(&self.secrets);
        ensure!(
            self.host.claim()?,
            "another process is using the data directory of this restore"
        );
        let version = self.host.options().installation.version;
        self.host
            .write_init_file(&accounts.script_for_new_cluster(version)?)?;
        let (zone, startup_options) = restart_only_settings(cluster);
        if let Some(zone) = &zone {
            ensure_time_zone_exists(zone)?;
            self.host.set_time_zone(zone);
        }
        let mut settings = self.settings.clone();
        settings.extra.extend(startup_options.iter().cloned());
        settings.extra.extend([
            "event-scheduler=OFF".to_owned(),
            "loose-innodb-log-writer-threads=OFF".to_owned(),
            format!("relay-log-space-limit={MAX_RELAY_LOG_BYTES}"),
        ]);
        let server = TemporaryServer::start(&self.host, &settings).await?;
        let session = server
            .log_in(&TokioNet, CONTROL_USER, &self.secrets.control)
            .await;
        let mut session = session.context("failed to start mysqld on the copy of the backup")?;
        let events = disable_events(&mut session).await?;
        let accounts = session.node_account_states().await?;
        session.load_tables_for_replay().await?;
        Ok(RunningMysqld {
            server,
            session,
            startup_settings: (zone, startup_options),
            events,
            accounts,
        })
    }
}

/// Returns the time zone and the options that can only be set by restarting mysqld.
fn restart_only_settings(settings: &SharedSettings) -> (Option<String>, Vec<String>) {
    let startup_options = startup_options(settings);
    (
        settings.get(TIME_ZONE_KEY).cloned(),
        startup_options.collect(),
    )
}

/// Sets the cluster's global variables that affect how transactions are applied.
async fn apply_shared_settings(
    session: &mut AdminSession,
    cluster: &SharedSettings,
) -> anyhow::Result<()> {
    let (current, mut changed) = (session.global_variables().await?, Vec::new());
    for (name, value) in with_replica_overrides(cluster) {
        let is_missing = is_shared_setting(&name) && current.get(&name) != Some(&value);
        if !is_missing || !affects_apply(&name) {
            continue;
        }
        match session.set_global(&name, &value).await {
            Err(error) if error.session_is_usable() => eprintln!(
                "quorate: failed to set {name}={value}, which the original cluster used: {}. Check \
                 restored values that depend on this setting",
                error_chain(&error)
            ),
            set => set?,
        }
        changed.push(name);
    }
    // The tables that earlier stages left open would still compute their stored columns with the old values.
    Ok(session.refresh_generated_columns(&changed).await?)
}

/// Keeps the time zone and the shared settings that differ from `defaults`, the values of a freshly
/// started mysqld. The rest is left to the new cluster's configuration.
fn non_default_settings(
    mut settings: SharedSettings,
    defaults: &BTreeMap<String, String>,
) -> SharedSettings {
    settings.retain(|name, value| match name.as_str() {
        TIME_ZONE_KEY => true,
        // The scheduler is off only during the restore, so compare with its default.
        "event_scheduler" => value != "ON",
        _ => is_shared_setting(name) && defaults.get(name) != Some(value),
    });
    settings
}
