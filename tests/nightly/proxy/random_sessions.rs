//! Runs random sessions through the proxy while the primary keeps changing. Each session must get
//! the same responses as from a standalone server, or an error reporting that it was closed. For
//! longer runs see docs/develop/testing.md.

use std::process::{Command, Stdio};

#[test]
fn responses_match_a_plain_server() {
    let mut sessions = Command::new(env!("CARGO_BIN_EXE_sessions"));
    sessions.args(["--seconds", "90", "--seed", "1"]);
    let status = sessions.stdin(Stdio::null()).status();
    let status = status.expect("failed to start the `sessions` test binary");
    assert!(
        status.success(),
        "the `sessions` test binary failed with {status}; see the mismatches \
         above"
    );
}
