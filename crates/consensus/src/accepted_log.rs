//! Read access to the accepted transactions in the Raft log, for the feed, repairs and log
//! retention. Rejected transactions are skipped.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use openraft::EntryPayload;
use quorate_types::{
    AcceptedEntry, AcceptedTransaction, Checksums, Command, Gtid, GtidSet, LogIndex, ReadBatch,
    ReadError, UnreadParts,
};

use crate::accepted::AcceptedIndex;
use crate::apply::{IndexRecord, Place};
use crate::codec::invalid;
use crate::log::LogReader;
use crate::machine::Published;
use crate::types::RaftEntry;

/// Maximum bytes of log entries per read.
const READ_BYTES: usize = 1 << 20;

/// Reader for accepted transactions, in log order, up to the last entry that this node has applied.
///
/// The index identifies the accepted transactions, and the log holds their binlog events. Both keep
/// their newest part in memory and the rest on disk. Both can be purged concurrently with a read:
/// see [`Self::unless_purged`].
#[derive(Clone)]
pub struct AcceptedLog {
    log: LogReader,
    index: AcceptedIndex,
    published: Published,
}

impl AcceptedLog {
    pub(crate) fn new(log: LogReader, index: AcceptedIndex, published: Published) -> Self {
        Self {
            log,
            index,
            published,
        }
    }

    fn applied(&self) -> LogIndex {
        *self.published.index.borrow()
    }

    /// Returns the first readable log index. Earlier entries are purged, or about to be.
    fn first(&self) -> LogIndex {
        self.log.first().max(self.index.floor())
    }

    /// Returns the log index at which a consumer with the GTID set `executed` should start reading.
    /// Every accepted transaction before that index is in `executed`.
    ///
    /// # Errors
    /// [`ReadError::Purged`] if a transaction outside `executed` can no longer be read.
    pub async fn seek(&self, executed: &GtidSet) -> Result<LogIndex, ReadError> {
        Ok(self.find_missing(executed).await?.0)
    }

    /// Returns the first log entry that a server with the GTID set `executed` still needs.
    ///
    /// This differs from [`Self::seek`] for a fragmented transaction, which is indexed under its
    /// last fragment but needs the log from its first fragment on.
    ///
    /// # Errors
    /// See [`Self::seek`].
    pub async fn first_needed(&self, executed: &GtidSet) -> Result<LogIndex, ReadError> {
        Ok(self.find_missing(executed).await?.1)
    }

    /// Returns whether this node can still read every accepted transaction that is not in
    /// `executed`.
    #[must_use]
    pub fn can_serve(&self, executed: &GtidSet) -> bool {
        executed.contains_set(&self.index.unreadable())
    }

    /// Finds the first accepted transaction that is not in `executed`, and returns the indexes of
    /// its last and its first log entry, in that order.
    async fn find_missing(&self, executed: &GtidSet) -> Result<(LogIndex, LogIndex), ReadError> {
        loop {
            let first = self.first();
            if !self.can_serve(executed) {
                return Err(ReadError::Purged { first });
            }
            match self.walk(first, executed).await {
                // A concurrent purge may have hidden entries from the scan, so retry.
                Err(ReadError::Purged { .. }) if self.first() > first => {}
                found => return found,
            }
        }
    }

    async fn walk(
        &self,
        first: LogIndex,
        executed: &GtidSet,
    ) -> Result<(LogIndex, LogIndex), ReadError> {
        let mut at = self.index.checkpoint(executed).unwrap_or(first).max(first);
        let last = self.applied();
        // Scan forward from the checkpoint, skipping the transactions that are in `executed`.
        while at <= last {
            let records = self.records(at, last).await?;
            let missing = |record: &Arc<IndexRecord>| {
                let mut transactions = record.transactions.iter();
                let missing = transactions.find(|one| !executed.contains(one.gtid))?;
                let begin = match missing.place {
                    Place::Parts { first, .. } => first,
                    Place::Entry { .. } | Place::Nowhere => record.index,
                };
                Some((record.index, begin))
            };
            if let Some(found) = records.iter().find_map(missing) {
                return Ok(found);
            }
            at = end(&records, last).next();
        }
        Ok((at, at))
    }

    /// Finds accepted transactions that a server may have executed although they are missing from
    /// its GTID set `executed` (protocol 4.6).
    ///
    /// A missing transaction qualifies if it is in `known`, or if a later transaction is in
    /// `executed`, is not in `known`, and satisfies `proves`. Returns the qualifying GTIDs, and the
    /// log indexes of those that can still be read.
    ///
    /// # Errors
    /// [`ReadError::Purged`] if the log was purged during the scan.
    pub async fn passed_over(
        &self,
        executed: &GtidSet,
        known: &GtidSet,
        proves: impl Fn(&AcceptedTransaction) -> bool + Copy,
    ) -> Result<(GtidSet, Vec<LogIndex>), ReadError> {
        loop {
            let first = self.first();
            match self.walk_passed_over(first, executed, known, proves).await {
                // A concurrent purge may have hidden entries from the scan, so retry.
                Err(ReadError::Purged { .. }) if self.first() > first => {}
                found => return found,
            }
        }
    }

