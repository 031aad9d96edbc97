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
use std::fs::{File, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use tokio::process::Child;
use tokio::time::Instant;

use crate::child::child_command;
use crate::files::replace::{create_private, ignore_not_found, with_suffix};
use crate::host::{
    DatadirOrProcessError, Host, SERVICE_MANAGER_TIMEOUT, ServiceManagerError, Signal,
};
use crate::run::exec_server;
use crate::run::local_host::{LocalMysqldManager, SERVER_LOCK, io_error};
use crate::run::server_process::ServerProcess;
use crate::settings::MysqldSettings;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The byte that terminates each argument in a start request. No command line argument can contain
/// it.
const ARG_TERMINATOR: u8 = 0;

/// The commands with which a service manager such as systemd starts and stops mysqld. Each is an
/// executable followed by its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceManager {
    /// The command that makes the service manager run [`exec_requested_server`] with this host's
    /// request file and data directory.
    pub start: Vec<String>,
    /// The command that is run instead of sending `SIGTERM`.
    pub stop: Option<Vec<String>>,
    /// The command that is run in addition to sending `SIGKILL`. It is used alone if the node has
    /// no permission to signal mysqld.
    pub kill: Option<Vec<String>>,
    /// The path of the start request file, in a directory of the node.
    pub request_file: PathBuf,
}

/// A pending request to start mysqld. Dropping it withdraws the request.
struct MysqldStartRequestFile {
    path: PathBuf,
    /// The locked request file. The request is valid only while this lock is held.
    _file: File,
}

impl MysqldStartRequestFile {
    fn create(path: &Path, argv: &[OsString]) -> io::Result<Self> {
        let mut bytes = Vec::new();
        for arg in argv {
            bytes.extend_from_slice(arg.as_bytes());
            bytes.push(ARG_TERMINATOR);
        }
        let temp_path = with_suffix(path, ".new");
        let mut file = create_private(&temp_path)?;
        file.try_lock()?;
        file.write_all(&bytes)?;
        std::fs::rename(&temp_path, path)?;
        Ok(Self {
            path: path.to_owned(),
            _file: file,
        })
    }

    fn is_consumed(&self) -> bool {
        !self.path.exists()
    }

