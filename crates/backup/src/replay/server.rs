//! The temporary mysqld that applies archived transactions to a copy of the backup. Only this
//! process can connect to it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_client::output::progress::{ProgressMeter, ProgressTotal, ProgressUnit};
use quorate_config::Secrets;
use quorate_mysqld::{
    AdminSession, CONTROL_USER, DatadirStateFile, EventHistory, FEED_USER, Host,
    InternalAccountPasswords, LocalMysqldManager, LocalMysqldOptions, MysqlInstallation,
    MysqldSettings, ReplicaRowFormatRequirement, ReplicationSource, ReplicationStatus,
    ScheduledEvent, SharedSettings, TIME_ZONE_KEY, TemplateDatadir, TemporaryServer, affects_apply,
    ensure_stopped, is_shared_setting, remove_orphaned_schema_dirs, startup_options,
    with_replica_overrides,
};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_replication::{ApplierWorkarounds, BinlogServerOptions, Feed, FeedMetrics};
use quorate_schema_change::ForeignKeyCutover;
use quorate_storage::free_bytes;
use quorate_types::{GtidSet, Secret, Uuid, error_chain};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::archive_log::{ArchiveTransactionSource, replay_event_statuses};
use super::compare::{ChecksumComparison, compare_checksums};
use super::keyring::{ensure_has_keys, with_keyring_advice};
use super::stages::{BinlogReplayStage, BinlogReplayStages};
use super::time_zone::ensure_time_zone_exists;
use crate::store::manifest::BackupManifest;

/// The `server_id` of the temporary mysqld. It only has to differ from the feed's.
const SERVER_ID: u32 = 1;
const FEED_SERVER_ID: u32 = 2;
const BUFFER_POOL_BYTES: u64 = 512 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Time without an applied transaction after which the restore checks for a full disk.
const STALL_THRESHOLD: Duration = Duration::from_secs(10);
/// Free space below which the disk counts as full, since mysqld extends some files in large steps.
const MIN_FREE_BYTES: u64 = 64 << 20;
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

/// The progress of the replay across all of its stages.
struct ReplayProgress {
    meter: ProgressMeter,
    /// The transactions to apply from the archive.
    to_apply: GtidSet,
}

impl ReplayProgress {
    fn new(stages: &[BinlogReplayStage], in_backup: &GtidSet) -> Self {
        let to_apply = stages
            .last()
            .map(|last| last.required_gtids.difference(in_backup));
        Self {
            meter: ProgressMeter::new(ProgressUnit::Transactions),
            to_apply: to_apply.unwrap_or_default(),
        }
    }

    fn update(&mut self, executed: &GtidSet) {
        let applied = self.to_apply.intersection(executed).count();
        let total = ProgressTotal::Exact(self.to_apply.count());
        self.meter
            .update(applied, total, |amount| format!("applied {amount}"));
    }
}