    async fn walk_passed_over(
        &self,
        first: LogIndex,
        executed: &GtidSet,
        known: &GtidSet,
        proves: impl Fn(&AcceptedTransaction) -> bool,
    ) -> Result<(GtidSet, Vec<LogIndex>), ReadError> {
        let mut entries = Vec::new();
        let unreadable = self.index.unreadable().difference(executed);
        let mut passed = unreadable.intersection(known);
        // GTIDs that are missing from `executed`, and not yet followed by a transaction that
        // satisfies `proves`.
        let mut lacking = unreadable.difference(known);
        let mut at_entries = Vec::new();
        let last = self.applied();
        let mut at = match lacking.is_empty() {
            true => self.index.checkpoint(executed).unwrap_or(first).max(first),
            false => first,
        };
        while at <= last {
            let records = self.records(at, last).await?;
            for record in &records {
                for transaction in &record.transactions {
                    let gtid = transaction.gtid;
                    if !executed.contains(gtid) {
                        if known.contains(gtid) {
                            passed.insert(gtid);
                            entries.push(record.index);
                        } else {
                            lacking.insert(gtid);
                            at_entries.push(record.index);
                        }
                    } else if !lacking.is_empty()
                        && !known.contains(gtid)
                        && let Some(read) = self.transaction(record.index, gtid).await?
                        && proves(&read)
                    {
                        passed.union(&std::mem::take(&mut lacking));
                        entries.append(&mut at_entries);
                    }
                }
            }
            at = end(&records, last).next();
        }
        entries.sort_unstable();
        entries.dedup();
        Ok((passed, entries))
    }

    async fn transaction(
        &self,
        entry: LogIndex,
        gtid: Gtid,
    ) -> Result<Option<AcceptedTransaction>, ReadError> {
        let transactions = self.read_entry(entry).await?;
        Ok(transactions.into_iter().find(|one| one.gtid() == gtid))
    }

    /// Returns the accepted transactions of a single log entry. This is cheap, because no other
    /// entry is read.
    ///
    /// # Errors
    /// See [`Self::read`].
    pub async fn read_entry(&self, at: LogIndex) -> Result<Vec<AcceptedTransaction>, ReadError> {
        let batch = self.read_upto(at, at.min(self.applied()), 1).await?;
        let entries = batch.entries.into_iter();
        Ok(entries.flat_map(|entry| entry.transactions).collect())
    }

    /// Returns accepted transactions in log order, starting at entry `from`.
    ///
    /// The batch holds at most `bytes_max` bytes, but always at least one entry if one exists.
    /// Never waits for more entries to be applied.
    ///
    /// # Errors
    /// [`ReadError::Purged`] if `from` is before the first readable entry.
    pub async fn read(&self, from: LogIndex, bytes_max: usize) -> Result<ReadBatch, ReadError> {
        self.read_upto(from, self.applied(), bytes_max).await
    }

    async fn read_upto(
        &self,
        from: LogIndex,
        last: LogIndex,
        bytes_max: usize,
    ) -> Result<ReadBatch, ReadError> {
        let mut batch = ReadBatch {
            entries: Vec::new(),
            next: from,
        };
        let mut left = bytes_max;
        // Buffer of log entries, so that adjacent entries need only one read.
        let mut entries = Vec::new().into_iter();
        while batch.next <= last {
            let records = self.records(batch.next, last).await?;
            let end = end(&records, last);
            for record in records {
                let is_its = |entry: &RaftEntry| entry.log_id.index == record.index.0;
                let mut entry = entries.find(is_its);
                if entry.is_none() {
                    let read = self.entries(record.index, last, left.min(READ_BYTES));
                    entries = read.await?.into_iter();
                    entry = entries.next();
                }
                let accepted = entry.and_then(|entry| accepted_entry(&record, &entry));
                let accepted = accepted.ok_or_else(|| damaged(record.index))?;
                let bytes = accepted.bytes();
                if bytes > left && !batch.entries.is_empty() {
                    return Ok(batch);
                }
                left = left.saturating_sub(bytes);
                batch.next = record.index.next();
                batch.entries.push(accepted);
                if left == 0 {
                    return Ok(batch);
                }
            }
            batch.next = end.next();
        }
        Ok(batch)
    }

