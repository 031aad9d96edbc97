//! A short run of the chaos test. For longer runs, see `docs/develop/testing.md`.

use std::process::{Command, Stdio};

use quorate_tests::PacketFilter;

#[test]
fn short_run_finds_no_violation() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_campaign"));
    command.args(["--seconds", "60", "--seed", "1"]);
    if PacketFilter::is_supported() {
        command.arg("--lose-packets");
    } else {
        println!("packet filtering is unavailable to this user; relays will simulate partitions");
    }
    let status = command.stdin(Stdio::null()).status();
    let status = status.expect("run the chaos test");
    assert!(
        status.success(),
        "the chaos test failed ({status}); see its output above"
    );
}
