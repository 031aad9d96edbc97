//! Short end-to-end tests on real clusters, grouped by feature. One quick case of each feature runs by default.
//! The long tier has the ignored ones, and `tests/nightly`.
//!
//! Each cluster holds a machine-wide lock, so the tests run one at a time.

mod backup;
mod cdc;
mod consistency;
mod demo;
mod failover;
mod install;
mod membership;
mod migration;
mod monitoring;
mod proxy;
mod recovery;
mod replication;
mod schema_change;
mod tls;
mod upgrade;
mod xa;

/// The `quorate` binary under test.
const BINARY: &str = match option_env!("QUORATE_OPTIMIZED_BINARY") {
    Some(binary) => binary,
    None => env!("CARGO_BIN_EXE_quorate-under-test"),
};
