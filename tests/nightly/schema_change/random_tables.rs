//! An online schema change of random tables gives the same result as a plain `ALTER TABLE`, under
//! writes and failovers. For longer runs see docs/develop/testing.md.

use quorate_tests::run_table_test;

const TABLES: &str = env!("CARGO_BIN_EXE_tables");

#[test]
fn result_matches_plain_alter() {
    run_table_test(
        TABLES,
        "--mode alter --seed 2 --seconds 240 --shrink-seconds 20",
    );
}

#[test]
fn result_matches_plain_alter_across_failovers() {
    run_table_test(
        TABLES,
        "--mode alter --seed 3 --cases 40 --failovers --shrink-seconds 0",
    );
}
