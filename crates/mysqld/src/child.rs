//! Builds the commands for child processes of a node.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::{Command, Stdio};

/// Creates a command for `program` without the environment variables that are used to notify a
/// service manager. If mysqld inherited them, the service manager would mistake its notifications
/// for the node's.
#[must_use]
pub fn child_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command
        .env_remove("NOTIFY_SOCKET")
        .env_remove("MYSQLD_PARENT_PID");
    command
}

/// Creates a command from `argv` for a caller that waits for its output. Dropping the waiting
/// future kills the process.
pub(crate) fn short_lived_command(argv: &[OsString]) -> tokio::process::Command {
    let (program, arguments) = argv.split_first().expect("argv must not be empty");
    let mut command = tokio::process::Command::from(child_command(program));
    command
        .args(arguments)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

/// Formats the option `--name=PATH`. The path does not have to be valid UTF-8.
pub(crate) fn path_option(name: &str, path: &Path) -> OsString {
    let mut option = OsString::from(format!("--{name}="));
    option.push(path);
    option
}
