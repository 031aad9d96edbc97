//! The random table test: checks that an online schema change, `quorate follow copy` and an undo give
//! exactly MySQL's result, and that replicas and restores have exactly the primary's.
//!
//! It generates tables, rows and `ALTER TABLE` statements. It runs each case through Quorate and on
//! a plain server, compares the two, and shrinks the cases that differ. See
//! tests/tables/README.md.

mod alter;
mod case;
mod compare;
mod copy;
mod generator;
mod indexes;
#[path = "../sessions/reference_server.rs"]
mod reference_server;
mod replicate;
mod report;
mod runner;
mod session;
mod shrink;
mod undo;
mod writes;

fn main() -> std::process::ExitCode {
    // This binary also acts as `quorate` for the nodes of the cluster, so that one build is enough.
    let first = std::env::args().nth(1);
    match first.is_some_and(|first| !first.starts_with('-')) {
        true => quorate::main(),
        false => runner::main(),
    }
}
