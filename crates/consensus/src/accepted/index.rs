//! The in-memory part of the index of accepted transactions: a cache of the newest records, and
//! GTID set checkpoints for seeking. Older records are read from disk.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_storage::EncodedLogRecord;
use quorate_types::{GtidSet, LogIndex};

use crate::apply::TransactionIndexRecord;
use crate::log::DiskReader;

/// Initial number of index records between two checkpoints. A seek scans up to this many records
/// after it has found its checkpoint.
const CHECKPOINT_INTERVAL: u64 = 1024;

/// Maximum number of checkpoints. Above this limit, every second checkpoint is dropped and seeks
/// scan more records.
const CHECKPOINTS_MAX: usize = 4096;

/// Number of index records that stay cached after they were written to disk. Most readers are near
/// the end of the log.
const CACHED_RECORDS_MAX: usize = 4096;

/// Maximum bytes of index records per disk read.
const PAGE_BYTES: usize = 256 << 10;

/// Shared handle to the index of accepted transactions. The state machine appends to it, and log
/// readers query it.
#[derive(Clone, Default)]
pub(crate) struct AcceptedTransactionIndex(Arc<Mutex<TransactionIndexState>>);

#[derive(Default)]
struct TransactionIndexState {
    /// Cache of the newest index records. Includes every record that is not on disk yet.
    recent: BTreeMap<LogIndex, Arc<TransactionIndexRecord>>,
    /// Log index up to which all index records can be read from disk.
    last_on_disk: Option<LogIndex>,
    /// GTIDs that are accepted but cannot be read from this node's log: the baseline, transactions
    /// covered by a snapshot from another node, and purged transactions.
    unreadable: Arc<GtidSet>,
    /// The first log index that may still be read.
    first_readable: LogIndex,
    /// Seek checkpoints. Each maps a log index to exactly the GTIDs that were accepted before it.
    checkpoints: BTreeMap<LogIndex, Arc<GtidSet>>,
    since_checkpoint: u64,
    /// Current number of records between checkpoints, if larger than `CHECKPOINT_INTERVAL`.
    stride: u64,
}

impl AcceptedTransactionIndex {
    /// Rebuilds the in-memory state from the index records on disk for the entries `first..=last`.
    /// `accepted` is the accepted GTID set as of entry `last`.
    pub(crate) fn load(
        &self,
        disk: &DiskReader,
        first: LogIndex,
        last: LogIndex,
        accepted: &GtidSet,
    ) -> io::Result<()> {
        let mut readable = GtidSet::new();
        let mut checkpoints: Vec<(LogIndex, GtidSet)> = Vec::new();
        let mut count = 0;
        for_each_record(disk, first, last, |record| {
            if count % CHECKPOINT_INTERVAL == 0 {
                checkpoints.push((record.index, readable.clone()));
            }
            count += 1;
            for transaction in &record.transactions {
                if transaction.is_in_log_from(first) {
                    readable.insert(transaction.gtid);
                }
            }
        })?;
        let unreadable = accepted.difference(&readable);
        let mut inner = self.0.lock();
        *inner = TransactionIndexState {
            last_on_disk: Some(last),
            unreadable: Arc::new(unreadable.clone()),
            first_readable: first,
            ..TransactionIndexState::default()
        };
        for (index, mut before) in checkpoints {
            before.union(&unreadable);
            inner.checkpoints.insert(index, Arc::new(before));
        }
        inner.thin_checkpoints();
        Ok(())
    }

    /// Resets the index to a snapshot from another node that ends at entry `last`. All GTIDs in the
    /// snapshot's `accepted` set become unreadable.
    pub(crate) fn reset_to_snapshot(&self, accepted: &GtidSet, last: LogIndex) {
        *self.0.lock() = TransactionIndexState {
            last_on_disk: Some(last),
            unreadable: Arc::new(accepted.clone()),
            first_readable: last.next(),
            ..TransactionIndexState::default()
        };
    }

    /// Appends an index record. `accepted` is the accepted GTID set including the record's
    /// transactions.
    pub(crate) fn push(&self, record: Arc<TransactionIndexRecord>, accepted: &GtidSet) {
        let mut inner = self.0.lock();
        if inner.since_checkpoint == 0 {
            let after = record.index.next();
            inner.checkpoints.insert(after, Arc::new(accepted.clone()));
            inner.thin_checkpoints();
        }
        inner.since_checkpoint =
            (inner.since_checkpoint + 1) % inner.stride.max(CHECKPOINT_INTERVAL);
        inner.recent.insert(record.index, record);
        inner.evict();
    }

    /// Records that all index records up to and including `last` can now be read from disk.
    pub(crate) fn on_records_written(&self, last: LogIndex) {
        let mut inner = self.0.lock();
        inner.last_on_disk = inner.last_on_disk.max(Some(last));
        inner.evict();
    }

    /// Marks `gtids` as unreadable from this node's log. If `upto` is given, entries up to and
    /// including it are never read again, and their cached records and checkpoints are dropped.
    pub(crate) fn mark_unreadable(&self, gtids: &GtidSet, upto: Option<LogIndex>) {
        let mut inner = self.0.lock();
        Arc::make_mut(&mut inner.unreadable).union(gtids);
        if let Some(upto) = upto {
            inner.checkpoints = inner.checkpoints.split_off(&upto.next());
            inner.recent = inner.recent.split_off(&upto.next());
            inner.first_readable = inner.first_readable.max(upto.next());
        }
    }