    /// Opens the request file, and fails unless a node is still waiting for the server.
    fn open(path: &Path) -> io::Result<File> {
        let no_request = || {
            io::Error::other(
                "no node has requested a start of mysqld: a node with mysqld.start starts this \
                 service itself, after it has checked the data directory",
            )
        };
        let file = ignore_not_found(File::open(path))?.ok_or_else(no_request)?;
        match file.try_lock_shared() {
            Err(TryLockError::WouldBlock) => Ok(file),
            // The node that wrote the request has exited, so its check of the data directory is
            // stale.
            Ok(()) => Err(no_request()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Consumes the pending request and returns its command line. A request can be consumed only
    /// once.
    fn consume(path: &Path) -> io::Result<Vec<OsString>> {
        let mut bytes = Vec::new();
        Self::open(path)?.read_to_end(&mut bytes)?;
        std::fs::remove_file(path)?;
        let args = bytes.split(|byte| *byte == ARG_TERMINATOR);
        let mut args: Vec<OsString> = args.map(|arg| OsString::from_vec(arg.into())).collect();
        // Every argument ends with the terminator, so the last piece is empty.
        args.pop();
        Ok(args)
    }
}

impl Drop for MysqldStartRequestFile {
    fn drop(&mut self) {
        if let Err(error) = ignore_not_found(std::fs::remove_file(&self.path)) {
            // The request is invalid anyway, because its lock is about to be released.
            tracing::warn!(
                path = %self.path.display(),
                %error,
                "failed to remove the mysqld start request file"
            );
        }
    }
}

/// Replaces this process with the mysqld that the node requested in `request_file`. Returns only on
/// failure, and immediately if there is no pending request.
///
/// As with [`crate::spawn::exec_server`], mysqld inherits the lock of its data directory.
pub fn exec_requested_server(request_file: &Path, datadir: &Path) -> io::Error {
    let prepare = || {
        // Check for a request first. A service manager that keeps retrying must not take the lock
        // that a repair waits for.
        MysqldStartRequestFile::open(request_file)?;
        exec_server::hold_lock(&datadir.join(SERVER_LOCK))?;
        let args = MysqldStartRequestFile::consume(request_file)?;
        let (program, arguments) = args.split_first().ok_or_else(|| {
            io::Error::other(format!(
                "the mysqld start request in {} is empty",
                request_file.display()
            ))
        })?;
        let mut command = Command::new(program);
        command.args(arguments).current_dir(datadir);
        Ok(command)
    };
    exec_server::exec(prepare())
}

impl LocalMysqldManager {
    /// Writes a start request, runs the service manager's start command, and waits until the mysqld
    /// process exists.
    pub(crate) async fn start_via_manager(
        &self,
        manager: &ServiceManager,
        settings: &MysqldSettings,
    ) -> Result<ServerProcess, DatadirOrProcessError> {
        self.wait_for_stop_commands().await?;
        let path = &manager.request_file;
        let request = MysqldStartRequestFile::create(path, &self.argv(settings))
            .map_err(io_error("write the mysqld start request to", path))?;
        let mut running = ServiceCommand::spawn(&manager.start)?;
        let deadline = Instant::now() + SERVICE_MANAGER_TIMEOUT;
        loop {
            if let Some(process) = self.find_process()? {
                tracing::info!(pid = process.pid(), "the service manager started mysqld");
                return Ok(process);
            }
            // The process that consumed the request holds the data directory's lock until it exits.
            if request.is_consumed() && self.is_datadir_free()? {
                let command = running.command;
                return Err(ServiceManagerError::ServerExited { command }.into());
            }
            running.check()?;
            if Instant::now() >= deadline {
                let command = running.command;
                return Err(ServiceManagerError::StartTimeout { command }.into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops or kills mysqld with the service manager's command, or with a plain signal if no
    /// command is configured.
    pub(crate) fn signal_via_manager(
        &self,
        manager: &ServiceManager,
        process: &ServerProcess,
        signal: Signal,
    ) -> io::Result<()> {
        let send_signal = || process.signal(signal);
        let command = match signal {
            Signal::Terminate => &manager.stop,
            Signal::Kill => &manager.kill,
        };
        let Some(command) = command else {
            return send_signal();
        };
        let command_started = match ServiceCommand::spawn(command) {
            Ok(running) => {
                self.track_stop_command(running);
                true
            }
            Err(error) => {
                tracing::warn!(%error, "failed to run the command that stops mysqld; sending a \
                     signal instead");
                false
            }
        };
        match (signal, command_started) {
            (Signal::Terminate, true) => Ok(()),
            (Signal::Terminate, false) => send_signal(),
            // A kill must succeed even if the command is broken, so always send the signal too.
            (Signal::Kill, command_started) => match send_signal() {
                Err(error)
                    if command_started && error.kind() == io::ErrorKind::PermissionDenied =>
                {
                    Ok(())
                }
                sent => sent,
            },
        }
    }

    fn track_stop_command(&self, command: ServiceCommand) {
        let mut commands = self.stop_commands.lock();
        commands.push(command);
    }

    /// Waits for earlier stop and kill commands to finish, so that they cannot hit the next mysqld.
    async fn wait_for_stop_commands(&self) -> Result<(), DatadirOrProcessError> {
        let deadline = Instant::now() + SERVICE_MANAGER_TIMEOUT;
        loop {
            {
                let mut commands = self.stop_commands.lock();
                commands.retain_mut(ServiceCommand::is_running);
                match commands.first() {
                    None => return Ok(()),
                    Some(command) if Instant::now() >= deadline => {
                        let command = command.command.clone();
                        return Err(ServiceManagerError::StillRunning { command }.into());
                    }
                    Some(_) => {}
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// A running service manager command. If this value is dropped, the command keeps running and is
/// still reaped.
#[derive(Debug)]
pub(crate) struct ServiceCommand {
    command: String,
    child: Option<Child>,
}

impl ServiceCommand {
    fn spawn(args: &[String]) -> Result<Self, ServiceManagerError> {
        let command = args.join(" ");
        let program = args.first().map_or("", String::as_str);
        let started = tokio::process::Command::from(child_command(program))
            .args(args.iter().skip(1))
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
    fn is_running(&mut self) -> bool {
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
    use crate::run::local_host::LocalMysqldOptions;

    fn sample_args() -> Vec<OsString> {
        // An argument may be empty, and a path does not have to be UTF-8.
        vec![
            "mysqld".into(),
            OsString::new(),
            OsString::from_vec(vec![b'-', 0xff, b'\n']),
        ]
    }

    #[test]
    fn request_is_consumed_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("order");
        assert!(
            MysqldStartRequestFile::consume(&path).is_err(),
            "no request exists yet"
        );
        let request = MysqldStartRequestFile::create(&path, &sample_args()).unwrap();
        assert!(!request.is_consumed());
        assert_eq!(
            MysqldStartRequestFile::consume(&path).unwrap(),
            sample_args()
        );
        assert!(request.is_consumed());
        assert!(
            MysqldStartRequestFile::consume(&path).is_err(),
            "the request was already consumed"
        );
    }

    #[test]
    fn withdrawn_request_is_invalid_and_new_one_works() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("order");
        drop(MysqldStartRequestFile::create(&path, &sample_args()).unwrap());
        assert!(MysqldStartRequestFile::consume(&path).is_err());
        let again = MysqldStartRequestFile::create(&path, &sample_args()).unwrap();
        assert_eq!(
            MysqldStartRequestFile::consume(&path).unwrap(),
            sample_args()
        );
        drop(again);
    }

    /// After a power loss or a kill of the node, the request file still exists but is not locked.
    #[test]
    fn request_of_exited_node_is_invalid() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("order");
        let request = MysqldStartRequestFile::create(&path, &sample_args()).unwrap();
        let stale = dir.path().join("left");
        std::fs::copy(&path, &stale).unwrap();
        drop(request);
        std::fs::rename(&stale, &path).unwrap();
        let error = MysqldStartRequestFile::consume(&path)
            .unwrap_err()
            .to_string();
        assert!(error.contains("no node has requested"), "{error}");
        let request = MysqldStartRequestFile::create(&path, &sample_args()).unwrap();
        assert_eq!(
            MysqldStartRequestFile::consume(&path).unwrap(),
            sample_args()
        );
        drop(request);
    }

    #[tokio::test]
    async fn signals_server_if_stop_command_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let missing = vec!["/nowhere/systemctl".to_owned()];
        let manager = ServiceManager {
            start: missing.clone(),
            stop: Some(missing.clone()),
            kill: Some(missing),
            request_file: dir.path().join("order"),
        };
        let mut options = LocalMysqldOptions::placeholder(dir.path());
        options.service_manager = Some(manager);
        let host = LocalMysqldManager::new(options);
        for signal in [Signal::Terminate, Signal::Kill] {
            let child = Command::new("sleep").arg("60").spawn().unwrap();
            let process = ServerProcess::from_child(child).unwrap();
            host.signal(&process, signal).unwrap();
            host.wait_for_exit(&process).await;
        }
    }

    /// A slow stop command delays the next start, so that it cannot stop the new server.
    #[tokio::test]
    async fn waits_for_stop_command_before_next_start() {
        let dir = tempfile::tempdir().unwrap();
        let done = dir.path().join("done");
        let slow = format!("sleep 0.2; touch {}", done.display());
        let host = LocalMysqldManager::new(LocalMysqldOptions::placeholder(dir.path()));
        host.track_stop_command(ServiceCommand::spawn(&["sh".into(), "-c".into(), slow]).unwrap());
        host.wait_for_stop_commands().await.unwrap();
        assert!(done.exists());
    }

    #[tokio::test]
    async fn error_names_missing_or_failed_command() {
        let missing = ServiceCommand::spawn(&["/nowhere/systemctl".into(), "start".into()]);
        let text = missing.err().unwrap().to_string();
        assert!(text.contains("/nowhere/systemctl start"), "{text}");
        let mut failing = ServiceCommand::spawn(&["false".into()]).unwrap();
        let failed = loop {
            if let Err(error) = failing.check() {
                break error.to_string();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        assert!(failed.contains("`false` failed"), "{failed}");
    }
}
