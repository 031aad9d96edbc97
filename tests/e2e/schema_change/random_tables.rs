//! An online schema change of a few random tables gives the same result as a plain `ALTER TABLE`.

use quorate_tests::run_random_test;

const TABLES: &str = env!("CARGO_BIN_EXE_tables");

#[test]
#[ignore = "long tier"]
fn result_matches_plain_alter() {
    run_random_test(
        TABLES,
        "--mode alter --seed 1 --cases 12 --shrink-seconds 0",
    );
}

#[test]
#[ignore = "long tier"]
fn prefix_keys_need_no_large_sort() {
    run_random_test(
        TABLES,
        "--shrink-seconds 0 --replay tables/regressions/partitioned-prefix-key.json \
         tables/regressions/long-prefix-key.json",
    );
}