    /// Makes `accepted` a new baseline, and stops serving all entries up to and including `upto`.
    ///
    /// The set contains GTIDs that are in no log entry, so a reader that is already in progress
    /// would silently skip them. The index records are kept, because a repair compares their
    /// checksums.
    pub(crate) fn reset_baseline(&self, accepted: &GtidSet, upto: LogIndex) {
        let mut inner = self.0.lock();
        inner.unreadable = Arc::new(accepted.clone());
        inner.checkpoints = inner.checkpoints.split_off(&upto.next());
        inner.first_readable = inner.first_readable.max(upto.next());
    }

    /// Returns the first log index that may still be read.
    pub(crate) fn first_readable(&self) -> LogIndex {
        self.0.lock().first_readable
    }

    /// Returns the GTIDs that become unreadable when the entries `first..=upto` are purged.
    ///
    /// Covers records in memory and on disk up to entry `last`, and includes a fragmented
    /// transaction that loses only its first fragments.
    pub(crate) fn gtids_lost_by_purge(
        &self,
        disk: &DiskReader,
        (first, upto): (LogIndex, LogIndex),
        last: LogIndex,
    ) -> io::Result<GtidSet> {
        let mut set = GtidSet::new();
        let mut at = first;
        loop {
            let records = self.read(disk, at, last)?;
            let Some(end) = records.last().map(|record| record.index) else {
                return Ok(set);
            };
            for record in records {
                let is_purged = record.index <= upto;
                for transaction in &record.transactions {
                    if is_purged || !transaction.is_in_log_from(upto.next()) {
                        set.insert(transaction.gtid);
                    }
                }
                // Fragments of different transactions never interleave, so later transactions start
                // after `upto`.
                if !is_purged {
                    return Ok(set);
                }
            }
            at = end.next();
        }
    }

    pub(crate) fn unreadable(&self) -> Arc<GtidSet> {
        self.0.lock().unreadable.clone()
    }

    /// Returns the last checkpoint before which every accepted GTID is in `executed`.
    pub(crate) fn find_checkpoint(&self, executed: &GtidSet) -> Option<LogIndex> {
        // The accepted set only grows along the log, so a binary search works.
        let checkpoints: Vec<(LogIndex, Arc<GtidSet>)> = {
            let inner = self.0.lock();
            inner
                .checkpoints
                .iter()
                .map(|(index, before)| (*index, before.clone()))
                .collect()
        };
        let after = checkpoints.partition_point(|(_, before)| executed.contains_set(before));
        after.checked_sub(1).map(|at| checkpoints[at].0)
    }

    /// Returns the index records in `first..=last` from the cache, or `None` if the cache may not
    /// cover that range.
    pub(crate) fn read_recent(
        &self,
        first: LogIndex,
        last: LogIndex,
    ) -> Option<Vec<Arc<TransactionIndexRecord>>> {
        if first > last {
            return Some(Vec::new());
        }
        let inner = self.0.lock();
        let complete = match inner.recent.keys().next() {
            Some(from) => *from <= first,
            None => inner.last_on_disk.is_none(),
        };
        complete.then(|| inner.recent_from(first, last))
    }

    /// Returns a prefix of the index records in `first..=last`. The result is empty only if the
    /// range has no records.
    pub(crate) fn read(
        &self,
        disk: &DiskReader,
        first: LogIndex,
        last: LogIndex,
    ) -> io::Result<Vec<Arc<TransactionIndexRecord>>> {
        if first > last {
            return Ok(Vec::new());
        }
        // Read the cache first: a record that is evicted in the meantime is already on disk.
        let (recent, end) = {
            let inner = self.0.lock();
            let from = inner.recent.keys().next().copied();
            let end = from.map_or(last.next(), |from| from.min(last.next()));
            (inner.recent_from(first, last), end)
        };
        if first < end {
            let records = disk
                .read_accepted(first..end, PAGE_BYTES)
                .map_err(io::Error::other)?;
            if !records.is_empty() {
                let records = records.iter().map(|record| decode(record).map(Arc::new));
                return records.collect();
            }
        }
        Ok(recent)
    }
}

impl TransactionIndexState {
    fn recent_from(&self, first: LogIndex, last: LogIndex) -> Vec<Arc<TransactionIndexRecord>> {
        self.recent
            .range(first..=last)
            .map(|(_, record)| record.clone())
            .collect()
    }

    fn evict(&mut self) {
        while self.recent.len() > CACHED_RECORDS_MAX
            && let Some(first) = self.recent.first_entry()
            && Some(*first.key()) <= self.last_on_disk
        {
            first.remove();
        }
    }

    fn thin_checkpoints(&mut self) {
        while self.checkpoints.len() > CHECKPOINTS_MAX {
            self.stride = self.stride.max(CHECKPOINT_INTERVAL) * 2;
            let mut keep = false;
            self.checkpoints.retain(|_, _| {
                keep = !keep;
                keep
            });
        }
    }
}

fn decode(record: &EncodedLogRecord) -> io::Result<TransactionIndexRecord> {
    TransactionIndexRecord::decode(record.index, &record.bytes)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Calls `visit` for each index record on disk in `first..=last`.
pub(crate) fn for_each_record(
    disk: &DiskReader,
    first: LogIndex,
    last: LogIndex,
    mut visit: impl FnMut(TransactionIndexRecord),
) -> io::Result<()> {
    let mut next = first;
    while next <= last {
        let page = disk
            .read_accepted(next..last.next(), PAGE_BYTES)
            .map_err(io::Error::other)?;
        let Some(read_to) = page.last().map(|record| record.index) else {
            break;
        };
        for record in &page {
            visit(decode(record)?);
        }
        next = read_to.next();
    }
    Ok(())
}
