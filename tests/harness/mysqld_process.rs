//! Runs a mysqld without a node.

use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_mysqld::{MysqlInstallation, default_cache, prepare_seed};

use crate::polling::eventually;
use crate::sql::SqlClient;

/// The command line of a mysqld, and its latest process. Dropping this value kills the server. Every method panics if it fails.
#[derive(Debug)]
pub struct MysqldProcess {
    command: Command,
    child: Option<Child>,
    pub socket: PathBuf,
}

impl MysqldProcess {
    /// Creates the data directory, and prepares the command line. The error log is next to the socket.
    /// `wrapper` is a program that executes its arguments.
    pub async fn prepare(
        installation: &MysqlInstallation,
        datadir: &Path,
        socket: &Path,
        wrapper: Option<&str>,
    ) -> Self {
        let seed = prepare_seed(installation, &default_cache()).await;
        let seed = seed.expect("failed to prepare the data directory template");
        seed.copy_to(datadir)
            .expect("failed to create the data directory");
        Self::on_datadir(installation, datadir, socket, wrapper)
    }

    /// Like [`Self::prepare`], for a data directory that exists.
    #[must_use]
    pub fn on_datadir(
        installation: &MysqlInstallation,
        datadir: &Path,
        socket: &Path,
        wrapper: Option<&str>,
    ) -> Self {
        let mut words = wrapper
            .map(OsString::from)
            .into_iter()
            .chain(installation.mysqld.clone());
        let mut command = Command::new(words.next().expect("the mysqld command line is empty"));
        let log =
            File::create(socket.with_extension("log")).expect("failed to create the error log");
        command
            .args(words)
            .arg("--no-defaults")
            .args(&installation.options)
            .arg("--user=root")
            .arg(format!("--datadir={}", datadir.display()))
            .arg(format!("--socket={}", socket.display()))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        Self {
            command,
            child: None,
            socket: socket.to_owned(),
        }
    }

    /// Gives access to the command, for further options. If one is repeated, the last value wins.
    pub fn command(&mut self) -> &mut Command {
        &mut self.command
    }

    /// Starts the stopped server, and waits until it accepts connections.
    pub async fn start(&mut self) {
        let child = self.command.spawn().expect("failed to start mysqld");
        let (child, mut is_connected) = (self.child.insert(child), false);
        let is_ready = eventually(Duration::from_secs(60), async || {
            is_connected = SqlClient::connect_root(&self.socket).await.is_ok();
            is_connected || !matches!(child.try_wait(), Ok(None))
        });
        assert!(
            is_ready.await && is_connected,
            "mysqld does not accept connections: {}",
            self.error_log()
        );
    }

    pub fn child(&mut self) -> &mut Child {
        self.child.as_mut().expect("mysqld was never started")
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("mysqld was never started").id()
    }

    #[must_use]
    pub fn error_log(&self) -> String {
        std::fs::read_to_string(self.socket.with_extension("log")).unwrap_or_default()
    }
}

impl Drop for MysqldProcess {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = (child.kill(), child.wait());
        }
    }
}
