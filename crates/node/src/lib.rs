//! One node put together: configuration, wiring, admin service, HTTP, and the jobs that carry out
//! what role control decides. Generic over network, server and disk, so that the simulation runs it.
//!
//! # Invariants
//! - A configuration that loaded was checked as a whole: nothing later finds a port that may not be
//!   open to the network, or timings that cannot elect a leader.
//! - Nothing here prints a [`quorate_types::Secret`].
//! - mysqld is changed by jobs only, one at a time, and never before the gate is closed; what is
//!   beside them looks, or ends the writes of a server that must be cloned.
//! - `super_read_only` goes off only after the marker file names the epoch, synced.

mod alter;
mod announce;
mod api;
mod backlog;
mod clock;
pub mod config;
mod context;
mod control;
mod crowd;
mod findings;
mod follow;
mod fresh;
mod history;
pub mod http;
mod identity;
mod jobs;
mod known_passwords;
mod leader;
mod leadership;
mod lock;
mod log;
mod metrics;
mod node;
pub mod outcome;
mod peers;
mod roles;
mod rpc;
mod server;
mod start;
mod tasks;
pub mod telemetry;
#[cfg(test)]
mod testing;
mod verify;
mod view;
mod wiring;

pub use api::probe::Probe;
pub use identity::{Identity, IdentityError};
pub use node::{Node, NodeFailure};
pub use peers::clients::{AdminConnection, admin_client};
pub use quorate_replication::CaptureOptions;
pub use start::cluster_id::BootstrapError;
pub use start::error::StartError;
pub use start::existing_data::{ExistingError, FIRST_SOURCE};
pub use start::parts::{OpenLog, Parts};
pub use start::preflight::preflight;
pub use start::recover::{ForceError, Forced, force_new_cluster};
