//! Runs mysqld through a service manager such as systemd, but only at the node's request.
//!
//! The node writes mysqld's command line to a start request file and runs the service manager's
//! start command. The service (`quorate mysqld`) consumes the request and executes that command
//! line. Without a request it fails, so the service manager cannot restart a server that has not
//! been repaired.
//!
//! # Invariants
//! - A request starts at most one server, because it is deleted under the lock of the data
//!   directory.
//! - A request is valid only while the node waits for the server. The node holds a lock on the
//!   file, which the kernel releases however the node exits.
//! - If the node withdraws a request and then finds the data directory free, no server will start,
//!   because the service locks the data directory before it consumes a request.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};
use tokio::process::Child;
use tokio::time::Instant;

use crate::child::child;
use crate::files::replace::{create_private, unless_gone, with_suffix};
use crate::host::{Host, HostError, MANAGER_MAX, ServiceManagerError, Signal};
use crate::run::exec_server;
use crate::run::local_host::{LocalHost, SERVER_LOCK, at};
use crate::run::process::ServerProcess;
use crate::settings::Settings;

const LOOK: Duration = Duration::from_millis(20);
/// The byte that terminates each argument in a start request. No command line argument can contain
/// it.
const END_OF_WORD: u8 = 0;

/// The commands with which a service manager such as systemd starts and stops mysqld. Each is an
/// executable followed by its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceManager {
    /// The command that makes the service manager run [`exec_ordered_server`] with this host's
    /// request file and data directory.
    pub start: Vec<String>,
    /// The command that is run instead of sending `SIGTERM`.
    pub stop: Option<Vec<String>>,
    /// The command that is run in addition to sending `SIGKILL`. It is used alone if the node has
    /// no permission to signal mysqld.
    pub kill: Option<Vec<String>>,
    /// The path of the start request file, in a directory of the node.
    pub order_file: PathBuf,
}

/// A pending request to start mysqld. Dropping it withdraws the request.
struct Order {
    path: PathBuf,
    /// The locked request file. The request is valid only while this lock is held.
    _file: File,
}

impl Order {
    fn place(path: &Path, argv: &[OsString]) -> io::Result<Self> {
        let mut bytes = Vec::new();
        for word in argv {
            bytes.extend_from_slice(word.as_bytes());
            bytes.push(END_OF_WORD);
        }
        let new = with_suffix(path, ".new");
        let mut file = create_private(&new)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        file.write_all(&bytes)?;
        std::fs::rename(&new, path)?;
        Ok(Self {
            path: path.to_owned(),
            _file: file,
        })
    }

    fn is_taken(&self) -> bool {
        !self.path.exists()
    }

    /// Opens the request file, and fails unless a node is still waiting for the server.
    fn open(path: &Path) -> io::Result<File> {
        let none = || {
            io::Error::other(
                "no node has requested a start of mysqld: a node with mysqld.start starts this \
                 service itself, after it has checked the data directory",
            )
        };
        let file = unless_gone(File::open(path))?.ok_or_else(none)?;
        match flock(&file, FlockOperation::NonBlockingLockShared) {
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(file),
            // The node that wrote the request has exited, so its check of the data directory is
            // stale.
            Ok(()) => Err(none()),
            Err(error) => Err(error.into()),
        }
    }

    /// Consumes the pending request and returns its command line. A request can be consumed only
    /// once.
    fn take(path: &Path) -> io::Result<Vec<OsString>> {
        let mut bytes = Vec::new();
        Self::open(path)?.read_to_end(&mut bytes)?;
        std::fs::remove_file(path)?;
        let words = bytes.split(|byte| *byte == END_OF_WORD);
        let mut words: Vec<OsString> = words.map(|word| OsString::from_vec(word.into())).collect();
        // Every argument ends with the terminator, so the last piece is empty.
        words.pop();
        Ok(words)
    }
}

impl Drop for Order {
    fn drop(&mut self) {
        if let Err(error) = unless_gone(std::fs::remove_file(&self.path)) {
            // The request is invalid anyway, because its lock is about to be released.
            tracing::warn!(path = %self.path.display(), %error, "failed to remove the mysqld start request file");
        }
    }
}

