//! The temporary mysqld into which `quorate follow copy` loads the data for a new cluster's first
//! node. Only this process can connect to it.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_client::files::access;
use quorate_client::local_host;
use quorate_config::Config;
use quorate_mysql_wire::ConnectOptions;
use quorate_mysqld::{
    AdminSession, DatadirStateFile, EventRecord, FileLock, Host, INITIAL_SOURCE_FILE,
    LocalMysqldManager, LocalMysqldOptions, TemporaryServer, default_cache, ensure_stopped,
    find_or_fetch, prepare_seed_with, replace_file, sync_dir, temporary_socket,
};
use quorate_net::{Endpoint, TokioNet};
use quorate_types::{ClusterWriteMode, Secret, SourceLogin};
use quorate_wire::{encode_message, writer_to_wire};

use crate::initial_copy::PARTIAL_COPY_SCHEMA;

/// Extra mysqld options for the load. The redo log and the doublewrite buffer stay enabled, so that
/// the copy can be resumed after a crash.
const BULK_LOAD_OPTIONS: [&str; 4] = [
    "event-scheduler=OFF",
    "max-allowed-packet=1G",
    "super-read-only=OFF",
    "read-only=OFF",
];

/// The file that marks the working directory as holding a complete, crash-safe data directory.
/// Earlier Quorate versions loaded the data without a redo log.
const RESUMABLE_FILE: &str = "resumable";

/// A temporary mysqld whose data directory becomes the node's once the initial copy is complete.
pub(super) struct TempServer {
    host: LocalMysqldManager,
    work_dir: PathBuf,
    final_datadir: PathBuf,
    pub(super) socket: Endpoint,
    /// The named time zone in the node's options, which the temporary server does not use.
    pub(super) named_time_zone: Option<String>,
    settings: quorate_mysqld::MysqldSettings,
    _lock: FileLock,
}

/// The started server, and a session of `root`.
type RunningServer = (TemporaryServer<LocalMysqldManager>, AdminSession);

/// Returns the options for logging in as `root` of a newly initialized server.
pub(super) fn root_login() -> ConnectOptions {
    ConnectOptions {
        user: "root".to_owned(),
        secure_transport: true,
        ..ConnectOptions::default()
    }
}

impl TempServer {
    /// Prepares a temporary server with the same mysqld binary and options as the node's server.
    pub(super) async fn new(config: &Config) -> anyhow::Result<Self> {
        ensure!(
            !config.witness,
            "a witness has no MySQL server; pass the config file of another node"
        );
        let final_datadir = config.mysql_dir();
        ensure_dirs_empty(config)?;
        access::create_private_dir(&config.dir)?;
        access::restrict_dir(&config.dir)?;
        let lock = FileLock::try_acquire(&config.dir.join("first-copy.lock"))?;
        let lock =
            lock.context("another initial copy is already running in the node's directory")?;
        let find_options = local_host::find_options(config);
        let installation = find_or_fetch(&find_options, &|message| eprintln!("{message}")).await?;
        let work_dir = local_host::initial_copy_dir(config);
        let mut settings = local_host::settings(config)?;
        let seed = prepare_seed_with(
            &installation,
            &default_cache(),
            &settings.options_fixed_at_init(),
        )
        .await?;
        settings.socket = config.dir.join("mysqld.sock");
        let named_time_zone = settings.named_time_zone().map(str::to_owned);
        settings.defer_named_time_zone();
        settings.extra.extend(BULK_LOAD_OPTIONS.map(str::to_owned));
        let host = LocalMysqldManager::new(LocalMysqldOptions {
            installation: local_host::with_keyring(config, installation).await?,
            seed,
            launcher: std::env::current_exe().context("failed to locate the quorate binary")?,
            datadir: work_dir.join("mysql"),
            discarded_dir: work_dir.join("cut"),
            log_file: config.dir.join("first-copy.log"),
            pid_file: work_dir.join("mysqld.pid"),
            service_manager: None,
        });
        if let Some(zone) = &config.mysqld.initial_time_zone {
            host.set_time_zone(zone);
        }
        Ok(Self {
            host,
            work_dir,
            final_datadir,
            socket: temporary_socket(&settings),
            named_time_zone,
            settings,
            _lock: lock,
        })
    }

