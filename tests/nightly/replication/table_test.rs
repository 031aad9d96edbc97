//! A short search for SQL that leaves the replicas or a restore different. For longer runs, see `tests/tables/README.md`.

use quorate_tests::{run_random_test, test_seed};

#[test]
fn replicas_and_restores_match_the_primary() {
    let args = format!(
        "--mode replicate --keyed --cases 100 --shrink-seconds 0 --seed {}",
        test_seed(1)
    );
    run_random_test(env!("CARGO_BIN_EXE_tables"), &args);
}
