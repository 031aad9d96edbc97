//! A short run of the chaos test. For longer runs, see `tests/campaign/README.md`.

use quorate_tests::{PacketFilter, run_random_test, test_seed};

#[test]
fn short_run_finds_no_violation() {
    let mut args = format!("--seconds 60 --seed {}", test_seed(1));
    if PacketFilter::is_supported() {
        args += " --lose-packets";
    } else {
        println!("packet filtering is unavailable to this user; relays will simulate partitions");
    }
    run_random_test(env!("CARGO_BIN_EXE_campaign"), &args);
}
