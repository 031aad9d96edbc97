//! The temporary mysqld that applies archived transactions to a copy of the backup. Only this
//! process can connect to it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_mysql_wire::ConnectOptions;
use quorate_mysqld::{
    Accounts, CONTROL_USER, FEED_USER, Host, Installation, LocalHost, LocalHostOptions,
    ReplicationSource, ReplicationStatus, Seed, ServerProcess, Session, Settings, SharedSettings,
    Signal, Stream, ZONE, decides_results, ensure_stopped, first_session, given_at_start,
    is_shared, on_a_replica, remove_lost_schemas, unreachable_settings, wait_until_free,
};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_node::config::Secrets;
use quorate_replication::{ApplierWorkarounds, Feed, FeedMetrics, FeedOptions};
use quorate_storage::free_bytes;
use quorate_types::{GtidSet, Secret, Uuid, chain};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::compare::{Compared, compare};
use super::log::ArchiveLog;
use super::stages::{Stage, Stages};
use super::zone::must_be_known;
use crate::say::progress::Progress;
use crate::store::manifest::Manifest;

/// The `server_id` of the temporary mysqld. It only has to differ from the feed's.
const SERVER_ID: u32 = 1;
const FEED_ID: u32 = 2;
const BUFFER_POOL_BYTES: u64 = 512 << 20;
const LOOK: Duration = Duration::from_millis(300);
/// Time without an applied transaction after which the restore checks for a full disk.
const STUCK: Duration = Duration::from_secs(10);
/// Free space below which the disk counts as full, since mysqld extends some files in large steps.
const FULL_BYTES: u64 = 64 << 20;
/// Limit on the relay log, which could otherwise grow to the size of the entire archive.
const RELAY_LOG_BYTES: u64 = 1 << 30;
/// Lock wait timeout, in seconds, for setting `super_read_only=ON`. No other session exists that
/// could block it.
const LOCK_WAIT_S: u32 = 5;

/// Controls the temporary mysqld that replays the archive during a restore.
pub(crate) struct Server {
    host: LocalHost,
    settings: Settings,
    secrets: Secrets,
}

/// A started mysqld process and its control session.
struct Running {
    process: ServerProcess,
    session: Session,
    /// The time zone and options that mysqld was started with. Changing them requires a restart.
    began_with: (Option<String>, Vec<String>),
}

/// The result of applying the archive to a backup.
#[derive(Debug)]
pub(crate) struct Applied {
    pub(crate) executed: GtidSet,
    /// Number of transactions applied from the archive, excluding those already in the backup.
    pub(crate) transactions: u64,
    pub(crate) compared: Compared,
    /// The cluster's settings at the restore target that a new cluster would not have by default.
    pub(crate) settings: SharedSettings,
    /// Startup options that the servers of the new cluster need, as `name=value`.
    pub(crate) options: Vec<String>,
}

impl Server {
    /// Prepares a mysqld with the data directory `work/mysql`. Its socket, log and PID file are in
    /// `work` too.
    pub(crate) fn new(
        work: &Path,
        installation: Installation,
        manifest: &Manifest,
    ) -> anyhow::Result<Self> {
        let mut settings = Settings::new(SERVER_ID, 0, work.join("mysqld.sock"));
        settings.buffer_pool_bytes = BUFFER_POOL_BYTES;
        let fixed = manifest.settings.iter();
        settings
            .extra
            .extend(fixed.map(|(name, value)| format!("{name}={value}")));
        let host = LocalHost::new(LocalHostOptions {
            installation,
            seed: Seed::at(work.join("no-seed")),
            launcher: std::env::current_exe().context("failed to locate the quorate binary")?,
            data_folder: work.join("mysql"),
            cut_folder: work.join("cut"),
            log_file: work.join("mysqld.log"),
            pid_file: work.join("mysqld.pid"),
            manager: None,
        });
        Ok(Self {
            host,
            settings: unreachable_settings(&settings),
            secrets: Secrets::generate()?,
        })
    }

    /// Stops any mysqld that is running on the data directory, including one started by an earlier
    /// process.
    pub(crate) async fn end(&self) -> anyhow::Result<()> {
        if self.host.data_folder_exists() {
            ensure_stopped(&self.host).await?;
        }
        Ok(())
    }

