//! Finds, signals and waits for a mysqld process through a pidfd, which is safe against pid reuse.

use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rustix::process::{Pid, PidfdFlags, pidfd_open, pidfd_send_signal};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::host::{ProcessActivity, Signal};

/// Registers `fd` with tokio for read readiness.
#[expect(
    deprecated,
    reason = "an OwnedFd always refers to the same file, and the replacement API is unsafe"
)]
pub(crate) fn poll_for_reading(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(fd, Interest::READABLE)
}

/// A handle to a mysqld process. It uses a pidfd, so it never refers to a later process with the
/// same pid.
#[derive(Debug)]
pub struct ServerProcess {
    pid: Pid,
    pidfd: AsyncFd<OwnedFd>,
    /// The child handle with which we reap the process, if we started it.
    child: Mutex<Option<Child>>,
    /// Known only for a child.
    exit_status: OnceLock<ExitStatus>,
    /// Whether we have signalled the process before it began to exit.
    was_signalled: AtomicBool,
}

impl ServerProcess {
    pub(crate) fn from_child(child: Child) -> io::Result<Self> {
        let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| io::Error::other("the child process has no valid pid"))?;
        Self::open(pid, Some(child))
    }

    fn open(pid: Pid, child: Option<Child>) -> io::Result<Self> {
        let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
        Ok(Self {
            pid,
            pidfd: poll_for_reading(pidfd)?,
            child: Mutex::new(child),
            exit_status: OnceLock::new(),
            was_signalled: AtomicBool::new(false),
        })
    }

    /// Returns the process id, for logs and pid files only. Never act on a process by its pid,
    /// which can be reused.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid.as_raw_nonzero().get().unsigned_abs()
    }

    /// Sends a signal to the process. Succeeds if the process has already exited.
    pub(crate) fn signal(&self, signal: Signal) -> io::Result<()> {
        let signal = match signal {
            Signal::Terminate => rustix::process::Signal::TERM,
            Signal::Kill => rustix::process::Signal::KILL,
        };
        match pidfd_send_signal(self.pidfd.get_ref(), signal) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Records that we are about to signal the process. A dying process closes its sockets before it has exited, so
    /// our signal may only be the reaction to another one.
    pub(crate) fn before_signal(&self) {
        const PF_EXITING: u32 = 4;
        let stat = std::fs::read_to_string(proc_dir(self.pid).join("stat")).unwrap_or_default();
        // The fields after the command name start with the third, and the ninth has the flags.
        let flags = stat
            .rsplit_once(") ")
            .and_then(|(_, fields)| fields.split(' ').nth(6));
        let flags = flags.and_then(|flags| flags.parse::<u32>().ok());
        if flags.is_none_or(|flags| flags & PF_EXITING == 0) && !self.has_exited() {
            self.was_signalled.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether the process is a child that has exited through another process's SIGKILL.
    pub(crate) fn was_killed_by_other(&self) -> bool {
        let signal = self.exit_status.get().and_then(ExitStatus::signal);
        signal == Some(rustix::process::Signal::KILL.as_raw())
            && !self.was_signalled.load(Ordering::Relaxed)
    }

    /// Waits until all threads of the process have exited, and reaps it if it is our child.
    pub(crate) async fn wait_for_exit(&self) {
        // An error here would mean that the runtime is shutting down.
        let _ = self.pidfd.readable().await;
        self.reap();
    }

    pub(crate) fn activity(&self) -> ProcessActivity {
        let read = |name| std::fs::read_to_string(proc_dir(self.pid).join(name));
        let [stat, io] = ["stat", "io"].map(|name| read(name).unwrap_or_default());
        ProcessActivity::parse(&stat, &io)
    }

    /// Returns whether the process has exited, without waiting.
    pub(crate) fn has_exited(&self) -> bool {
        use rustix::event::{PollFd, PollFlags, poll};
        let mut poll_fd = [PollFd::new(self.pidfd.get_ref(), PollFlags::IN)];
        let now = rustix::event::Timespec::default();
        let exited = poll(&mut poll_fd, Some(&now)).is_ok_and(|ready| ready > 0);
        if exited {
            self.reap();
        }
        exited
    }

    fn reap(&self) {
        // The lock makes a concurrent caller wait for the exit status.
        let mut child = self.child.lock();
        if let Some(mut child) = child.take() {
            // The process has exited, so `wait` does not block.
            if let Ok(status) = child.wait() {
                self.exit_status.get_or_init(|| status);
                tracing::info!(pid = self.pid(), %status, "mysqld process terminated");
            }
        }
    }
}

/// Finds the mysqld that is running on `datadir`. `hint` is the pid from the pid file, which is
/// checked first.
///
/// A process matches if it has this data directory on its command line, and either runs
/// `executable` or has `lock` open, as every server that we started does. The second test is needed
/// because the configured executable may be a wrapper script. A mysqld with file capabilities hides
/// both from its own user, so for such a process the command line suffices.
pub(crate) fn find(
    hint: Option<i32>,
    executable: &Path,
    lock: &Path,
    datadir: &Path,
) -> io::Result<Option<ServerProcess>> {
    let executable = std::fs::canonicalize(executable)?;
    let is_server = |pid| {
        has_datadir_option(pid, datadir)
            && (runs_executable(pid, &executable)
                || has_file_open(pid, lock)
                || is_own_privileged(pid))
    };
    let all_pids = std::fs::read_dir("/proc")?
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<i32>().ok());
    for pid in hint.into_iter().chain(all_pids).filter_map(Pid::from_raw) {
        if !is_server(pid) {
            continue;
        }
        let process = match ServerProcess::open(pid, None) {
            Ok(process) => process,
            Err(error) if error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error()) => {
                continue;
            }
            Err(error) => return Err(error),
        };
        // The pid may have been reused before the pidfd was opened. Check again, and verify that
        // the process behind the pidfd was alive throughout that check.
        if is_server(pid) && !process.has_exited() {
            return Ok(Some(process));
        }
    }
    Ok(None)
}

