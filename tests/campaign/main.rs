//! The chaos test: injects random faults into a three-node cluster of real MySQL servers under
//! load.
//!
//! After each round of faults, the cluster must recover without help, all servers must hold the
//! same data, and that data must match the responses that clients received. See
//! docs/develop/testing.md.

mod campaign;
mod checks;
mod clones;
mod crowd;
mod early;
mod faults;
mod healed;
mod images;
mod journal;
mod load;
mod machine_load;
mod memory;
mod photo;
mod prediction;
mod put_back;
mod readers;
mod registers;
mod report;
mod round;
mod round_plan;
mod settled;
mod statements;
mod workloads;

fn main() -> std::process::ExitCode {
    // This binary also acts as `quorate` for the nodes of the cluster, so that one build is enough.
    let first = std::env::args().nth(1);
    match first.is_some_and(|first| !first.starts_with('-')) {
        true => quorate::main(),
        false => campaign::main(),
    }
}
