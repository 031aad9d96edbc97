//! A short run of the table test, in which the primary is killed during half of the online schema
//! changes. For longer runs, see `tests/tables/README.md`.

use quorate_tests::{run_random_test, test_seed};

#[test]
fn result_matches_plain_alter_with_failovers() {
    let args = format!("--failovers --cases 40 --seed {}", test_seed(1));
    run_random_test(env!("CARGO_BIN_EXE_tables"), &args);
}
