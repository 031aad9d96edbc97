//! A complete Quorate node: the sidecar process that runs next to one mysqld.
//!
//! This crate connects the lower layers (consensus, replication, mysqld control and the proxy). It
//! adds the configuration, the admin gRPC service, the HTTP endpoints, and the jobs that execute
//! the decisions of role control, the state machine in `quorate_role`. It is generic over the
//! network, the mysqld host and the log disk, so the simulation runs the same code as the binary.
//!
//! # Invariants
//! - A configuration is fully validated when it is loaded. Later code never encounters a port that
//!   must not be exposed to the network, or timeouts with which no leader can be elected.
//! - This crate never prints a [`quorate_types::Secret`].
//! - Only jobs change the role of mysqld, one at a time, and never before the gate is closed. Tasks
//!   that run concurrently with jobs monitor the server, or stop writes on a server that must be
//!   cloned.
//! - Only `server/writability.rs` makes the primary writable, and only after the epoch has been synced to the marker file.

mod alter;
mod announce;
mod api;
mod backlog;
mod clock;
mod connection_counter;
mod context;
mod control;
mod follow;
mod fresh_reads;
mod history;
mod hooks;
pub mod http;
mod identity;
mod jobs;
mod leader;
mod leadership;
mod lock;
mod log;
mod metrics;
mod monitor;
mod node;
pub mod outcome;
mod password_cache;
mod peers;
mod proposal_analysis;
mod rpc;
mod server;
mod serving_state;
mod shared_state;
mod shutdown;
mod start;
mod state_file;
mod tasks;
pub mod telemetry;
#[cfg(test)]
mod testing;
mod verify;
mod view;
mod wiring;

pub use api::probe::Probe;
pub use identity::{IdentityError, RaftDirIdentity};
pub use node::{Node, NodeFailure};
pub use peers::clients::{AdminConnection, admin_client, fetch_report};
pub use quorate_replication::CaptureOptions;
pub use start::cluster_id::BootstrapError;
pub use start::corrupt_log::{find_log_corruption, wait_for_primary_elsewhere};
pub use start::error::StartError;
pub use start::existing_data::BootstrapFromDatadirError;
pub use start::parts::{LogOpener, NodeDependencies};
pub use start::preflight::preflight;
pub use start::recover::{ForcedRecoveryError, ForcedRecoverySummary, force_new_cluster};
