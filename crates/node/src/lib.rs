//! A complete Quorate node: the sidecar process that runs next to one mysqld.
//!
//! This crate connects the lower layers (consensus, replication, mysqld control and the proxy). It
//! adds the admin gRPC service, the HTTP endpoints, and the jobs that execute
//! the decisions of role control, the state machine in `quorate_role`. It is generic over the
//! network, the mysqld host and the log disk, so the simulation runs the same code as the binary.
//!
//! # Invariants
//! - This crate never prints a [`quorate_types::Secret`].
//! - The module `core` imports no feature. Its documentation lists the invariants that protect commits.

mod alter;
mod announce;
mod api;
mod backlog;
mod before_writes;
mod clock;
mod connection_counter;
mod core;
mod feature_state;
mod follow;
mod fresh_reads;
mod history;
pub mod http;
mod interruptions;
mod metrics;
mod monitor;
mod node;
pub mod outcome;
mod password_cache;
mod peer_silence;
mod placement;
mod ports;
mod proposal_analysis;
mod proxies;
mod rpc;
mod settings;
mod shutdown;
mod start;
mod tasks;
pub mod telemetry;
#[cfg(test)]
mod testing;
mod verify;
mod view;
mod wiring;

pub use crate::core::identity::{IdentityError, RaftDirIdentity};
pub use crate::core::peers::clients::{AdminConnection, admin_client, fetch_report};
pub use crate::core::runtimes::NodeRuntimes;
pub use crate::core::start::cluster_id::BootstrapError;
pub use crate::core::start::error::StartError;
pub use crate::core::start::existing_data::BootstrapFromDatadirError;
pub use crate::core::start::parts::{LogOpener, NodeDependencies};
pub use crate::core::start::recover::{
    ForcedRecoveryError, ForcedRecoverySummary, force_new_cluster,
};
pub use api::probe::Probe;
pub use api::restart::next_binary;
pub use node::{Node, NodeFailure};
pub use quorate_replication::CaptureOptions;
pub use start::corrupt_log::{find_log_corruption, wait_for_primary_elsewhere};
pub use start::preflight::preflight;