impl RestoreMysqldController {
    /// Prepares a mysqld with the data directory `work/mysql`. Its socket, log and PID file are in
    /// `work` too.
    pub(crate) fn new(
        work: &Path,
        installation: MysqlInstallation,
        manifest: &BackupManifest,
    ) -> anyhow::Result<Self> {
        let mut settings = MysqldSettings::new(SERVER_ID, 0, work.join("mysqld.sock"));
        settings.buffer_pool_bytes = BUFFER_POOL_BYTES;
        let fixed = manifest.settings.iter();
        settings
            .extra
            .extend(fixed.map(|(name, value)| format!("{name}={value}")));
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
        let mut progress = ReplayProgress::new(&stages.stages, &initial_gtids);
        for stage in &stages.stages {
            if running.startup_settings != restart_only_settings(&stage.settings) {
                running.stop().await?;
                running = self.start(&stage.settings).await?;
            }
            self.apply_stage(
                &mut running.session,
                stage,
                &backup_upper_bound,
                &mut progress,
            )
            .await?;
            if let Some(checksums) = manifest.proof.as_ref().filter(|_| stage.compare_checksums) {
                let session = running
                    .server
                    .log_in(&TokioNet, CONTROL_USER, &self.secrets.control)
                    .await?;
                comparison = compare_checksums(session, checksums).await?;
            }
        }
        ForeignKeyCutover::complete_after_restore(&mut running.session).await?;
        let executed = running.session.gtid_executed().await?;
        running.stop().await?;
        // Replayed statements may have changed the passwords of Quorate's accounts. Restart once
        // more, so that the init file resets them and those of the original cluster stop working.
        let mut running = self.start(&stages.settings).await?;
        let events = std::mem::take(&mut running.events);
        running.stop().await?;
        let unknown_events =
            self.record_events(initial_events, manifest, &stages, &events, &executed)?;
        self.host.remove_init_file()?;
        Ok(RestoreResult {
            transactions: executed.difference(&initial_gtids).count(),
            executed,
            comparison,
            unknown_events,
            options: startup_options(&stages.settings).collect(),
            settings: non_default_settings(stages.settings, &defaults),
        })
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

    /// Applies one stage: sets its settings, then replicates its transactions from the archive.
    async fn apply_stage(
        &self,
        session: &mut AdminSession,
        stage: &BinlogReplayStage,
        backup_upper_bound: &GtidSet,
        progress: &mut ReplayProgress,
    ) -> anyhow::Result<()> {
        apply_shared_settings(session, &stage.settings).await?;
        if stage.files.is_empty() {
            return Ok(());
        }
        let mut accepted = backup_upper_bound.clone();
        accepted.union(&stage.required_gtids);
        let log = ArchiveTransactionSource::new(stage.files.clone(), accepted.clone());
        let feed = ArchiveBinlogServer::start(log.clone(), &self.secrets.feed).await?;
        session
            .start_replication(&feed.source, ReplicaRowFormatRequirement::Any)
            .await?;
        let executed = self
            .wait_until_applied(session, &stage.required_gtids, &log, &feed, progress)
            .await?;
        session.stop_replication_and_reset().await?;
        let later = executed.difference(&accepted);
        ensure!(
            later.is_empty(),
            "the backup contains transactions that were committed after the restore target: {later}"
        );
        Ok(())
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
            format!("relay-log-space-limit={MAX_RELAY_LOG_BYTES}"),
        ]);
        let server = TemporaryServer::start(&self.host, &settings).await?;
        let session = server
            .log_in(&TokioNet, CONTROL_USER, &self.secrets.control)
            .await;
        let mut session = session.context("failed to start mysqld on the copy of the backup")?;
        #[expect(clippy::disallowed_methods, reason = "the server belongs to no node")]
        session.set_writable().await?;
        let events = session.scheduled_events().await?;
        session.disable_events().await?;
        session.set_read_only(LOCK_WAIT_SECS).await?;
        session.load_tables_for_replay().await?;
        Ok(RunningMysqld {
            server,
            session,
            startup_settings: (zone, startup_options),
            events,
        })
    }

    /// Waits until mysqld has applied all of `required`, and returns its executed GTID set.
    async fn wait_until_applied(
        &self,
        session: &mut AdminSession,
        required: &GtidSet,
        log: &ArchiveTransactionSource,
        feed: &ArchiveBinlogServer,
        progress: &mut ReplayProgress,
    ) -> anyhow::Result<GtidSet> {
        let (mut last_remaining, mut last_progress) = (u64::MAX, Instant::now());
        loop {
            let status = session.replication_status().await?;
            let remaining = required.difference(&status.executed).count();
            if remaining == 0 {
                return Ok(status.executed);
            }
            if !status.apply_error.is_empty() {
                feed.retry_failed_transaction(session, &status).await?;
            }
            if status.receiver_stopped && !status.receive_error.is_empty() {
                bail!(
                    "mysqld stopped receiving archived transactions: {}",
                    status.receive_error
                );
            }
            if let Some(reason) = log.failure() {
                bail!("failed to read the archive: {reason}");
            }
            if remaining < last_remaining {
                (last_remaining, last_progress) = (remaining, Instant::now());
            }
            if last_progress.elapsed() >= STALL_THRESHOLD {
                self.ensure_disk_not_full()?;
            }
            progress.update(&status.executed);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails if the disk is full, because mysqld would silently wait for free space forever.
    fn ensure_disk_not_full(&self) -> anyhow::Result<()> {
        let data = self.host.datadir();
        let free = free_bytes(data).context("failed to determine the free disk space")?;
        ensure!(
            free >= MIN_FREE_BYTES,
            "the disk that holds {} is full: free up space or choose another --out",
            data.display()
        );
        Ok(())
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

/// A feed that serves the archive on a loopback port until it is dropped.
struct ArchiveBinlogServer {
    source: ReplicationSource,
    workarounds: ApplierWorkarounds,
    task: JoinHandle<()>,
}

impl ArchiveBinlogServer {
    async fn start(log: ArchiveTransactionSource, password: &Secret) -> anyhow::Result<Self> {
        let any_port = Endpoint::Tcp("127.0.0.1:0".to_owned());
        let listener = TokioNet.listen(&any_port).await;
        let listener =
            listener.context("failed to listen on a loopback port for the archive feed")?;
        let source = ReplicationSource {
            host: "127.0.0.1".to_owned(),
            port: listener.local.port().unwrap_or_default(),
            user: FEED_USER.to_owned(),
            password: password.clone(),
        };
        let feed_password = password.clone();
        let workarounds = ApplierWorkarounds::default();
        let options = BinlogServerOptions {
            server_version: "8.0.30".to_owned(),
            server_uuid: Uuid([0x5a; 16]),
            server_id: FEED_SERVER_ID,
            tls: None,
            accounts: Arc::new(move |user| (user == FEED_USER).then(|| feed_password.clone())),
            unix_seconds: Arc::new(|| {
                u64::try_from(quorate_client::output::time::now().timestamp()).unwrap_or_default()
            }),
            inert_gtids: Arc::new(GtidSet::new),
            parallel_max: quorate_mysqld::default_parallel_workers(),
            // A weak seed is enough: it only salts the logins of one mysqld, whose password is
            // random.
            seed: u64::from(source.port),
            workarounds: workarounds.clone(),
        };
        let feed = Feed::new(log, options, Arc::<FeedMetrics>::default());
        Ok(Self {
            source,
            workarounds,
            task: tokio::spawn(feed.run(listener)),
        })
    }

    /// Restarts replication with a workaround for the applier's error. Fails if none is left.
    async fn retry_failed_transaction(
        &self,
        session: &mut AdminSession,
        status: &ReplicationStatus,
    ) -> anyhow::Result<()> {
        // The worker's message is available only after the coordinator has stopped.
        if status.applying {
            return Ok(());
        }
        let error = &status.apply_error;
        let workaround = self.workarounds.enable_next(status.apply_error_code, error);
        let advice = match error.contains("keyring") {
            true => ". For encrypted tables, pass --keyring with a copy of a node's keyring file",
            false => "",
        };
        ensure!(
            workaround.is_some(),
            "failed to apply an archived transaction: {error}{advice}"
        );
        Ok(session
            .start_replication(&self.source, ReplicaRowFormatRequirement::Any)
            .await?)
    }
}

impl Drop for ArchiveBinlogServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}
