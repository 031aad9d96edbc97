//! Determines the outcome of commits whose clients received no response, by searching the accepted
//! transactions in the Raft log.
//!
//! After a failover, the proxy uses this module to tell a client whether its interrupted commit
//! succeeded. `quorate outcome` and `/api/outcome` offer the same search to operators and
//! applications.

mod cursor;
mod effects;
mod search;
pub(crate) mod service;
#[cfg(test)]
mod tests;

use quorate_binlog::EventError;
use quorate_proxy::LoggedCommit;
use quorate_replication::CommittedLog;
use quorate_types::{Epoch, Gtid, LogId, LogIndex, LogReadError};

use self::cursor::TransactionCursor;
pub use self::effects::effects_of;
use crate::core::handles::RaftReader;

/// An error that prevents determining from the Raft log whether a transaction was committed.
#[derive(Debug, thiserror::Error)]
pub enum CommitOutcomeLookupError {
    #[error(transparent)]
    Read(#[from] LogReadError),
    #[error("failed to parse the binlog events of transaction {gtid}")]
    Event { gtid: Gtid, source: EventError },
    #[error("transaction {0} does not record a connection id")]
    NoConnectionId(Gtid),
}

/// Returns whether this node has applied the end of `epoch`. After that, no node will ever accept
/// another transaction of the epoch (protocol 3.3), so the result of [`accepted_by_connection`] is final.
#[must_use]
pub(crate) fn is_epoch_over(epoch: Epoch, raft: &RaftReader) -> bool {
    let last = *raft.last_set_primary().borrow();
    has_ended(epoch, last, *raft.applied().borrow())
}

/// Returns whether a `SetPrimary` entry after `epoch` is visible to log readers. They see entries
/// only up to `applied`, which is published after `set_primary`.
fn has_ended(epoch: Epoch, set_primary: Option<LogId>, applied: LogIndex) -> bool {
    set_primary.is_some_and(|last| last.index > epoch.0.index && last.index <= applied)
}

/// Returns the accepted transactions that `connection` committed on the primary of `epoch`,
/// starting at log index `after`. More may be accepted later, unless `is_epoch_over` returned true
/// before this call.
///
/// A transaction belongs to the connection of its first statement, so an `XA COMMIT` belongs to the
/// session that sent it. Replicated and replayed transactions are skipped, because their ids are
/// those of another server's connections (A45). The result is therefore incomplete for a connection
/// that has replayed a binlog, or has set `pseudo_thread_id` or `original_commit_timestamp`.
///
/// # Errors
/// Fails if the log cannot be read, or if a transaction in the range has no connection id and so
/// might belong to `connection`.
pub async fn accepted_by_connection<L: CommittedLog>(
    log: &L,
    epoch: Epoch,
    connection: u32,
    after: LogIndex,
) -> Result<Vec<LoggedCommit>, CommitOutcomeLookupError> {
    let last = *log.applied().borrow();
    let mut cursor = TransactionCursor::new(log, after.max(epoch.0.index), last);
    let mut found = Vec::new();
    while let Some(transaction) = cursor.next().await? {
        // The accepted transactions of an epoch are contiguous in the log.
        if transaction.epoch != epoch {
            break;
        }
        match transaction.origin.connection {
            _ if !transaction.origin.is_original => {}
            None => return Err(CommitOutcomeLookupError::NoConnectionId(transaction.gtid)),
            Some(id) if id == connection => found.push(LoggedCommit {
                gtid: transaction.gtid,
                is_marked: transaction.origin.is_marked,
            }),
            Some(_) => {}
        }
    }
    Ok(found)
}
