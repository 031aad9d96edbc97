//! Checks that simulations of complete nodes are deterministic and violate no invariant.

use std::process::Command;

use quorate_simulation::report::Summary;

fn run(seed: u64) -> Summary {
    let output = Command::new(env!("CARGO_BIN_EXE_sim"))
        .args(["one", &seed.to_string(), "--chaos", "8"])
        .output()
        .expect("failed to run the sim binary");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| {
        let errors = String::from_utf8_lossy(&output.stderr);
        panic!("seed {seed}: {error}: {errors}")
    })
}

fn trace(seed: u64) -> Vec<u8> {
    let output = Command::new(env!("CARGO_BIN_EXE_sim"))
        .args(["replay", &seed.to_string(), "--chaos", "8"])
        .output()
        .expect("failed to run the sim binary");
    output.stdout
}

#[test]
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
