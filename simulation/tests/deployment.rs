//! `sim check` tests the expectations in a user's deployment file.

use std::process::Command;

const EXAMPLE: &str = include_str!("../../docs/examples/deployment.toml");

/// Asserts the exit code, and returns the output.
fn check(text: &str, code: i32) -> String {
    let file = tempfile::NamedTempFile::new().expect("create a file");
    std::fs::write(&file, text).expect("write the file");
    let output = Command::new(env!("CARGO_BIN_EXE_sim"))
        .args(["check", "--seeds=1"])
        .arg(file.path())
        .output()
        .expect("run sim");
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn example_with_a_witness_fails_over_in_time() {
    check(
        &format!("{EXAMPLE}lasts = '3s'\nprimary_stays = false\nwrites_stop = false"),
        0,
    );
    check(&format!("{EXAMPLE}lasts = 3"), 2);
}

#[test]
#[ignore = "long tier"]
fn election_timeout_must_exceed_the_round_trip() {
    let file = |min: u64| {
        format!(
            "round_trip = '100ms'\n[timing]\nheartbeat_ms = 20\nelection_min_ms = {min}\nelection_max_ms = {}\nquorum_loss_probe_ms = {}\n\
         [[fault]]\nkind = 'partition'\nnodes = ['primary']\nlasts = '5s'\nwrites_resume_within = '4s'",
            2 * min,
            4 * min
        )
    };
    check(&file(40), 1);
    check(&file(300), 0);
}

#[test]
#[ignore = "long tier"]
fn priorities_choose_the_next_primary() {
    let file = |expected: u64| {
        format!(
            "priorities = [0, 100, 50]\n[[fault]]\nkind = 'crash'\nnodes = ['primary']\nlasts = '3s'\nprimary_among = [{expected}]"
        )
    };
    check(&file(3), 0);
    assert!(check(&file(1), 1).contains("primary_among"));
}

#[test]
#[ignore = "long tier"]
fn each_unmet_expectation_is_reported() {
    let text = "[[fault]]\nkind = 'crash'\nnodes = [2, 3]\nlasts = '2s'\nwrites_resume_within = '1s'\nwrites_stop = false\n\
        [[fault]]\nkind = 'freeze'\nnodes = ['primary']\nlasts = '2s'\nprimary_stays = true";
    let output = check(text, 1);
    for key in ["writes_resume_within", "writes_stop", "primary_stays"] {
        assert!(output.contains(key), "{output}");
    }
}

#[test]
fn closed_pipe_does_not_change_the_exit_code() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    // An empty file describes three nodes without a fault.
    let empty = tempfile::NamedTempFile::new().unwrap();
    for (file, code) in [(empty.path().to_str().unwrap(), 0), ("no-such-file", 2)] {
        let status = Command::new(env!("CARGO_BIN_EXE_sim"))
            .args(["check", "--seeds=1", file])
            .stdout(writer.try_clone().unwrap())
            .stderr(writer.try_clone().unwrap())
            .status();
        assert_eq!(status.unwrap().code(), Some(code));
    }
}
