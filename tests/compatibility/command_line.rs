//! Checks that released commands, flags, flag values and environment variables are still accepted.

use std::process::Command;

use quorate_tests::ReleasedList;

use crate::BINARY;

/// Builds a command that only parses `args`. The parser validates arguments from left to right and exits at `--help`,
/// so hidden aliases are accepted, required arguments may be omitted, and the command does not run.
fn parse_only(args: &str) -> Command {
    let mut command = Command::new(BINARY);
    command.args(args.split(' ')).arg("--help");
    command
}

fn is_accepted(args: &str) -> bool {
    let output = parse_only(args).output().expect("run quorate");
    output.status.success()
}

#[test]
fn released_commands_and_flags_are_accepted() {
    ReleasedList::load("commands.txt").assert_all(is_accepted);
}

/// Guards the test of released commands, which would prove nothing if `--help` hid a parse error.
#[test]
fn unknown_commands_flags_and_values_are_rejected() {
    for args in [
        "unknown",
        "members unknown",
        "status --unknown",
        "status --addr",
        "alter --unknown",
        "drill unknown",
        "demo --nodes unknown",
    ] {
        assert!(!is_accepted(args), "{args}");
    }
}

/// The help shows the current value of each environment variable that the parser reads.
#[test]
fn released_environment_variables_are_read() {
    const VALUE: &str = "value-from-the-environment";
    ReleasedList::load("command-environment.txt").assert_all(|entry| {
        let (variable, args) = entry.split_once(' ').expect("VARIABLE COMMAND");
        let output = parse_only(args).env(variable, VALUE).output();
        String::from_utf8_lossy(&output.expect("run quorate").stdout).contains(VALUE)
    });
}
