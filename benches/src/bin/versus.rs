//! Runs the same load against Quorate and MySQL's built-in replication, and prints the throughput
//! ratios.

fn main() -> std::process::ExitCode {
    quorate_benches::versus()
}