    /// Applies all stages and compares the table checksums. On success, mysqld has been shut down
    /// cleanly.
    pub(crate) async fn apply(
        &self,
        manifest: &Manifest,
        stages: Stages,
    ) -> anyhow::Result<Applied> {
        let at_most = manifest.has_at_most()?;
        let first = stages.all.first().context("the restore plan has no stages")?;
        let mut running = self.start(&first.settings).await?;
        let own = running.session.global_variables().await?;
        let begun_with = running.session.gtid_executed().await?;
        // A schema that was dropped during the backup leaves an empty directory, which would make a
        // replayed `CREATE DATABASE` fail.
        remove_lost_schemas(&self.host, &mut running.session).await?;
        let mut compared = Compared::default();
        for stage in &stages.all {
            if running.began_with != terms(&stage.settings) {
                self.stop(running).await?;
                running = self.start(&stage.settings).await?;
            }
            self.run(&mut running.session, stage, &at_most).await?;
            if let Some(proof) = manifest.proof.as_ref().filter(|_| stage.proves) {
                let session = Session::open(&TokioNet, &self.socket(), &self.login()).await?;
                compared = compare(session, proof).await?;
            }
        }
        let executed = running.session.gtid_executed().await?;
        self.stop(running).await?;
        // Replayed statements may have changed the passwords of Quorate's accounts. Restart once
        // more, so that the init file resets them and those of the original cluster stop working.
        let running = self.start(&stages.settings).await?;
        self.stop(running).await?;
        self.host.remove_init_file()?;
        Ok(Applied {
            transactions: executed.difference(&begun_with).count(),
            executed,
            compared,
            options: given_at_start(&stages.settings).collect(),
            settings: unlike_own(stages.settings, &own),
        })
    }

    /// Applies one stage: sets its settings, then replicates its transactions from the archive.
    async fn run(
        &self,
        session: &mut Session,
        stage: &Stage,
        at_most: &GtidSet,
    ) -> anyhow::Result<()> {
        take_over(session, &stage.settings).await?;
        if stage.files.is_empty() {
            return Ok(());
        }
        let mut accepted = at_most.clone();
        accepted.union(&stage.wanted);
        let log = ArchiveLog::new(stage.files.clone(), accepted.clone());
        let feed = FeedTask::start(log.clone(), &self.secrets.feed).await?;
        session.start_replication(&feed.source, Stream::Any).await?;
        let executed = self.follow(session, &stage.wanted, &log, &feed).await?;
        session.stop_replication_and_reset().await?;
        let later = executed.difference(&accepted);
        ensure!(
            later.is_empty(),
            "the backup contains transactions that were committed after the restore target: {later}"
        );
        Ok(())
    }

    fn socket(&self) -> Endpoint {
        Endpoint::Unix(self.settings.socket.clone())
    }

    fn login(&self) -> ConnectOptions {
        ConnectOptions {
            user: CONTROL_USER.to_owned(),
            password: self.secrets.control.clone(),
            secure_transport: true,
            ..ConnectOptions::default()
        }
    }

    /// Starts mysqld with throwaway passwords and with the cluster's time zone and startup options.
    /// Scheduled events are disabled.
    async fn start(&self, cluster: &SharedSettings) -> anyhow::Result<Running> {
        let accounts = Accounts::from(&self.secrets);
        ensure!(self.host.claim()?, "another process is using the data directory of this restore");
        let version = self.host.options().installation.version;
        self.host
            .write_init_file(&accounts.script_for_new_cluster(version)?)?;
        let (zone, given) = terms(cluster);
        if let Some(zone) = &zone {
            must_be_known(zone)?;
            self.host.use_time_zone(zone);
        }
        let mut settings = self.settings.clone();
        settings.extra.extend(given.iter().cloned());
        settings.extra.extend([
            "event-scheduler=OFF".to_owned(),
            format!("relay-log-space-limit={RELAY_LOG_BYTES}"),
        ]);
        let process = self.host.start(&settings).await?;
        let (socket, login) = (self.socket(), self.login());
        let session = first_session(&self.host, &process, &TokioNet, &socket, &login).await;
        let mut session = session.context("failed to start mysqld on the copy of the backup")?;
        session.set_writable().await?;
        session.disable_events().await?;
        session.set_read_only(LOCK_WAIT_S).await?;
        session.load_tables_for_replay().await?;
        Ok(Running {
            process,
            session,
            began_with: (zone, given),
        })
    }

    async fn stop(&self, running: Running) -> anyhow::Result<()> {
        drop(running.session);
        self.host.signal(&running.process, Signal::Terminate)?;
        self.host.exited(&running.process).await;
        wait_until_free(&self.host).await?;
        Ok(())
    }

