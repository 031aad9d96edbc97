//! The launcher that runs between the node and mysqld. It takes the lock of the data directory,
//! starts a new process session, and then replaces itself with mysqld.

use std::ffi::OsString;
use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::io::FdFlags;

use crate::child::child_command;
use crate::files::lock::open_lock_file;

/// The name of the hidden subcommand that a binary which runs nodes must forward to
/// [`exec_server`].
pub const EXEC_SERVER: &str = "exec-server";

/// Builds the command that the node spawns: `LAUNCHER exec-server LOCK_FILE NODE_PID PROGRAM
/// ARGUMENT…`.
pub(crate) fn launcher_command(launcher: &Path, lock: &Path, argv: &[OsString]) -> Command {
    let mut command = child_command(launcher);
    command
        .arg(EXEC_SERVER)
        .arg(lock)
        .arg(std::process::id().to_string())
        .args(argv);
    command
}

/// Replaces this process with mysqld. `args` are the arguments after the subcommand. Returns only
/// on failure.
///
/// mysqld runs in a new process session, so signals to the node's terminal or process group do not
/// reach it. It inherits the lock of its data directory, which is therefore released exactly when
/// its last thread has exited and can no longer write.
pub fn exec_server(args: impl IntoIterator<Item = OsString>) -> io::Error {
    exec(prepare(args))
}

/// Starts a new process session and executes the prepared command. Returns only on failure.
pub(crate) fn exec(prepared: io::Result<Command>) -> io::Error {
    super::core_dump::include_memory_in_core_dumps();
    let detached = prepared.and_then(|command| start_new_session().map(|()| command));
    match detached {
        Ok(mut command) => command.exec(),
        Err(error) => error,
    }
}

/// Takes the lock, retrying for two seconds, because a check for a running server also holds it
/// briefly.
fn lock_with_retries(lock: &File) -> io::Result<()> {
    for _ in 0..100 {
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => std::thread::sleep(Duration::from_millis(20)),
            result => return Ok(result?),
        }
    }
    Err(io::Error::other(
        "another mysqld is already running on this data directory",
    ))
}

/// Takes the lock at `path` and keeps it across `exec`, until the process exits.
pub(crate) fn hold_lock(path: &Path) -> io::Result<()> {
    let lock = open_lock_file(path)?;
    lock_with_retries(&lock)?;
    rustix::io::fcntl_setfd(&lock, FdFlags::empty())?;
    // Leak the descriptor. Close-on-exec was just cleared, so it also stays open across `exec`.
    std::mem::forget(lock);
    Ok(())
}

/// Calls `setsid`, so that signals to the parent's terminal or process group do not reach this
/// process.
fn start_new_session() -> io::Result<()> {
    match rustix::process::setsid() {
        // `EPERM` means that this process already leads a process group or session.
        Ok(_) | Err(rustix::io::Errno::PERM) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn prepare(args: impl IntoIterator<Item = OsString>) -> io::Result<Command> {
    let mut args = args.into_iter();
    let usage_error = || io::Error::new(io::ErrorKind::InvalidInput, "usage: LOCK PID PROGRAM …");
    let lock = args.next().ok_or_else(usage_error)?;
    let parent = args.next().ok_or_else(usage_error)?;
    let program = args.next().ok_or_else(usage_error)?;

    hold_lock(lock.as_ref())?;
    // If the node died before we took the lock, a restarted node may be modifying the binlog now.
    let current_parent = rustix::process::getppid().map(|pid| pid.as_raw_nonzero().to_string());
    if current_parent.as_deref() != parent.to_str() {
        return Err(io::Error::other(
            "the node process that launched mysqld has exited",
        ));
    }
    let mut command = Command::new(program);
    command.args(args);
    Ok(command)
}