/// Replaces this process with the mysqld that the node requested in `order_file`. Returns only on
/// failure, and immediately if there is no pending request.
///
/// As with [`crate::run::exec_server`], mysqld inherits the lock of its data directory.
pub fn exec_ordered_server(order_file: &Path, data_folder: &Path) -> io::Error {
    let prepare = || {
        // Check for a request first. A service manager that keeps retrying must not take the lock
        // that a repair waits for.
        Order::open(order_file)?;
        exec_server::hold_lock(&data_folder.join(SERVER_LOCK))?;
        let words = Order::take(order_file)?;
        let (program, arguments) = words.split_first().ok_or_else(|| {
            io::Error::other(format!("the mysqld start request in {} is empty", order_file.display()))
        })?;
        let mut command = Command::new(program);
        command.args(arguments).current_dir(data_folder);
        Ok(command)
    };
    exec_server::exec(prepare())
}

impl LocalHost {
    /// Writes a start request, runs the service manager's start command, and waits until the mysqld
    /// process exists.
    pub(crate) async fn order(
        &self,
        manager: &ServiceManager,
        settings: &Settings,
    ) -> Result<ServerProcess, HostError> {
        self.commands_ended().await?;
        let path = &manager.order_file;
        let order =
            Order::place(path, &self.argv(settings)).map_err(at("write the mysqld start request to", path))?;
        let mut running = Running::run(&manager.start)?;
        let deadline = Instant::now() + MANAGER_MAX;
        loop {
            if let Some(process) = self.find()? {
                tracing::info!(pid = process.pid(), "the service manager started mysqld");
                return Ok(process);
            }
            // The process that consumed the request holds the data directory's lock until it exits.
            if order.is_taken() && self.data_folder_is_free()? {
                let command = running.command;
                return Err(ServiceManagerError::Ended { command }.into());
            }
            running.check()?;
            if Instant::now() >= deadline {
                let command = running.command;
                return Err(ServiceManagerError::Late { command }.into());
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Stops or kills mysqld with the service manager's command, or with a plain signal if no
    /// command is configured.
    pub(crate) fn signal_by(
        &self,
        manager: &ServiceManager,
        process: &ServerProcess,
        signal: Signal,
    ) -> Result<(), HostError> {
        let to_process = || process.signal(signal);
        let command = match signal {
            Signal::Terminate => &manager.stop,
            Signal::Kill => &manager.kill,
        };
        let Some(command) = command else {
            return to_process().map_err(at("signal the mysqld with the data directory", self.data_folder()));
        };
        let told = match Running::run(command) {
            Ok(running) => {
                self.remember(running);
                true
            }
            Err(error) => {
                tracing::warn!(%error, "failed to run the command that stops mysqld; sending a \
                     signal instead");
                false
            }
        };
        let signalled = match (signal, told) {
            (Signal::Terminate, true) => Ok(()),
            (Signal::Terminate, false) => to_process(),
            // A kill must succeed even if the command is broken, so always send the signal too.
            (Signal::Kill, told) => match to_process() {
                Err(error) if told && error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
                sent => sent,
            },
        };
        signalled.map_err(at("signal the mysqld with the data directory", self.data_folder()))
    }

    fn remember(&self, command: Running) {
        let mut commands = self.commands.lock().expect("mutex poisoned");
        commands.push(command);
    }

    /// Waits for earlier stop and kill commands to finish, so that they cannot hit the next mysqld.
    async fn commands_ended(&self) -> Result<(), HostError> {
        let deadline = Instant::now() + MANAGER_MAX;
        loop {
            {
                let mut commands = self.commands.lock().expect("mutex poisoned");
                commands.retain_mut(Running::is_under_way);
                match commands.first() {
                    None => return Ok(()),
                    Some(command) if Instant::now() >= deadline => {
                        let command = command.command.clone();
                        return Err(ServiceManagerError::Endless { command }.into());
                    }
                    Some(_) => {}
                }
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}

/// A running service manager command. If this value is dropped, the command keeps running and is
/// still reaped.
#[derive(Debug)]
pub(crate) struct Running {
    command: String,
    child: Option<Child>,
}

impl Running {
    fn run(words: &[String]) -> Result<Self, ServiceManagerError> {
        let command = words.join(" ");
        let program = words.first().map_or("", String::as_str);
        let started = tokio::process::Command::from(child(program))
            .args(words.iter().skip(1))
            .stdin(Stdio::null())
            .spawn();
        match started {
            Ok(child) => Ok(Self {
                command,
                child: Some(child),
            }),
            Err(source) => Err(ServiceManagerError::Run { command, source }),
        }
    }

    fn check(&mut self) -> Result<(), ServiceManagerError> {
        let Some(child) = &mut self.child else {
            return Ok(());
        };
        let command = self.command.clone();
        match child.try_wait() {
            Ok(None) => {}
            Ok(Some(status)) if status.success() => self.child = None,
            Ok(Some(status)) => return Err(ServiceManagerError::Failed { command, status }),
            Err(source) => return Err(ServiceManagerError::Run { command, source }),
        }
        Ok(())
    }

    /// Returns whether the command is still running. A failure is only logged, because mysqld may
    /// have exited before the command ran.
    fn is_under_way(&mut self) -> bool {
        if let Err(error) = self.check() {
            tracing::warn!(%error, "the command that stops mysqld failed");
            self.child = None;
        }
        self.child.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::local_host::LocalHostOptions;

    fn words() -> Vec<OsString> {
        // An argument may be empty, and a path does not have to be UTF-8.
        vec![
            "mysqld".into(),
            OsString::new(),
            OsString::from_vec(vec![b'-', 0xff, b'\n']),
        ]
    }

    #[test]
    fn an_order_starts_one_server() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("order");
        assert!(Order::take(&path).is_err(), "no request exists yet");
        let order = Order::place(&path, &words()).unwrap();
        assert!(!order.is_taken());
        assert_eq!(Order::take(&path).unwrap(), words());
        assert!(order.is_taken());
        assert!(Order::take(&path).is_err(), "the request was already consumed");
    }

    #[test]
    fn an_order_that_was_taken_back_starts_nothing_and_a_new_one_does() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("order");
        drop(Order::place(&path, &words()).unwrap());
        assert!(Order::take(&path).is_err());
        let again = Order::place(&path, &words()).unwrap();
        assert_eq!(Order::take(&path).unwrap(), words());
        drop(again);
    }

    /// After a power loss or a kill of the node, the request file still exists but is not locked.
    #[test]
    fn an_order_whose_writer_is_gone_starts_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("order");
        let order = Order::place(&path, &words()).unwrap();
        let left = folder.path().join("left");
        std::fs::copy(&path, &left).unwrap();
        drop(order);
        std::fs::rename(&left, &path).unwrap();
        let refused = Order::take(&path).unwrap_err().to_string();
        assert!(refused.contains("no node has requested"), "{refused}");
        let order = Order::place(&path, &words()).unwrap();
        assert_eq!(Order::take(&path).unwrap(), words());
        drop(order);
    }

    #[tokio::test]
    async fn a_server_ends_also_if_its_manager_s_command_cannot_be_run() {
        let folder = tempfile::tempdir().unwrap();
        let missing = vec!["/nowhere/systemctl".to_owned()];
        let manager = ServiceManager {
            start: missing.clone(),
            stop: Some(missing.clone()),
            kill: Some(missing),
            order_file: folder.path().join("order"),
        };
        let mut options = LocalHostOptions::unused(folder.path());
        options.manager = Some(manager);
        let host = LocalHost::new(options);
        for signal in [Signal::Terminate, Signal::Kill] {
            let child = Command::new("sleep").arg("60").spawn().unwrap();
            let process = ServerProcess::of_child(child).unwrap();
            host.signal(&process, signal).unwrap();
            host.exited(&process).await;
        }
    }

    /// A slow stop command delays the next start, so that it cannot stop the new server.
    #[tokio::test]
    async fn a_command_that_ends_a_server_is_over_before_the_next_start() {
        let folder = tempfile::tempdir().unwrap();
        let done = folder.path().join("done");
        let slow = format!("sleep 0.2; touch {}", done.display());
        let host = LocalHost::new(LocalHostOptions::unused(folder.path()));
        host.remember(Running::run(&["sh".into(), "-c".into(), slow]).unwrap());
        host.commands_ended().await.unwrap();
        assert!(done.exists());
    }

    #[tokio::test]
    async fn a_command_that_is_missing_or_fails_is_named() {
        let missing = Running::run(&["/nowhere/systemctl".into(), "start".into()]);
        let text = missing.err().unwrap().to_string();
        assert!(text.contains("/nowhere/systemctl start"), "{text}");
        let mut failing = Running::run(&["false".into()]).unwrap();
        let failed = loop {
            if let Err(error) = failing.check() {
                break error.to_string();
            }
            tokio::time::sleep(LOOK).await;
        };
        assert!(failed.contains("`false` failed"), "{failed}");
    }
}
