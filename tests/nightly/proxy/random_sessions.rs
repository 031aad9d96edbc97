//! Runs random sessions through the proxy while the primary keeps changing. Each session must get
//! the same responses as from a standalone server, or an error reporting that it was closed. For
//! longer runs see tests/sessions/README.md.

use quorate_tests::{run_random_test, test_seed};

#[test]
fn responses_match_a_plain_server() {
    let args = format!("--seconds 90 --seed {}", test_seed(1));
    run_random_test(env!("CARGO_BIN_EXE_sessions"), &args);
}
