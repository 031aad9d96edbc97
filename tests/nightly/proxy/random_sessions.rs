//! Random sessions get the same responses through the proxy, while the primary keeps changing, as from a plain server,
//! or are told that they were closed. For longer runs see docs/develop/testing.md.

use std::process::{Command, Stdio};

#[test]
fn responses_match_a_plain_server() {
    let mut sessions = Command::new(env!("CARGO_BIN_EXE_sessions"));
    sessions.args(["--seconds", "90", "--seed", "1"]);
    let status = sessions.stdin(Stdio::null()).status();
    let status = status.expect("start the sessions");
    assert!(status.success(), "{status}: what it found is above");
}
