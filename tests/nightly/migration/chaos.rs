//! A short run of the chaos test of `quorate follow`. For longer runs, see
//! `tests/campaign/README.md`.

use quorate_tests::{run_random_test, test_seed};

#[test]
fn switches_during_faults_lose_no_row() {
    let args = format!("--follow --seconds 60 --seed {}", test_seed(1));
    run_random_test(env!("CARGO_BIN_EXE_campaign"), &args);
}
