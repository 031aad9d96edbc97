//! Runs MySQL's regression tests through the proxy while the primary keeps changing. Each test must
//! print the same output as on a standalone server, unless its session is closed.

use std::process::{Command, Stdio};

#[test]
fn results_match_a_plain_server() {
    let mut sessions = Command::new(env!("CARGO_BIN_EXE_sessions"));
    sessions.args(["--mysql-tests", "--seconds", "240", "--seed", "1"]);
    let status = sessions.stdin(Stdio::null()).status();
    let status = status.expect("failed to start the `sessions` test binary");
    assert!(
        status.success(),
        "the `sessions` test binary failed with {status}; see the \
         differences above"
    );
}
