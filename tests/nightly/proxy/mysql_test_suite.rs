//! MySQL's regression tests print the same through the proxy, while the primary keeps changing, as on a plain server,
//! or their session is closed.

use std::process::{Command, Stdio};

#[test]
fn results_match_a_plain_server() {
    let mut sessions = Command::new(env!("CARGO_BIN_EXE_sessions"));
    sessions.args(["--mysql-tests", "--seconds", "240", "--seed", "1"]);
    let status = sessions.stdin(Stdio::null()).status();
    let status = status.expect("start the tests");
    assert!(status.success(), "{status}: what differs is above");
}
