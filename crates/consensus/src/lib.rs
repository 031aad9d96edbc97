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
//! - Transactions must be read through [`AcceptedLog`], because the raw log also contains rejected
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
mod candidacy;
mod codec;
mod config;
#[cfg(test)]
mod conformance;
mod consensus;
mod elections;
mod error;
mod fatal;
mod folder;
mod folder_state;
mod lease;
mod log;
#[cfg(test)]
mod lone;
mod machine;
mod metrics;
mod observer;
mod panics;
mod peer;
mod propose;
mod recover;
mod runtime;
mod snapshot;
mod types;
mod view;

pub use accepted_log::AcceptedLog;
pub use config::{ConsensusConfig, Timings};
pub use consensus::{Consensus, DiskUse, RaftService};
pub use error::{ChangeError, StartError};
pub use fatal::{FatalError, WriteError};
pub use folder_state::FolderState;
pub use lease::Lease;
pub use log::{Exec, LogMarks, MarkSpacing};
pub use machine::AppliedState;
pub use metrics::{LOG_APPLIED, LOG_COMMITTED, LOG_GROUP, LOG_SYNC, LOG_SYNCED, Metrics};
pub use peer::{Dial, Identity, START_IDS, SecureConnect, Service, StartIds, grpc_server};
pub use quorate_types::{ProposalFate, ReadError};
pub use recover::{RecoverError, SoleVoter, sole_voter};
pub use runtime::{seed_thread, write_aside};
pub use view::{RaftState, RaftView};
