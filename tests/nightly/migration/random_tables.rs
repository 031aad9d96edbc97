//! `quorate follow copy` copies random tables exactly, under writes. For longer runs see
//! docs/develop/testing.md.

use quorate_tests::run_table_test;

const TABLES: &str = env!("CARGO_BIN_EXE_tables");

#[test]
fn copy_matches_the_source() {
    run_table_test(
        TABLES,
        "--mode copy --seed 2 --seconds 120 --shrink-seconds 20",
    );
}
