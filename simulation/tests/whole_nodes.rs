//! Checks that simulations of complete nodes are deterministic and violate no invariant, and that
//! `sim` runs what its options select.

use std::process::{Command, Output};

use quorate_simulation::report::Summary;

fn sim(args: &[&str]) -> Output {
    let output = Command::new(env!("CARGO_BIN_EXE_sim")).args(args).output();
    output.expect("failed to run the sim binary")
}

fn run(seed: u64) -> Summary {
    let output = sim(&["one", &seed.to_string(), "--chaos", "8"]);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| {
        let errors = String::from_utf8_lossy(&output.stderr);
        panic!("seed {seed}: {error}: {errors}")
    })
}

fn trace(seed: u64) -> Vec<u8> {
    sim(&["replay", &seed.to_string(), "--chaos", "8"]).stdout
}

#[test]
#[ignore = "long tier"]
fn same_seed_produces_same_cluster_trace() {
    for seed in [3, 4] {
        let summary = run(seed);
        assert_eq!(summary.violation, None, "seed {seed}");
        assert!(summary.committed > 100, "seed {seed}: {summary:?}");
        let (first, second) = (trace(seed), trace(seed));
        assert!(first.len() > 10_000, "seed {seed}: {} bytes", first.len());
        assert!(first == second, "seed {seed} produced two different traces");
    }
    assert!(trace(3) != trace(4));
}

#[test]
#[ignore = "long tier"]
fn replay_runs_the_selected_scenario() {
    let replayed = sim(&["replay", "2", "--scenario", "isolated-primary"]);
    assert!(replayed.status.success());
    assert!(!replayed.stdout.is_empty());
    // `sim scenario` prints the same trace, followed by the state of the nodes.
    let direct = sim(&["scenario", "isolated-primary", "--seed", "2"]);
    assert!(direct.stdout.starts_with(&replayed.stdout));
}

#[test]
fn unknown_scenario_or_mutation_is_rejected_before_any_run() {
    for args in [
        ["replay", "1", "--scenario", "misspelled"],
        ["scenario", "all", "--mutation", "misspelled"],
    ] {
        let output = sim(&args);
        assert!(!output.status.success(), "{args:?}");
        assert!(output.stdout.is_empty(), "{args:?}");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(errors.contains("`misspelled`"), "{errors}");
    }
}
