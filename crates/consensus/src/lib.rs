//! The replicated Raft log of a Quorate cluster, built on openraft.
//!
//! The primary's node proposes its binlog transactions as log entries. Every node runs the
//! committed entries through the deterministic state machine in [`apply`], which accepts or rejects
//! each transaction. This crate provides that state machine, the log store, the gRPC transport
//! between nodes and the leader lease. The `node` crate uses them through [`Consensus`].
//!
//! # Invariants
//! - Nothing is acknowledged before it is synced to disk: neither entries to a leader, nor a vote
//!   to a candidate. A disk failure stops the node, and a failed sync is never retried.
//! - A proposal is appended by the leader that it names, or not at all. Only the outcome from
//!   [`apply`] determines whether it took effect.
//! - Transactions must be read through [`AcceptedTransactionReader`], because the raw log also contains rejected
//!   transactions.
//! - openraft never purges the log on its own.
//! - A node campaigns for leadership only if its own log lists it as a member with the incarnation
//!   (random id) of its current Raft directory.
//! - A restarted node neither votes nor campaigns for one lease duration. The leader's lease is
//!   measured with a clock that keeps running while the machine is suspended. A leadership transfer
//!   revokes the lease for the rest of that leader's term.
//! - No openraft type is exposed outside this crate.

pub mod apply;

mod accepted;
mod accepted_log;
mod activity;
mod candidacy;
mod codec;
mod config;
#[cfg(test)]
mod conformance;
mod consensus;
mod election_backoff;
mod elections;
mod error;
mod fatal;
mod lease;
mod log;
mod metrics;
mod observer;
mod panics;
mod peer;
mod propose;
mod raft_dir_monitor;
mod raft_dir_state;
mod recover;
mod runtime;
mod shutdown;
#[cfg(test)]
mod single_node;
mod snapshot;
mod state_machine;
mod ticker;
mod timer_grid;
mod types;
mod view;

pub use accepted_log::AcceptedTransactionReader;
pub use activity::{SyncSample, SyncTimer};
pub use config::{ConsensusConfig, RaftTimings};
pub use consensus::{Consensus, LogDiskUsage, RaftService};
pub use error::{RaftRequestError, RaftStartError};
pub use fatal::{FatalRaftError, LogWriteError};
pub use lease::LeaderLease;
pub use log::{LogSizeHistory, LogSizeSamplingInterval, LogWriterExecutionMode};
pub use metrics::{ConsensusMetrics, LOG_APPLIED, LOG_COMMITTED, LOG_GROUP, LOG_SYNC, LOG_SYNCED};
pub use peer::{
    EndpointOverride, RaftIdentity, RaftPeerService, START_HISTORY_LEN, SecureConnector, StartIds,
    grpc_server,
};
pub use quorate_types::{LogReadError, ProposalOutcome};
pub use raft_dir_state::RaftDirIntegrity;
pub use recover::{RaftLogRecoveryError, SingleVoterRecoveryPlan, plan_sole_voter};
pub use runtime::{seed_thread, write_in_background};
pub use state_machine::AppliedState;
pub use timer_grid::TimerGrid;
pub use view::{RaftNodeStatus, RaftState};
