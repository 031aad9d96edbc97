//! A short run of the table test, which undoes mistakes in random tables. For longer runs, see `tests/tables/README.md`.

use quorate_tests::{run_random_test, test_seed};

#[test]
fn undone_tables_match_their_twins() {
    let zone = "CET-1CEST,M3.5.0,M10.5.0/3";
    let args = format!(
        "--mode undo --time-zone {zone} --cases 50 --shrink-seconds 0 --seed {}",
        test_seed(1)
    );
    run_random_test(env!("CARGO_BIN_EXE_tables"), &args);
}