    /// Returns the next fragments of an accepted transaction in order (at least one, if any
    /// remain), and advances `unread` past them.
    ///
    /// # Errors
    /// [`ReadError::Purged`] if the fragments can no longer be read.
    pub async fn read_parts(&self, unread: &mut UnreadParts) -> Result<Vec<Bytes>, ReadError> {
        let mut parts = Vec::new();
        while parts.is_empty() && !unread.is_empty() {
            let entries = self.entries(unread.next, unread.last, READ_BYTES).await?;
            if entries.is_empty() {
                return Err(damaged(unread.next));
            }
            for entry in &entries {
                unread.next = LogIndex(entry.log_id.index).next();
                if let Some(Command::Fragment(fragment)) = command(entry)
                    && unread.is_next(fragment)
                {
                    unread.part += 1;
                    parts.push(fragment.bytes.clone());
                }
            }
        }
        Ok(parts)
    }

    /// Returns the checksums of all indexed transactions at or after entry `from` that are not in
    /// `known`. The result may also include transactions that are in `known`.
    ///
    /// # Errors
    /// [`ReadError::Disk`] if the index cannot be read.
    pub async fn checksums(&self, known: &GtidSet, from: LogIndex) -> Result<Checksums, ReadError> {
        let last = self.applied();
        let mut checksums = Checksums::default();
        let mut at = self.index.checkpoint(known).unwrap_or_default().max(from);
        while at <= last {
            let records = self.all_records(at, last).await?;
            for transaction in records.iter().flat_map(|record| &record.transactions) {
                checksums.insert(transaction.gtid, transaction.checksum);
            }
            at = end(&records, last).next();
        }
        Ok(checksums)
    }

    /// Returns consecutive log entries starting at `from`, or no entries if `from` is missing.
    async fn entries(
        &self,
        from: LogIndex,
        last: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<RaftEntry>, ReadError> {
        let read = self.log.read(from.0..last.0 + 1, bytes_max).await;
        self.unless_purged(from, read)
    }

    /// Returns a prefix of the index records in `from..=last`, which is empty only if the range has
    /// no records.
    async fn records(
        &self,
        from: LogIndex,
        last: LogIndex,
    ) -> Result<Vec<Arc<IndexRecord>>, ReadError> {
        let read = self.all_records(from, last).await;
        self.unless_purged(from, read)
    }

    /// Like [`Self::records`], but also returns records of transactions whose events can no longer
    /// be read.
    async fn all_records(
        &self,
        from: LogIndex,
        last: LogIndex,
    ) -> io::Result<Vec<Arc<IndexRecord>>> {
        if let Some(records) = self.index.read_recent(from, last) {
            return Ok(records);
        }
        let index = self.index.clone();
        let read = self.log.on_disk(move |disk| index.read(disk, from, last));
        read.await?
    }

    /// Returns the result of a read that started at `from`, or `ReadError::Purged` if that entry is
    /// no longer readable.
    ///
    /// This check must come after the read. Purged entries disappear immediately, and their absence
    /// must not be mistaken for a range without transactions.
    fn unless_purged<T>(&self, from: LogIndex, read: io::Result<T>) -> Result<T, ReadError> {
        let first = self.first();
        if from < first {
            return Err(ReadError::Purged { first });
        }
        Ok(read?)
    }
}

/// Returns the last log index that a read of `records` covered, which is `last` if it found none.
fn end(records: &[Arc<IndexRecord>], last: LogIndex) -> LogIndex {
    records.last().map_or(last, |record| record.index)
}

fn damaged(index: LogIndex) -> ReadError {
    let what = format!("the Raft log is corrupt: entry {index} does not match the index of \
         accepted transactions");
    invalid(what).into()
}

fn command(entry: &RaftEntry) -> Option<&Command> {
    match &entry.payload {
        EntryPayload::Normal(command) => Some(&command.command),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

/// Extracts the transactions that `record` lists from `entry`. Returns `None` if the entry does not
/// contain them.
fn accepted_entry(record: &IndexRecord, entry: &RaftEntry) -> Option<AcceptedEntry> {
    let indexed = record.transactions.iter();
    let (epoch, source, transactions) = match command(entry)? {
        Command::Transactions(batch) => {
            let whole = indexed.map(|one| {
                let Place::Entry { position } = one.place else {
                    return None;
                };
                let transaction = batch.transactions.get(usize::try_from(position).ok()?)?;
                let is_its = transaction.gtid == one.gtid;
                is_its.then(|| AcceptedTransaction::Whole(transaction.clone()))
            });
            (batch.epoch, &batch.source, whole.collect::<Option<_>>()?)
        }
        Command::Fragment(last) => {
            let parts = indexed.map(|one| {
                let Place::Parts { first, .. } = one.place else {
                    return None;
                };
                let parts = UnreadParts::new(one.gtid, last.epoch, first..=record.index);
                Some(AcceptedTransaction::Parts(parts))
            });
            (last.epoch, &last.source, parts.collect::<Option<_>>()?)
        }
        _ => return None,
    };
    Some(AcceptedEntry {
        index: record.index,
        epoch,
        source: source.clone(),
        transactions,
    })
}

#[cfg(test)]
mod tests;
