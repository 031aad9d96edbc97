use std::collections::VecDeque;

use quorate_replication::CommittedLog;
use quorate_types::{GtidSet, LogIndex, NodeId, ReadError};

use super::OutcomeError;
use super::walk::{Walk, Written};

/// That is more than anybody looks through: the last ones matter.
const FOUND_MAX: usize = 1000;
/// By how much the clocks of two primaries may differ: times along the log then go back at a failover.
const CLOCKS_DIFFER_MAX_US: u64 = 60_000_000;

/// Whose transactions are looked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Question {
    /// The server belongs to this node.
    pub(super) node: NodeId,
    pub(super) connection: u32,
    /// Those that were committed before are left out.
    pub(super) since_us: u64,
}

#[derive(Debug, Default)]
pub(super) struct Found {
    /// The last ones, oldest first.
    pub(super) accepted: VecDeque<Written>,
    /// So many were accepted before these.
    pub(super) left_out: u64,
    /// So many are the server's, and may be the connection's.
    pub(super) unnamed: u64,
    /// What was committed before is not in the log any more; none if all that was asked for is there.
    pub(super) log_since_us: Option<u64>,
}

/// Looks through the accepted log as far as it is applied now.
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
                // The sidecar's own transactions have no time.
                if cut && one.origin.commit_us > 0 {
                    let since = Some(one.origin.commit_us);
                    found.log_since_us = since.filter(|since| *since > question.since_us);
                    cut = false;
                }
                found.take(one, question);
            }
            Ok(None) => return Ok(found),
            // It was purged while we looked, or its first part was before.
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

/// An entry before which nothing was committed since then, found by halves: a log may have gigabytes.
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
            // What was purged meanwhile is noticed by whoever reads it.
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
