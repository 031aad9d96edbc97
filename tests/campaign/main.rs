//! The chaos test: injects random faults into a three-node cluster of real MySQL servers under
//! load.
//!
//! After each round of faults, the cluster must recover without help, all servers must hold the
//! same data, and that data must match the responses that clients received. See
//! tests/campaign/README.md.

mod availability;
mod checks;
mod clones;
mod convergence;
mod event_states;
mod expected_schema;
mod faults;
mod following;
mod gray_round;
mod image_restore;
mod images;
mod load;
mod long_reads;
mod machine_load;
mod placement;
mod prediction;
mod recovery;
mod registers;
mod report;
mod round;
mod round_plan;
mod runner;
mod schema_snapshot;
mod startup_writes;
mod statement_clients;
mod statement_log;
mod statements;
mod workloads;

fn main() -> std::process::ExitCode {
    // This binary also acts as `quorate` for the nodes of the cluster, so that one build is enough.
    let first = std::env::args().nth(1);
    match first.is_some_and(|first| !first.starts_with('-')) {
        true => quorate::main(),
        false => runner::main(),
    }
}