fn proc_dir(pid: Pid) -> PathBuf {
    PathBuf::from(format!("/proc/{}", pid.as_raw_nonzero()))
}

fn runs_executable(pid: Pid, executable: &Path) -> bool {
    let Ok(running) = std::fs::read_link(proc_dir(pid).join("exe")) else {
        return false;
    };
    // A package upgrade can replace the binary of a running server.
    let running = running.to_string_lossy();
    let running = running.strip_suffix(" (deleted)").unwrap_or(&running);
    Path::new(running) == executable
}

/// Returns whether this user started the process, but may not inspect it.
fn is_own_privileged(pid: Pid) -> bool {
    let executable = std::fs::read_link(proc_dir(pid).join("exe"));
    let status = std::fs::read_to_string(proc_dir(pid).join("status")).unwrap_or_default();
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:"));
    let real_id = ids.and_then(|ids| ids.split_whitespace().next()?.parse().ok());
    executable.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
        && real_id == Some(rustix::process::getuid().as_raw())
}

fn has_file_open(pid: Pid, file: &Path) -> bool {
    let Ok(open) = proc_dir(pid).join("fd").read_dir() else {
        return false;
    };
    open.flatten().any(|open| is_same_file(&open.path(), file))
}

fn has_datadir_option(pid: Pid, datadir: &Path) -> bool {
    std::fs::read(proc_dir(pid).join("cmdline")).is_ok_and(|line| {
        let mut arguments = line.split(|byte| *byte == 0);
        arguments.any(|argument| {
            let dir = argument.strip_prefix(b"--datadir=");
            dir.is_some_and(|dir| is_same_file(Path::new(OsStr::from_bytes(dir)), datadir))
        })
    })
}

/// Returns whether two paths refer to the same file or directory, also through symbolic links.
fn is_same_file(one: &Path, other: &Path) -> bool {
    let id = |path: &Path| path.metadata().map(|file| (file.dev(), file.ino()));
    one == other || matches!((id(one), id(other)), (Ok(one), Ok(other)) if one == other)
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use super::*;

    #[tokio::test]
    async fn own_signal_does_not_count_as_a_kill_from_outside() {
        for is_own in [true, false] {
            let child = Command::new("sleep").arg("60").spawn().unwrap();
            let process = ServerProcess::from_child(child).unwrap();
            if is_own {
                process.before_signal();
            }
            process.signal(Signal::Kill).unwrap();
            process.wait_for_exit().await;
            process.before_signal();
            assert_eq!(process.was_killed_by_other(), !is_own);
        }
    }

    #[tokio::test]
    async fn finds_server_by_any_path_to_datadir() {
        let home = tempfile::tempdir().unwrap();
        let (data, link) = (home.path().join("data"), home.path().join("link"));
        std::fs::create_dir_all(data.join("mysql")).unwrap();
        std::os::unix::fs::symlink(&data, &link).unwrap();
        let shell = std::fs::canonicalize("/bin/sh").unwrap();
        let mut option = std::ffi::OsString::from("--datadir=");
        option.push(data.join("mysql"));
        let lock = home.path().join("lock");
        let mut server = Command::new(&shell)
            .args(["-c", "exec 5>\"$0\"; echo runs; read end"])
            .arg(&lock)
            .arg(option)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        // Wait for output, because Linux shows no command line while a binary is still being
        // loaded.
        let mut output = [0; 5];
        server
            .stdout
            .take()
            .unwrap()
            .read_exact(&mut output)
            .unwrap();
        let hint = i32::try_from(server.id()).ok();
        for path in [&data, &link] {
            let found = find(hint, &shell, &lock, &path.join("mysql")).unwrap();
            assert_eq!(found.map(|found| found.pid()), Some(server.id()));
        }
        assert!(find(hint, &shell, &lock, &data).unwrap().is_none());
        // A wrapper script that executed another binary is recognized only by the lock file that it
        // has open.
        let script = std::fs::canonicalize("/bin/cat").unwrap();
        let found = |lock| find(hint, &script, lock, &data.join("mysql")).unwrap();
        assert!(found(&lock).is_some() && found(&home.path().join("other")).is_none());
        drop(server.stdin.take());
        server.wait().unwrap();
    }
}
