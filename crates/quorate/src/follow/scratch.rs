//! The server that makes the data folder of a first node. Nobody but this process reaches it.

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

/// A copy that is interrupted is thrown away, so nothing has to survive a crash.
const OPTIONS: [&str; 5] = [
    "event-scheduler=OFF",
    "max-allowed-packet=1G",
    "innodb-doublewrite=OFF",
    "super-read-only=OFF",
    "read-only=OFF",
];

pub(super) struct Scratch {
    host: LocalHost,
    work: PathBuf,
    data: PathBuf,
    pub(super) socket: Endpoint,
    settings: quorate_mysqld::Settings,
    _alone: FileLock,
}

/// As `root` of a new server.
pub(super) fn login() -> ConnectOptions {
    ConnectOptions {
        user: "root".to_owned(),
        secure_transport: true,
        ..ConnectOptions::default()
    }
}

impl Scratch {
    /// With the program and the options of the node's own server.
    pub(super) async fn new(config: &Config) -> anyhow::Result<Self> {
        ensure!(
            !config.witness,
            "a witness has no server: name the configuration of another node"
        );
        let data = config.mysql_dir();
        must_be_empty(config)?;
        access::make_folder(&config.dir)?;
        access::close(&config.dir)?;
        let alone = FileLock::try_acquire(&config.dir.join("first-copy.lock"))?;
        let alone = alone.context("another first copy runs in the node's folder")?;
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
            launcher: std::env::current_exe().context("find this program's own file")?,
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

    /// On new data, in the place of what an earlier copy left.
    pub(super) async fn start(&self) -> anyhow::Result<(ServerProcess, Session)> {
        self.remove().await?;
        access::make_folder(&self.work)?;
        self.host.plant().await?;
        let process = self.host.start(&self.settings).await?;
        let session = first_session(&self.host, &process, &TokioNet, &self.socket, &login()).await;
        let mut session = session.context("start a server for the copy")?;
        let off = "ALTER INSTANCE DISABLE INNODB REDO_LOG";
        session.run("load without a redo log", off).await?;
        Ok((process, session))
    }

    /// Closes the data cleanly, and makes them the node's.
    pub(super) async fn finish(
        &self,
        (process, mut session): (ServerProcess, Session),
        source: &SourceLogin,
    ) -> anyhow::Result<()> {
        let on = "ALTER INSTANCE ENABLE INNODB REDO_LOG";
        session.run("switch the redo log on", on).await?;
        drop(session);
        self.host.signal(&process, Signal::Terminate)?;
        self.host.exited(&process).await;
        wait_until_free(&self.host).await?;
        let following = writer_to_wire(&Writer::Source(Box::new(source.clone())));
        let following = encode_message(&following.expect("only clients have no message"));
        let made = self.host.data_folder();
        replace_file(made, FIRST_SOURCE, "source.new", &following)?;
        let moved = std::fs::rename(made, &self.data);
        moved.with_context(|| format!("move the copy to {}", self.data.display()))?;
        Ok(sync_folder(self.data.parent().unwrap_or(&self.data))?)
    }

    /// Ends the server, also one of an earlier process, and removes what is not the node's.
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
            "{} is not empty, and a first copy begins a new cluster. Stop all nodes, and move the content of \
             their folders ({}) away",
            folder.display(),
            config.dir.display()
        );
    }
    Ok(())
}
