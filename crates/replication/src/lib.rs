//! Both ends of MySQL's replication protocol: `capture` takes the primary's transactions and ACKs
//! them once they are accepted; `feed` serves accepted transactions to replicas.
//!
//! # Invariants
//! - Consensus is reached through [`Propose`] and [`CommittedLog`] only, so both ends are tested
//!   without Raft.
//! - A semi-sync ACK is written only for a position that capture read in this dump connection from
//!   an event of a transaction that `apply` accepted (protocol 4.2, A3).
//! - The feed serves what [`CommittedLog`] gives: accepted transactions, in log order.
//! - Who reads in this node's server at the feed's address finds everything there that the feed has told
//!   (protocol 5).

mod ack_delay;
mod capture;
mod contract;
mod feed;
mod metrics;
mod reached;

pub use ack_delay::AckDelay;
pub use capture::{Capture, CaptureEnd, CaptureOptions};
pub use contract::{CommittedLog, Propose};
pub use feed::{
    Accounts, ApplierWorkarounds, BeforeTransaction, Feed, FeedOptions, FeedServer, OwnReaders,
    PURGED_STATE, START_FILE, ServerVariable, Workaround, failed_transaction, stable_identity,
};
pub use metrics::{CaptureMetrics, FeedMetrics};

#[cfg(test)]
mod testing;