    /// Waits until mysqld has applied all of `wanted`, and returns its executed GTID set.
    async fn follow(
        &self,
        session: &mut Session,
        wanted: &GtidSet,
        log: &ArchiveLog,
        feed: &FeedTask,
    ) -> anyhow::Result<GtidSet> {
        let mut progress = Progress::new();
        let (mut all, mut last, mut since) = (None, u64::MAX, Instant::now());
        loop {
            let status = session.replication_status().await?;
            let left = wanted.difference(&status.executed).count();
            if left == 0 {
                return Ok(status.executed);
            }
            if !status.apply_error.is_empty() {
                feed.retry_failed_transaction(session, &status).await?;
            }
            if status.receiver_ended && !status.receive_error.is_empty() {
                bail!("mysqld stopped receiving archived transactions: {}", status.receive_error);
            }
            if let Some(why) = log.failure() {
                bail!("failed to read the archive: {why}");
            }
            if left < last {
                (last, since) = (left, Instant::now());
            }
            if since.elapsed() >= STUCK {
                self.must_have_room()?;
            }
            let all = *all.get_or_insert(left);
            progress.say(|| format!("applied {} of {all} transactions", all - left));
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Fails if the disk is full, because mysqld would silently wait for free space forever.
    fn must_have_room(&self) -> anyhow::Result<()> {
        let data = self.host.data_folder();
        let free = free_bytes(data).context("failed to determine the free disk space")?;
        ensure!(
            free >= FULL_BYTES,
            "the disk that holds {} is full: free up space or choose another --out",
            data.display()
        );
        Ok(())
    }
}

/// Returns the time zone and the options that can only be set by restarting mysqld.
fn terms(settings: &SharedSettings) -> (Option<String>, Vec<String>) {
    let given = given_at_start(settings);
    (settings.get(ZONE).cloned(), given.collect())
}

/// Sets the cluster's global variables that affect how transactions are applied.
async fn take_over(session: &mut Session, cluster: &SharedSettings) -> anyhow::Result<()> {
    let own = session.global_variables().await?;
    for (name, value) in on_a_replica(cluster) {
        let is_missing = is_shared(&name) && own.get(&name) != Some(&value);
        if !is_missing || !decides_results(&name) {
            continue;
        }
        match session.set_shared(&name, &value).await {
            Err(error) if error.session_is_usable() => eprintln!(
                "quorate: failed to set {name}={value}, which the original cluster used: {}. Check \
                 restored values that depend on this setting",
                chain(&error)
            ),
            set => set?,
        }
    }
    Ok(())
}

/// Keeps the time zone and the shared settings that differ from `own`, the values of a freshly
/// started mysqld. The rest is left to the new cluster's configuration.
fn unlike_own(mut settings: SharedSettings, own: &BTreeMap<String, String>) -> SharedSettings {
    settings.retain(|name, value| match name.as_str() {
        ZONE => true,
        // The scheduler is off only during the restore, so compare with its default.
        "event_scheduler" => value != "ON",
        _ => is_shared(name) && own.get(name) != Some(value),
    });
    settings
}

/// A feed that serves the archive on a loopback port until it is dropped.
struct FeedTask {
    source: ReplicationSource,
    workarounds: ApplierWorkarounds,
    task: JoinHandle<()>,
}

impl FeedTask {
    async fn start(log: ArchiveLog, password: &Secret) -> anyhow::Result<Self> {
        let anywhere = Endpoint::Tcp("127.0.0.1:0".to_owned());
        let listener = TokioNet.listen(&anywhere).await;
        let listener = listener.context("failed to listen on a loopback port for the archive feed")?;
        let source = ReplicationSource {
            host: "127.0.0.1".to_owned(),
            port: listener.local.port().unwrap_or_default(),
            user: FEED_USER.to_owned(),
            password: password.clone(),
        };
        let known = password.clone();
        let workarounds = ApplierWorkarounds::default();
        let options = FeedOptions {
            server_version: "8.0.30".to_owned(),
            server_uuid: Uuid([0x5a; 16]),
            server_id: FEED_ID,
            tls: None,
            accounts: Arc::new(move |user| (user == FEED_USER).then(|| known.clone())),
            unix_seconds: Arc::new(|| {
                u64::try_from(crate::say::time::now().timestamp()).unwrap_or_default()
            }),
            inert: Arc::new(GtidSet::new),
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
        session: &mut Session,
        status: &ReplicationStatus,
    ) -> anyhow::Result<()> {
        // The worker's message is available only after the coordinator has stopped.
        if status.applying {
            return Ok(());
        }
        let error = &status.apply_error;
        let workaround = self.workarounds.enable_next(status.apply_error_code, error);
        ensure!(
            workaround.is_some(),
            "failed to apply an archived transaction: {error}"
        );
        Ok(session.start_replication(&self.source, Stream::Any).await?)
    }
}

impl Drop for FeedTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}
