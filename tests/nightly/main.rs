//! Long end-to-end tests on real clusters, grouped by feature. `.ci/nightly` runs them.

mod administration;
mod backup;
mod cdc;
mod consistency;
mod ddl;
mod demo;
mod failover;
mod install;
mod liveness;
mod machines;
mod membership;
mod migration;
mod monitoring;
mod proxy;
mod recovery;
mod replication;
mod runtimes;
mod schema_change;
mod size;
mod tls;
mod tools;
mod upgrade;
mod xa;

/// The `quorate` binary under test. Some races occur only at the speed of an optimized build, so a full run uses one.
const BINARY: &str = match option_env!("QUORATE_OPTIMIZED_BINARY") {
    Some(binary) => binary,
    None => env!("CARGO_BIN_EXE_quorate-under-test"),
};
