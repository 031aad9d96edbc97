//! The results and errors of reading accepted transactions from the Raft log.

use std::ops::RangeInclusive;

use crate::command::{BinlogSource, FRAGMENT_FIRST, Fragment, Transaction};
use crate::gtid::Gtid;
use crate::ids::{Epoch, LogIndex};

/// The result of one read of accepted transactions from the Raft log.
#[derive(Clone, Debug, Default)]
pub struct TransactionReadBatch {
    pub entries: Vec<AcceptedEntry>,
    /// The log index at which the next read continues. It is at most one past the last applied
    /// index.
    pub next: LogIndex,
}

/// The accepted transactions of one Raft log entry.
#[derive(Clone, Debug)]
pub struct AcceptedEntry {
    pub index: LogIndex,
    pub epoch: Epoch,
    pub source: BinlogSource,
    pub transactions: Vec<AcceptedTransaction>,
    pub settings: crate::command::TransactionSettings,
}

impl AcceptedEntry {
    /// Returns the size of the binlog events in this entry. Fragmented transactions are not
    /// counted, because their events are read separately.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let sizes = self
            .transactions
            .iter()
            .map(|transaction| match transaction {
                AcceptedTransaction::Complete(transaction) => transaction.events.len(),
                AcceptedTransaction::Fragmented(_) => 0,
            });
        sizes.sum()
    }
}

/// An accepted transaction, either with its binlog events or as a reference to its fragments in the
/// Raft log.
#[derive(Clone, Debug)]
pub enum AcceptedTransaction {
    Complete(Transaction),
    /// A transaction that is too large for one log entry and is stored in fragments.
    Fragmented(TransactionFragmentCursor),
}

impl AcceptedTransaction {
    #[must_use]
    pub fn gtid(&self) -> Gtid {
        match self {
            Self::Complete(transaction) => transaction.gtid,
            Self::Fragmented(fragments) => fragments.gtid,
        }
    }
}

/// A cursor over the fragments of a large accepted transaction that have not been read from the
/// Raft log yet.
///
/// The log may contain rejected fragments with the same GTID in between. A fragment belongs to the
/// transaction only if it has the transaction's epoch and the next fragment number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionFragmentCursor {
    pub gtid: Gtid,
    pub epoch: Epoch,
    /// The number of the next fragment.
    pub part: u32,
    /// The log index at which the search for the next fragment starts.
    pub next: LogIndex,
    /// The index of the log entry that contains the last fragment.
    pub last: LogIndex,
}

impl TransactionFragmentCursor {
    /// Creates a cursor over all fragments of a transaction, which lie in the log index range
    /// `entries`.
    #[must_use]
    pub fn new(gtid: Gtid, epoch: Epoch, entries: RangeInclusive<LogIndex>) -> Self {
        let (next, last) = entries.into_inner();
        Self {
            gtid,
            epoch,
            part: FRAGMENT_FIRST,
            next,
            last,
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.next > self.last
    }

    /// Returns whether `fragment` is the next fragment of this transaction.
    #[must_use]
    pub fn is_next(&self, fragment: &Fragment) -> bool {
        (fragment.gtid, fragment.epoch, fragment.part) == (self.gtid, self.epoch, self.part)
    }
}

/// An error in reading accepted transactions from the Raft log.
#[derive(Debug, thiserror::Error)]
pub enum LogReadError {
    #[error("transactions before log index {first} were purged from this node's Raft log")]
    Purged { first: LogIndex },
    #[error("failed to read the Raft log")]
    Disk(#[from] std::io::Error),
}

/// The reason why a node could not confirm, through a Raft read index, that it has applied all
/// committed entries.
#[derive(Debug, thiserror::Error)]
pub enum ReadIndexError {
    #[error("this node cannot reach a Raft leader, so it may be missing committed transactions")]
    NoLeader,
    #[error("the node is shutting down")]
    Stopped,
}
