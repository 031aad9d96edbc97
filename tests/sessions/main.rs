//! The random session test: checks that session migration is invisible to clients.
//!
//! It runs random scripts through the application ports while the primary changes, then replays
//! them on a standalone reference server. Each session must get the same responses from both, or an
//! error that reports the loss of its transaction. It may be closed only for a reason that its
//! script justifies. See tests/sessions/README.md.

mod borrowed_ids;
mod client;
mod compare;
mod disconnects;
mod fixtures;
mod global_settings;
mod lock_waits;
mod minimize;
mod mysql_suite;
mod packets;
mod reference_server;
mod response;
mod runner;
mod script;
mod script_format;
mod statements;
mod testbed;

fn main() -> std::process::ExitCode {
    // This binary also acts as `quorate` for the nodes of the cluster, so that one build is enough.
    let first = std::env::args().nth(1);
    match first.is_some_and(|first| !first.starts_with('-')) {
        true => quorate::main(),
        false => runner::main(),
    }
}
