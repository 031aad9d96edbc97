//! The replicated state machine, which decides the outcome of each committed log entry.
//!
//! It tracks the current primary and its epoch, the accepted GTID set, the members and the cluster
//! settings, and accepts or rejects each transaction (protocol 3.3).
//!
//! Applying an entry is pure and total: the same state and entry give the same outcome on every
//! node, whatever the entry contains. The rules change only when a new apply level is committed;
//! see [`ReplicatedState::is_supported`].

mod codec;
mod permit;
mod record;
mod snapshot;
mod state;

pub use codec::SnapshotOrIndexDecodeError;
pub use permit::ClonePermits;
pub use record::{EventLocationInRaftLog, TransactionIndexEntry, TransactionIndexRecord};
pub use snapshot::{Snapshot, SnapshotGtidRecord};
pub(crate) use snapshot::{SnapshotDecoder, SnapshotEncoder};
pub use state::{ACCEPT_ERRANT_LEVEL, APPLY_LEVEL, FOLLOW_LEVEL, ReplicatedState};

#[cfg(test)]
mod tests;