    /// Starts the server on the data of an interrupted copy if there is one, and otherwise on a new
    /// data directory.
    pub(super) async fn start(&self) -> anyhow::Result<RunningServer> {
        let resumed = self.resume().await.with_context(|| {
            let dir = self.work_dir.display();
            format!("failed to resume the interrupted copy (to start over, remove {dir})")
        })?;
        if let Some(running) = resumed {
            return Ok(running);
        }
        self.remove().await?;
        access::create_private_dir(&self.work_dir)?;
        self.host.create_datadir().await?;
        let running = self.launch().await;
        let running = running.context("failed to start the temporary server for the copy")?;
        replace_file(&self.work_dir, RESUMABLE_FILE, "resumable.new", b"")?;
        Ok(running)
    }

    /// Restarts the server of an interrupted copy. Returns `None` if there is nothing to resume.
    async fn resume(&self) -> anyhow::Result<Option<RunningServer>> {
        if !self.work_dir.join(RESUMABLE_FILE).exists() || !self.host.datadir_exists() {
            return Ok(None);
        }
        ensure_stopped(&self.host).await?;
        if !self.has_partial_copy() {
            return Ok(None);
        }
        self.launch().await.map(Some)
    }

    async fn launch(&self) -> anyhow::Result<RunningServer> {
        let server = TemporaryServer::start(&self.host, &self.settings).await?;
        let session = server.log_in(&TokioNet, "root", &Secret::default()).await?;
        Ok((server, session))
    }

    /// Returns whether the data directory holds an incomplete copy. The copy drops this schema
    /// before it changes the account of `root`.
    fn has_partial_copy(&self) -> bool {
        self.host.datadir().join(PARTIAL_COPY_SCHEMA).exists()
    }

    /// Stops the server, and removes the working directory unless it holds a copy that can be
    /// resumed. Returns whether it was kept.
    pub(super) async fn clean_up(&self) -> anyhow::Result<bool> {
        let is_resumable = self.has_partial_copy();
        match is_resumable {
            true => ensure_stopped(&self.host).await?,
            false => self.remove().await?,
        }
        Ok(is_resumable)
    }

    /// Shuts the server down cleanly, records `source` and `events` in the data directory, and
    /// moves that directory into place for the node.
    pub(super) async fn finish(
        &self,
        (server, session): RunningServer,
        source: &SourceLogin,
        events: &EventRecord,
    ) -> anyhow::Result<()> {
        drop(session);
        server.shut_down().await?;
        let events = serde_json::to_string(events)?;
        self.host
            .write_state_file(DatadirStateFile::ScheduledEvents, Some(&events))?;
        let following = writer_to_wire(&ClusterWriteMode::Source(Box::new(source.clone())));
        let following =
            encode_message(&following.expect("only `Writer::Clients` has no wire message"));
        let temp_datadir = self.host.datadir();
        replace_file(temp_datadir, INITIAL_SOURCE_FILE, "source.new", &following)?;
        let moved = std::fs::rename(temp_datadir, &self.final_datadir);
        moved.with_context(|| {
            format!(
                "failed to move the copied data to {}",
                self.final_datadir.display()
            )
        })?;
        Ok(sync_dir(
            self.final_datadir.parent().unwrap_or(&self.final_datadir),
        )?)
    }

    /// Stops the temporary server, even one that an earlier process started, and removes the
    /// working directory.
    async fn remove(&self) -> anyhow::Result<()> {
        if self.host.datadir_exists() {
            ensure_stopped(&self.host).await?;
        }
        if self.work_dir.exists() {
            std::fs::remove_dir_all(&self.work_dir)?;
        }
        Ok(())
    }
}

fn ensure_dirs_empty(config: &Config) -> anyhow::Result<()> {
    let is_used = |dir: &Path| dir.read_dir().is_ok_and(|mut files| files.next().is_some());
    for dir in [config.mysql_dir(), config.raft_dir()] {
        ensure!(
            !is_used(&dir),
            "{} is not empty, but an initial copy always starts a new cluster. If a copy has \
             just finished, bootstrap the cluster. To copy again, stop all nodes and move the \
             contents of their directories ({}) elsewhere",
            dir.display(),
            config.dir.display()
        );
    }
    Ok(())
}
