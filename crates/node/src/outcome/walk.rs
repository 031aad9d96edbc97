//! Iterates over the accepted transactions in a range of the Raft log, and extracts the connection
//! id and commit time of each.

use std::collections::VecDeque;

use quorate_binlog::{FormatDescription, Origin};
use quorate_replication::CommittedLog;
use quorate_types::{AcceptedEntry, AcceptedTransaction, Epoch, Gtid, LogIndex, ReadError};

use super::OutcomeError;

/// Maximum number of event bytes to read from the log in one batch.
const READ_BYTES: usize = 1 << 20;

/// The metadata of an accepted transaction: its log index, epoch, GTID, connection id and commit
/// time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Written {
    pub(super) index: LogIndex,
    pub(super) epoch: Epoch,
    pub(super) gtid: Gtid,
    pub(super) origin: Origin,
}

/// A cursor over the accepted transactions in the Raft log, up to a given applied entry.
pub(super) struct Walk<'a, L> {
    log: &'a L,
    next: LogIndex,
    last: LogIndex,
    entries: VecDeque<AcceptedEntry>,
    /// The transactions of the current log entry that have not been returned yet.
    ready: VecDeque<Written>,
}

impl<'a, L: CommittedLog> Walk<'a, L> {
    pub(super) fn new(log: &'a L, first: LogIndex, last: LogIndex) -> Self {
        Self {
            log,
            next: first,
            last,
            entries: VecDeque::new(),
            ready: VecDeque::new(),
        }
    }

    /// Returns the next transaction, or `None` at the end of the range. After
    /// [`ReadError::Purged`], the next call continues with the entries that remain.
    pub(super) async fn next(&mut self) -> Result<Option<Written>, OutcomeError> {
        loop {
            if let Some(one) = self.ready.pop_front() {
                return Ok(Some(one));
            }
            if let Some(entry) = self.entries.pop_front() {
                self.ready = self.open(&entry).await?;
                continue;
            }
            if self.next > self.last {
                return Ok(None);
            }
            let read = self.log.read(self.next, READ_BYTES).await;
            if let Err(ReadError::Purged { first }) = &read {
                self.next = self.next.next().max(*first);
            }
            let batch = read?;
            self.next = batch.next;
            self.entries.extend(batch.entries);
            self.entries.retain(|entry| entry.index <= self.last);
        }
    }

    async fn open(&self, entry: &AcceptedEntry) -> Result<VecDeque<Written>, OutcomeError> {
        let format = FormatDescription::parse(entry.source.format.clone());
        let mut all = VecDeque::new();
        for transaction in &entry.transactions {
            let gtid = transaction.gtid();
            let wrong = |source| OutcomeError::Event { gtid, source };
            let algorithm = format.as_ref().map_err(|error| wrong(*error))?.algorithm;
            let origin = match transaction {
                AcceptedTransaction::Whole(whole) => Origin::read(&whole.events, algorithm),
                AcceptedTransaction::Parts(parts) => {
                    // Only the first fragment is needed, because it contains the leading events.
                    let mut parts = *parts;
                    let read = self.log.read_parts(&mut parts).await?;
                    Origin::read(&read.first().cloned().unwrap_or_default(), algorithm)
                }
            };
            all.push_back(Written {
                index: entry.index,
                epoch: entry.epoch,
                gtid,
                origin: origin.map_err(wrong)?,
            });
        }
        Ok(all)
    }
}
