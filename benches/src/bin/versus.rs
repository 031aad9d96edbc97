//! Runs the same write load against Quorate and MySQL's built-in replication, and prints the
//! throughput ratios.

use std::process::ExitCode;

fn main() -> ExitCode {
    // This binary also acts as `quorate` for the nodes of the cluster, so the benchmark always
    // measures the current build. Quorate's command lines start with a subcommand, whereas the
    // benchmark takes only options.
    let command = std::env::args_os().nth(1);
    if command.is_some_and(|arg| !arg.as_encoded_bytes().starts_with(b"-")) {
        return quorate::main();
    }
    quorate_benches::versus()
}
