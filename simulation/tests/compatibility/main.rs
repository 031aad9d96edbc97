//! Checks that the simulation's released command line and files still exist. See `tests/compatibility/README.md`.

use std::path::Path;
use std::process::Command;

use quorate_simulation::deployment::Deployment;
use quorate_simulation::report::Summary;
use quorate_simulation::{mutation, scenarios};

#[track_caller]
fn assert_all(list: &str, exists: impl Fn(&str) -> bool) {
    assert!(!list.is_empty(), "the list is empty");
    assert!(
        list.lines().is_sorted(),
        "sort the list with `LC_ALL=C sort -u`"
    );
    let missing: Vec<&str> = list.lines().filter(|entry| !exists(entry)).collect();
    assert!(missing.is_empty(), "released, but missing: {missing:#?}");
}

/// The parser validates arguments from left to right and exits at `--help`, so the command does not run.
fn is_accepted(args: &str) -> bool {
    let mut command = Command::new(env!("CARGO_BIN_EXE_sim"));
    let output = command.args(args.split(' ')).arg("--help").output();
    output.expect("run sim").status.success()
}

#[test]
fn released_commands_and_flags_are_accepted() {
    for args in ["unknown", "run --unknown", "run --seeds unknown"] {
        assert!(!is_accepted(args), "{args}");
    }
    assert_all(include_str!("released/commands.txt"), is_accepted);
}

#[test]
fn released_scenarios_are_found_by_name() {
    let list = include_str!("released/scenarios.txt");
    assert_all(list, |name| scenarios::find(name).is_some());
}

#[test]
fn released_mutations_are_found_by_name() {
    let list = include_str!("released/mutations.txt");
    assert_all(list, |name| mutation::find(name).is_some());
}

#[test]
fn released_summary_fields_are_serialized() {
    let summary = serde_json::to_value(Summary::default()).expect("serialize the summary");
    let list = include_str!("released/summary-fields.txt");
    assert_all(list, |field| summary.get(field).is_some());
}

#[test]
fn released_deployment_file_is_accepted() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compatibility/released");
    Deployment::load(&dir.join("deployment.toml")).expect("load the deployment file");
}
