//! An in-memory [`CommittedLog`] for tests of the feed.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_types::{
    AcceptedEntry, AcceptedTransaction, BinlogSource, Gtid, GtidSet, LogIndex, LogReadError,
    ReadIndexError, Transaction, TransactionFragmentCursor, TransactionReadBatch,
};
use tokio::sync::watch;

use super::*;

/// An in-memory log of accepted transactions that tests can fill and purge.
#[derive(Clone)]
pub(crate) struct FakeLog {
    shared: Arc<Mutex<FakeLogState>>,
    applied: watch::Sender<LogIndex>,
}

#[derive(Default)]
struct FakeLogState {
    entries: BTreeMap<u64, AcceptedEntry>,
    parts: BTreeMap<u64, (Gtid, Bytes)>,
    accepted: Arc<GtidSet>,
    /// Entries that are committed in the cluster, but are applied here only by the next barrier.
    unapplied: Vec<AcceptedEntry>,
    barriers: u32,
    failing_barriers: u32,
    purged_before: u64,
}

impl FakeLog {
    pub(crate) fn new() -> Self {
        Self {
            shared: Arc::default(),
            applied: watch::channel(LogIndex(0)).0,
        }
    }

    fn next_index(&self) -> LogIndex {
        self.applied.borrow().next()
    }

    /// Appends an entry that contains no accepted transaction.
    pub(crate) fn append_unrelated(&self) {
        self.applied.send_modify(|index| *index = index.next());
    }

    pub(crate) fn append(
        &self,
        epoch: Epoch,
        source: &BinlogSource,
        transactions: &[(Gtid, Bytes)],
    ) {
        self.add(entry(self.next_index(), epoch, source, transactions));
    }

    /// Appends each transaction as a separate entry, all in the first epoch and the first binlog
    /// file.
    pub(crate) fn accept(&self, transactions: impl IntoIterator<Item = (Gtid, Bytes)>) {
        for transaction in transactions {
            self.append(epoch(1, 1), &source("binlog.000001"), &[transaction]);
        }
    }

    fn add(&self, entry: AcceptedEntry) {
        let mut shared = self.shared.lock();
        let mut accepted = GtidSet::clone(&shared.accepted);
        for transaction in &entry.transactions {
            assert!(accepted.insert(transaction.gtid()), "accepted twice");
        }
        shared.accepted = Arc::new(accepted);
        let index = entry.index;
        shared.entries.insert(index.0, entry);
        drop(shared);
        self.applied.send_replace(index);
    }

    /// Appends a transaction in fragments of `part_bytes` bytes, with an unrelated entry after each
    /// fragment.
    pub(crate) fn append_fragments(&self, gtid: Gtid, events: &Bytes, part_bytes: usize) {
        let first = self.next_index();
        for bytes in events.chunks(part_bytes) {
            let index = self.next_index();
            let part = (gtid, Bytes::copy_from_slice(bytes));
            self.shared.lock().parts.insert(index.0, part);
            self.append_unrelated();
            self.append_unrelated();
        }
        let (last, epoch) = (self.next_index(), epoch(1, 1));
        let mut entry = entry(last, epoch, &source("binlog.000001"), &[]);
        let parts = TransactionFragmentCursor::new(gtid, epoch, first..=last);
        entry
            .transactions
            .push(AcceptedTransaction::Fragmented(parts));
        self.add(entry);
    }

    /// Adds a transaction that this node applies only at the next barrier.
    pub(crate) fn append_unapplied(&self, transaction: (Gtid, Bytes)) {
        let file = source("binlog.000001");
        let entry = entry(self.next_index(), epoch(1, 1), &file, &[transaction]);
        self.shared.lock().unapplied.push(entry);
    }

    pub(crate) fn purge_before(&self, index: u64) {
        self.shared.lock().purged_before = index;
    }

    pub(crate) fn barrier_count(&self) -> u32 {
        self.shared.lock().barriers
    }

    pub(crate) fn lose_leader(&self, barriers: u32) {
        self.shared.lock().failing_barriers = barriers;
    }

    fn check_not_purged(&self, from: u64) -> Result<(), LogReadError> {
        let first = self.shared.lock().purged_before;
        if from < first {
            return Err(LogReadError::Purged {
                first: LogIndex(first),
            });
        }
        Ok(())
    }
}

fn entry(
    index: LogIndex,
    epoch: Epoch,
    source: &BinlogSource,
    transactions: &[(Gtid, Bytes)],
) -> AcceptedEntry {
    AcceptedEntry {
        settings: quorate_types::TransactionSettings::new(),
        index,
        epoch,
        source: source.clone(),
        transactions: transactions
            .iter()
            .map(|(gtid, events)| {
                AcceptedTransaction::Complete(Transaction {
                    gtid: *gtid,
                    checksum: 0,
                    events: events.clone(),
                })
            })
            .collect(),
    }
}

impl CommittedLog for FakeLog {
    fn applied(&self) -> watch::Receiver<LogIndex> {
        self.applied.subscribe()
    }

    fn accepted(&self) -> Arc<GtidSet> {
        self.shared.lock().accepted.clone()
    }

    async fn barrier(&self) -> Result<(), ReadIndexError> {
        let mut shared = self.shared.lock();
        shared.barriers += 1;
        if shared.failing_barriers > 0 {
            shared.failing_barriers -= 1;
            return Err(ReadIndexError::NoLeader);
        }
        let unapplied = std::mem::take(&mut shared.unapplied);
        drop(shared);
        for mut entry in unapplied {
            entry.index = self.next_index();
            self.add(entry);
        }
        Ok(())
    }

    async fn seek(&self, executed: &GtidSet) -> Result<LogIndex, LogReadError> {
        let shared = self.shared.lock();
        let has_missing_gtid = |entry: &AcceptedEntry| {
            let mut gtids = entry.transactions.iter().map(AcceptedTransaction::gtid);
            gtids.any(|gtid| !executed.contains(gtid))
        };
        let first = shared
            .entries
            .values()
            .find(|entry| has_missing_gtid(entry));
        let index = first.map_or(shared.purged_before, |entry| entry.index.0);
        drop(shared);
        self.check_not_purged(index)?;
        Ok(LogIndex(index))
    }

    async fn read(
        &self,
        from: LogIndex,
        bytes_max: usize,
    ) -> Result<TransactionReadBatch, LogReadError> {
        self.check_not_purged(from.0)?;
        let shared = self.shared.lock();
        let mut batch = TransactionReadBatch {
            entries: Vec::new(),
            next: self.applied.borrow().next(),
        };
        let mut bytes = 0;
        for entry in shared.entries.range(from.0..).map(|(_, entry)| entry) {
            bytes += entry.bytes();
            if bytes > bytes_max && !batch.entries.is_empty() {
                batch.next = entry.index;
                break;
            }
            batch.entries.push(entry.clone());
        }
        Ok(batch)
    }

    async fn read_fragments(
        &self,
        unread: &mut TransactionFragmentCursor,
    ) -> Result<Vec<Bytes>, LogReadError> {
        self.check_not_purged(unread.next.0)?;
        let shared = self.shared.lock();
        let mut parts = shared.parts.range(unread.next.0..=unread.last.0);
        // Return one fragment at a time, so that the reader must call again.
        let part = parts.next().map(|(_, (gtid, bytes))| {
            assert_eq!(*gtid, unread.gtid);
            bytes.clone()
        });
        let next = parts.next().map(|(index, _)| LogIndex(*index));
        unread.next = next.unwrap_or(unread.last.next());
        Ok(part.into_iter().collect())
    }
}
