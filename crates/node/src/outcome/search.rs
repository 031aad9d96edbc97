//! Searches the Raft log for the transactions that one connection committed on one server, across
//! all epochs.

use std::collections::VecDeque;

use quorate_replication::CommittedLog;
use quorate_types::{Epoch, GtidSet, LogIndex, LogReadError, NodeId};

use super::CommitOutcomeLookupError;
use super::cursor::{TransactionCursor, TransactionMetadata};

/// Maximum number of transactions in a search result. The most recent ones are kept.
const MAX_RESULTS: usize = 1000;
/// The clock skew between two primaries that the search tolerates, in microseconds. With skew,
/// commit timestamps in the log can go backwards at a failover.
const MAX_CLOCK_SKEW_US: u64 = 60_000_000;

/// The search criteria: the server, connection and time range whose transactions to find.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommitOutcomeQuery {
    /// The node whose mysqld the client was connected to.
    pub(super) node: NodeId,
    pub(super) connection: u32,
    /// The earliest commit time to include, in microseconds since the Unix epoch.
    pub(super) since_us: u64,
}

/// The result of a search for a connection's transactions.
#[derive(Debug, Default)]
pub(super) struct TransactionSearchResult {
    /// The most recent matching transactions, oldest first.
    pub(super) accepted: VecDeque<TransactionMetadata>,
    /// Number of older matching transactions that were omitted from `accepted`.
    pub(super) omitted: u64,
    /// Number of the server's transactions that have no connection id, or one that was copied from
    /// another binlog, and so might belong to the connection.
    pub(super) without_connection_id: u64,
    /// Whether a matching transaction may belong to another connection with the same id, because its
    /// epoch is not known to have been current at the start of the time range.
    pub(super) id_may_be_reused: bool,
    /// The epoch of the last transaction before the time range.
    epoch_before: Option<Epoch>,
    /// If part of the requested time range has been purged, the commit time of the oldest
    /// transaction that is still in the log.
    pub(super) log_since_us: Option<u64>,
}

/// Searches the accepted transactions, up to the last log entry that is currently applied.
pub(super) async fn search<L: CommittedLog>(
    log: &L,
    query: &CommitOutcomeQuery,
) -> Result<TransactionSearchResult, CommitOutcomeLookupError> {
    let last = *log.applied().borrow();
    let (mut first, mut is_purged) = match log.seek(&GtidSet::new()).await {
        Ok(first) => (first, false),
        Err(LogReadError::Purged { first }) => (first, true),
        Err(error) => return Err(error.into()),
    };
    let mut result = TransactionSearchResult::default();
    if query.since_us > 0 {
        let (start, epoch_before) = find_start_index(log, first, last, query.since_us).await?;
        result.epoch_before = epoch_before;
        is_purged &= start == first;
        first = start;
    }
    let mut cursor = TransactionCursor::new(log, first, last);
    loop {
        match cursor.next().await {
            Ok(Some(transaction)) => {
                // Transactions that the node generates itself have no commit time.
                if is_purged && transaction.origin.commit_us > 0 {
                    let since = Some(transaction.origin.commit_us);
                    result.log_since_us = since.filter(|since| *since > query.since_us);
                    is_purged = false;
                }
                result.add_if_matching(transaction, query);
            }
            Ok(None) => return Ok(result),
            // The entry was purged during the search, or the transaction's first fragment was
            // purged earlier.
            Err(CommitOutcomeLookupError::Read(LogReadError::Purged { .. })) => is_purged = true,
            Err(error) => return Err(error),
        }
    }
}

impl TransactionSearchResult {
    fn add_if_matching(&mut self, transaction: TransactionMetadata, query: &CommitOutcomeQuery) {
        let origin = transaction.origin;
        if origin.commit_us < query.since_us {
            // Transactions that the node generates itself have no commit time.
            if origin.commit_us > 0 {
                self.epoch_before = Some(transaction.epoch);
            }
            return;
        }
        if transaction.epoch.0.leader.node != query.node {
            return;
        }
        // The connection may itself have been replaying a binlog, under any id.
        match origin.connection.filter(|_| origin.is_original) {
            None => self.without_connection_id += 1,
            Some(connection) if connection == query.connection => {
                self.id_may_be_reused |= self.epoch_before != Some(transaction.epoch);
                self.accepted.push_back(transaction);
                if self.accepted.len() > MAX_RESULTS {
                    self.accepted.pop_front();
                    self.omitted += 1;
                }
            }
            Some(_) => {}
        }
    }
}

/// Returns a log index before which no transaction was committed at or after `since_us`, and the
/// epoch of the last transaction before that index. It uses binary search, because the log may hold
/// gigabytes.
async fn find_start_index<L: CommittedLog>(
    log: &L,
    first: LogIndex,
    last: LogIndex,
    since_us: u64,
) -> Result<(LogIndex, Option<Epoch>), CommitOutcomeLookupError> {
    let (mut low, mut high) = (first, last.next());
    let mut epoch_before = None;
    while low < high {
        let middle = LogIndex(low.0 + (high.0 - low.0) / 2);
        match next_with_time(log, middle, last).await {
            Ok(Some(transaction))
                if transaction.origin.commit_us + MAX_CLOCK_SKEW_US < since_us =>
            {
                low = transaction.index.next();
                epoch_before = Some(transaction.epoch);
            }
            // A concurrent purge can be ignored here, because the scan that follows detects it.
            Ok(_) | Err(CommitOutcomeLookupError::Read(LogReadError::Purged { .. })) => {
                high = middle
            }
            Err(error) => return Err(error),
        }
    }
    Ok((low, epoch_before))
}

async fn next_with_time<L: CommittedLog>(
    log: &L,
    from: LogIndex,
    last: LogIndex,
) -> Result<Option<TransactionMetadata>, CommitOutcomeLookupError> {
    let mut cursor = TransactionCursor::new(log, from, last);
    loop {
        match cursor.next().await? {
            Some(transaction) if transaction.origin.commit_us == 0 => {}
            next => return Ok(next),
        }
    }
}
