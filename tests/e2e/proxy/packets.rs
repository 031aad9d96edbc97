//! The ports of a healthy cluster send the same packets as a plain server.

#[test]
#[ignore = "long tier"]
fn packets_match_a_plain_server() {
    quorate_tests::run_random_test(env!("CARGO_BIN_EXE_sessions"), "--packets --seed 1");
}
