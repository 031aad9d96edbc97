//! The temporary mysqld into which `quorate follow copy` loads the data for a new cluster's first
//! node. Only this process can connect to it.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_mysql_wire::ConnectOptions;
use quorate_mysqld::{
    FileLock, Host, LocalHost, LocalHostOptions, ServerProcess, Session, Signal, default_cache,
    ensure_stopped, find_or_fetch, first_session, prepare_seed_with, replace_file, sync_folder,
    unreachable_settings, wait_until_free,
};
use quorate_net::{Endpoint, TokioNet};
use quorate_node::FIRST_SOURCE;
use quorate_node::config::Config;
use quorate_types::{SourceLogin, Writer};
use quorate_wire::{encode_message, writer_to_wire};

use crate::files::access;
use crate::machine::parts;

/// Extra mysqld options for the load. An interrupted copy is discarded, so the data does not have
/// to survive a crash.
const OPTIONS: [&str; 5] = [
    "event-scheduler=OFF",
    "max-allowed-packet=1G",
    "innodb-doublewrite=OFF",
    "super-read-only=OFF",
    "read-only=OFF",
];

/// A temporary mysqld whose data directory becomes the node's once the initial copy is complete.
pub(super) struct Scratch {
    host: LocalHost,
    work: PathBuf,
    data: PathBuf,
    pub(super) socket: Endpoint,
    settings: quorate_mysqld::Settings,
    _alone: FileLock,
}

/// Returns the options for logging in as `root` of a newly initialized server.
pub(super) fn login() -> ConnectOptions {
    ConnectOptions {
        user: "root".to_owned(),
        secure_transport: true,
        ..ConnectOptions::default()
    }
}

impl Scratch {
    /// Prepares a temporary server with the same mysqld binary and options as the node's server.
    pub(super) async fn new(config: &Config) -> anyhow::Result<Self> {
        ensure!(
            !config.witness,
            "a witness has no MySQL server; pass the config file of another node"
        );
        let data = config.mysql_dir();
        must_be_empty(config)?;
        access::make_folder(&config.dir)?;
        access::close(&config.dir)?;
        let alone = FileLock::try_acquire(&config.dir.join("first-copy.lock"))?;
        let alone = alone.context("another initial copy is already running in the node's directory")?;
        let find = parts::find_options(config);
        let installation = find_or_fetch(&find, &|what| eprintln!("{what}")).await?;
        let work = parts::first_copy_dir(config);
        let mut settings = parts::settings(config)?;
        let seed =
            prepare_seed_with(&installation, &default_cache(), &settings.fixed_in_data()).await?;
        settings.socket = config.dir.join("mysqld.sock");
        let mut settings = unreachable_settings(&settings);
        settings.extra.extend(OPTIONS.map(str::to_owned));
        let host = LocalHost::new(LocalHostOptions {
            installation,
            seed,
            launcher: std::env::current_exe().context("failed to locate the quorate binary")?,
            data_folder: work.join("mysql"),
            cut_folder: work.join("cut"),
            log_file: config.dir.join("first-copy.log"),
            pid_file: work.join("mysqld.pid"),
            manager: None,
        });
        Ok(Self {
            host,
            work,
            data,
            socket: Endpoint::Unix(settings.socket.clone()),
            settings,
            _alone: alone,
        })
    }

    /// Starts the server on a new data directory, after removing anything that an earlier copy left
    /// behind.
    pub(super) async fn start(&self) -> anyhow::Result<(ServerProcess, Session)> {
        self.remove().await?;
        access::make_folder(&self.work)?;
        self.host.plant().await?;
        let process = self.host.start(&self.settings).await?;
        let session = first_session(&self.host, &process, &TokioNet, &self.socket, &login()).await;
        let mut session = session.context("failed to start the temporary server for the copy")?;
        let off = "ALTER INSTANCE DISABLE INNODB REDO_LOG";
        session.run("disable the redo log", off).await?;
        Ok((process, session))
    }

    /// Shuts the server down cleanly, records `source` in the data directory, and moves that
    /// directory into place for the node.
    pub(super) async fn finish(
        &self,
        (process, mut session): (ServerProcess, Session),
        source: &SourceLogin,
    ) -> anyhow::Result<()> {
        let on = "ALTER INSTANCE ENABLE INNODB REDO_LOG";
        session.run("enable the redo log", on).await?;
        drop(session);
        self.host.signal(&process, Signal::Terminate)?;
        self.host.exited(&process).await;
        wait_until_free(&self.host).await?;
        let following = writer_to_wire(&Writer::Source(Box::new(source.clone())));
        let following = encode_message(&following.expect("only `Writer::Clients` has no wire message"));
        let made = self.host.data_folder();
        replace_file(made, FIRST_SOURCE, "source.new", &following)?;
        let moved = std::fs::rename(made, &self.data);
        moved.with_context(|| format!("failed to move the copied data to {}", self.data.display()))?;
        Ok(sync_folder(self.data.parent().unwrap_or(&self.data))?)
    }

    /// Stops the temporary server, even one that an earlier process started, and removes the
    /// working directory.
    pub(super) async fn remove(&self) -> anyhow::Result<()> {
        if self.host.data_folder_exists() {
            ensure_stopped(&self.host).await?;
        }
        if self.work.exists() {
            std::fs::remove_dir_all(&self.work)?;
        }
        Ok(())
    }
}

fn must_be_empty(config: &Config) -> anyhow::Result<()> {
    let is_used = |folder: &Path| {
        folder
            .read_dir()
            .is_ok_and(|mut files| files.next().is_some())
    };
    for folder in [config.mysql_dir(), config.raft_dir()] {
        ensure!(
            !is_used(&folder),
            "{} is not empty, but an initial copy always starts a new cluster. Stop all nodes and \
             move the contents of their directories ({}) elsewhere",
            folder.display(),
            config.dir.display()
        );
    }
    Ok(())
}
