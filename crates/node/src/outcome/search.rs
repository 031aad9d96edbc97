//! Searches the Raft log for the transactions that one connection committed on one server, across
//! all epochs.

use std::collections::VecDeque;

use quorate_replication::CommittedLog;
use quorate_types::{GtidSet, LogIndex, NodeId, ReadError};

use super::OutcomeError;
use super::walk::{Walk, Written};

/// Maximum number of transactions in a search result. The most recent ones are kept.
const FOUND_MAX: usize = 1000;
/// The clock skew between two primaries that the search tolerates, in microseconds. With skew,
/// commit timestamps in the log can go backwards at a failover.
const CLOCKS_DIFFER_MAX_US: u64 = 60_000_000;

/// The search criteria: the server, connection and time range whose transactions to find.
#[derive(Clone, Copy, Debug)]
pub(super) struct Question {
    /// The node whose mysqld the client was connected to.
    pub(super) node: NodeId,
    pub(super) connection: u32,
    /// The earliest commit time to include, in microseconds since the Unix epoch.
    pub(super) since_us: u64,
}

/// The result of a search for a connection's transactions.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// The most recent matching transactions, oldest first.
    pub(super) accepted: VecDeque<Written>,
    /// Number of older matching transactions that were omitted from `accepted`.
    pub(super) left_out: u64,
    /// Number of the server's transactions that have no connection id, and so might belong to the
    /// connection.
    pub(super) unnamed: u64,
    /// If part of the requested time range has been purged, the commit time of the oldest
    /// transaction that is still in the log.
    pub(super) log_since_us: Option<u64>,
}

/// Searches the accepted transactions, up to the last log entry that is currently applied.
pub(super) async fn search<L: CommittedLog>(
    log: &L,
    question: &Question,
) -> Result<Found, OutcomeError> {
    let last = *log.applied().borrow();
    let (mut first, mut cut) = match log.seek(&GtidSet::new()).await {
        Ok(first) => (first, false),
        Err(ReadError::Purged { first }) => (first, true),
        Err(error) => return Err(error.into()),
    };
    let mut found = Found::default();
    if question.since_us > 0 {
        let begin = begin(log, (first, last), question.since_us).await?;
        cut &= begin == first;
        first = begin;
    }
    let mut walk = Walk::new(log, first, last);
    loop {
        match walk.next().await {
            Ok(Some(one)) => {
                // Transactions that the node generates itself have no commit time.
                if cut && one.origin.commit_us > 0 {
                    let since = Some(one.origin.commit_us);
                    found.log_since_us = since.filter(|since| *since > question.since_us);
                    cut = false;
                }
                found.take(one, question);
            }
            Ok(None) => return Ok(found),
            // The entry was purged during the search, or the transaction's first fragment was
            // purged earlier.
            Err(OutcomeError::Read(ReadError::Purged { .. })) => cut = true,
            Err(error) => return Err(error),
        }
    }
}

impl Found {
    fn take(&mut self, one: Written, question: &Question) {
        let is_of_server = one.epoch.0.leader.node == question.node;
        if !is_of_server || one.origin.commit_us < question.since_us {
            return;
        }
        match one.origin.connection {
            None => self.unnamed += 1,
            Some(connection) if connection == question.connection => {
                self.accepted.push_back(one);
                if self.accepted.len() > FOUND_MAX {
                    self.accepted.pop_front();
                    self.left_out += 1;
                }
            }
            Some(_) => {}
        }
    }
}

/// Returns a log index before which no transaction was committed at or after `since_us`. It uses
/// binary search, because the log may hold gigabytes.
async fn begin<L: CommittedLog>(
    log: &L,
    (first, last): (LogIndex, LogIndex),
    since_us: u64,
) -> Result<LogIndex, OutcomeError> {
    let (mut low, mut high) = (first, last.next());
    while low < high {
        let middle = LogIndex(low.0 + (high.0 - low.0) / 2);
        match next_with_time(log, middle, last).await {
            Ok(Some(one)) if one.origin.commit_us + CLOCKS_DIFFER_MAX_US < since_us => {
                low = one.index.next();
            }
            // A concurrent purge can be ignored here, because the scan that follows detects it.
            Ok(_) | Err(OutcomeError::Read(ReadError::Purged { .. })) => high = middle,
            Err(error) => return Err(error),
        }
    }
    Ok(low)
}

async fn next_with_time<L: CommittedLog>(
    log: &L,
    from: LogIndex,
    last: LogIndex,
) -> Result<Option<Written>, OutcomeError> {
    let mut walk = Walk::new(log, from, last);
    loop {
        match walk.next().await? {
            Some(one) if one.origin.commit_us == 0 => {}
            next => return Ok(next),
        }
    }
}
