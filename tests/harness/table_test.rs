//! Runs the random table test (`tests/tables`) as part of another test.

use std::process::{Command, Stdio};

/// Runs the `tables` binary with the space-separated arguments `args`.
///
/// # Panics
/// If it cannot be started, or finds a difference.
pub fn run_table_test(binary: &str, args: &str) {
    let mut command = Command::new(binary);
    let status = command.args(args.split(' ')).stdin(Stdio::null()).status();
    let status = status.expect("failed to start the `tables` test binary");
    assert!(status.success(), "`tables {args}` failed; see its report");
}
