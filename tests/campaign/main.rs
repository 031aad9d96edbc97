//! The fault campaign: see docs/develop/testing.md.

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
    // The nodes of its cluster are this same program, so that one build is enough.
    let first = std::env::args().nth(1);
    match first.is_some_and(|first| !first.starts_with('-')) {
        true => quorate::main(),
        false => campaign::main(),
    }
}
