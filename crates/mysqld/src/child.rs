//! Programs that a node runs.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::{Command, Stdio};

/// Leaves out what a service manager gave this process to speak by: mysqld would use it, and be taken for the node.
#[must_use]
pub fn child(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command
        .env_remove("NOTIFY_SOCKET")
        .env_remove("MYSQLD_PARENT_PID");
    command
}

/// Prepares a program and its first arguments for a caller that waits for its output. Dropping the wait kills it.
pub(crate) fn short_lived(argv: &[OsString]) -> tokio::process::Command {
    let (program, arguments) = argv.split_first().expect("a program to run is named");
    let mut command = tokio::process::Command::from(child(program));
    command
        .args(arguments)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

/// Writes `--name=PATH`, whatever bytes the path has.
pub(crate) fn path_option(name: &str, path: &Path) -> OsString {
    let mut option = OsString::from(format!("--{name}="));
    option.push(path);
    option
}
