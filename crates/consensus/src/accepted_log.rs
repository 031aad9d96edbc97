//! Read access to the accepted transactions in the Raft log, for the feed, repairs and log
//! retention. Rejected transactions are skipped.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use openraft::EntryPayload;
use quorate_types::{
    AcceptedEntry, AcceptedTransaction, Command, Gtid, GtidChecksums, GtidSet, LogIndex,
    LogReadError, TransactionFragmentCursor, TransactionReadBatch,
};

use crate::accepted::AcceptedTransactionIndex;
use crate::apply::{EventLocationInRaftLog, TransactionIndexRecord};
use crate::codec::invalid_data;
use crate::log::LogReader;
use crate::state_machine::StateMachineWatchChannels;
use crate::types::RaftEntry;

/// Maximum bytes of log entries per read.
const READ_BYTES: usize = 1 << 20;

/// Reader for accepted transactions, in log order, up to the last entry that this node has applied.
///
/// The index identifies the accepted transactions, and the log holds their binlog events. Both keep
/// their newest part in memory and the rest on disk. Both can be purged concurrently with a read:
/// see [`Self::check_not_purged`].
#[derive(Clone)]
pub struct AcceptedTransactionReader {
    log: LogReader,
    index: AcceptedTransactionIndex,
    published: StateMachineWatchChannels,
}

impl AcceptedTransactionReader {
    pub(crate) fn new(
        log: LogReader,
        index: AcceptedTransactionIndex,
        published: StateMachineWatchChannels,
    ) -> Self {
        Self {
            log,
            index,
            published,
        }
    }

    fn last_applied(&self) -> LogIndex {
        *self.published.index.borrow()
    }

    /// Returns the first readable log index. Earlier entries are purged, or about to be.
    fn first_readable(&self) -> LogIndex {
        self.log.first().max(self.index.first_readable())
    }

    /// Returns the log index at which a consumer with the GTID set `executed` should start reading.
    /// Every accepted transaction before that index is in `executed`.
    ///
    /// # Errors
    /// [`LogReadError::Purged`] if a transaction outside `executed` can no longer be read.
    pub async fn seek(&self, executed: &GtidSet) -> Result<LogIndex, LogReadError> {
        Ok(self.find_missing(executed).await?.0)
    }

    /// Returns the first log entry that a server with the GTID set `executed` still needs.
    ///
    /// This differs from [`Self::seek`] for a fragmented transaction, which is indexed under its
    /// last fragment but needs the log from its first fragment on.
    ///
    /// # Errors
    /// See [`Self::seek`].
    pub async fn first_needed(&self, executed: &GtidSet) -> Result<LogIndex, LogReadError> {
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
    async fn find_missing(&self, executed: &GtidSet) -> Result<(LogIndex, LogIndex), LogReadError> {
        loop {
            let first = self.first_readable();
            if !self.can_serve(executed) {
                return Err(LogReadError::Purged { first });
            }
            match self.scan_for_missing(first, executed).await {
                // A concurrent purge may have hidden entries from the scan, so retry.
                Err(LogReadError::Purged { .. }) if self.first_readable() > first => {}
                found => return found,
            }
        }
    }

    async fn scan_for_missing(
        &self,
        first: LogIndex,
        executed: &GtidSet,
    ) -> Result<(LogIndex, LogIndex), LogReadError> {
        let mut at = self
            .index
            .find_checkpoint(executed)
            .unwrap_or(first)
            .max(first);
        let last = self.last_applied();
        // Scan forward from the checkpoint, skipping the transactions that are in `executed`.
        while at <= last {
            let records = self.read_records(at, last).await?;
            let missing = |record: &Arc<TransactionIndexRecord>| {
                let mut transactions = record.transactions.iter();
                let missing = transactions.find(|txn| !executed.contains(txn.gtid))?;
                let begin = match missing.location {
                    EventLocationInRaftLog::Fragments { first, .. } => first,
                    EventLocationInRaftLog::Entry { .. } | EventLocationInRaftLog::Unavailable => {
                        record.index
                    }
                };
                Some((record.index, begin))
            };
            if let Some(found) = records.iter().find_map(missing) {
                return Ok(found);
            }
            at = last_covered(&records, last).next();
        }
        Ok((at, at))
    }

    /// Finds accepted transactions that a server may have executed although they are missing from
    /// its GTID set `executed` (protocol 4.6).
    ///
    /// A missing transaction qualifies if it is in `known`, or if a later transaction is in
    /// `executed`, is not in `known`, and satisfies `proves_order`. Returns the qualifying GTIDs, and the
    /// log indexes of those that can still be read.
    ///
    /// # Errors
    /// [`LogReadError::Purged`] if the log was purged during the scan.
    pub async fn find_unrecorded(
        &self,
        executed: &GtidSet,
        known: &GtidSet,
        proves_order: impl Fn(&AcceptedTransaction) -> bool + Copy,
    ) -> Result<(GtidSet, Vec<LogIndex>), LogReadError> {
        loop {
            let first = self.first_readable();
            match self
                .scan_for_unrecorded(first, executed, known, proves_order)
                .await
            {
                // A concurrent purge may have hidden entries from the scan, so retry.
                Err(LogReadError::Purged { .. }) if self.first_readable() > first => {}
                found => return found,
            }
        }
    }

    async fn scan_for_unrecorded(
        &self,
        first: LogIndex,
        executed: &GtidSet,
        known: &GtidSet,
        proves_order: impl Fn(&AcceptedTransaction) -> bool,
    ) -> Result<(GtidSet, Vec<LogIndex>), LogReadError> {
        let mut entries = Vec::new();
        let unreadable = self.index.unreadable().difference(executed);
        let mut unrecorded = unreadable.intersection(known);
        // GTIDs that are missing from `executed`, and not yet followed by a transaction that
        // satisfies `proves`.
        let mut unproven = unreadable.difference(known);
        let mut unproven_entries = Vec::new();
        let last = self.last_applied();
        let mut at = match unproven.is_empty() {
            true => self
                .index
                .find_checkpoint(executed)
                .unwrap_or(first)
                .max(first),
            false => first,
        };
        while at <= last {
            let records = self.read_records(at, last).await?;
            for record in &records {
                for transaction in &record.transactions {
                    let gtid = transaction.gtid;
                    if !executed.contains(gtid) {
                        if known.contains(gtid) {
                            unrecorded.insert(gtid);
                            entries.push(record.index);
                        } else {
                            unproven.insert(gtid);
                            unproven_entries.push(record.index);
                        }
                    } else if !unproven.is_empty()
                        && !known.contains(gtid)
                        && let Some(read) = self.read_transaction(record.index, gtid).await?
                        && proves_order(&read)
                    {
                        unrecorded.union(&std::mem::take(&mut unproven));
                        entries.append(&mut unproven_entries);
                    }
                }
            }
            at = last_covered(&records, last).next();
        }
        entries.sort_unstable();
        entries.dedup();
        Ok((unrecorded, entries))
    }

    async fn read_transaction(
        &self,
        entry: LogIndex,
        gtid: Gtid,
    ) -> Result<Option<AcceptedTransaction>, LogReadError> {
        let transactions = self.read_entry(entry).await?;
        Ok(transactions.into_iter().find(|txn| txn.gtid() == gtid))
    }

    /// Returns the accepted transactions of a single log entry. This is cheap, because no other
    /// entry is read.
    ///
    /// # Errors
    /// See [`Self::read`].
    pub async fn read_entry(&self, at: LogIndex) -> Result<Vec<AcceptedTransaction>, LogReadError> {
        let batch = self.read_upto(at, at.min(self.last_applied()), 1).await?;
        let entries = batch.entries.into_iter();
        Ok(entries.flat_map(|entry| entry.transactions).collect())
    }

    /// Returns accepted transactions in log order, starting at entry `from`.
    ///
    /// The batch holds at most `bytes_max` bytes, but always at least one entry if one exists.
    /// Never waits for more entries to be applied.
    ///
    /// # Errors
    /// [`LogReadError::Purged`] if `from` is before the first readable entry.
    pub async fn read(
        &self,
        from: LogIndex,
        bytes_max: usize,
    ) -> Result<TransactionReadBatch, LogReadError> {
        self.read_upto(from, self.last_applied(), bytes_max).await
    }

    async fn read_upto(
        &self,
        from: LogIndex,
        last: LogIndex,
        bytes_max: usize,
    ) -> Result<TransactionReadBatch, LogReadError> {
        let mut batch = TransactionReadBatch {
            entries: Vec::new(),
            next: from,
        };
        let mut bytes_left = bytes_max;
        // Buffer of log entries, so that adjacent entries need only one read.
        let mut entries = Vec::new().into_iter();
        while batch.next <= last {
            let records = self.read_records(batch.next, last).await?;
            let end = last_covered(&records, last);
            for record in records {
                let is_match = |entry: &RaftEntry| entry.log_id.index == record.index.0;
                let mut entry = entries.find(is_match);
                if entry.is_none() {
                    let read =
                        self.read_log_entries(record.index, last, bytes_left.min(READ_BYTES));
                    entries = read.await?.into_iter();
                    entry = entries.next();
                }
                let accepted = entry.and_then(|entry| accepted_entry(&record, &entry));
                let accepted = accepted.ok_or_else(|| corruption_error(record.index))?;
                let bytes = accepted.bytes();
                if bytes > bytes_left && !batch.entries.is_empty() {
                    return Ok(batch);
                }
                bytes_left = bytes_left.saturating_sub(bytes);
                batch.next = record.index.next();
                batch.entries.push(accepted);
                if bytes_left == 0 {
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
    /// [`LogReadError::Purged`] if the fragments can no longer be read.
    pub async fn read_parts(
        &self,
        unread: &mut TransactionFragmentCursor,
    ) -> Result<Vec<Bytes>, LogReadError> {
        let mut parts = Vec::new();
        while parts.is_empty() && !unread.is_empty() {
            let entries = self
                .read_log_entries(unread.next, unread.last, READ_BYTES)
                .await?;
            if entries.is_empty() {
                return Err(corruption_error(unread.next));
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
    /// [`LogReadError::Disk`] if the index cannot be read.
    pub async fn checksums(
        &self,
        known: &GtidSet,
        from: LogIndex,
    ) -> Result<GtidChecksums, LogReadError> {
        let last = self.last_applied();
        let mut checksums = GtidChecksums::default();
        let mut at = self
            .index
            .find_checkpoint(known)
            .unwrap_or_default()
            .max(from);
        while at <= last {
            let records = self.read_records_unchecked(at, last).await?;
            for transaction in records.iter().flat_map(|record| &record.transactions) {
                checksums.insert(transaction.gtid, transaction.checksum);
            }
            at = last_covered(&records, last).next();
        }
        Ok(checksums)
    }

    /// Returns consecutive log entries starting at `from`, or no entries if `from` is missing.
    async fn read_log_entries(
        &self,
        from: LogIndex,
        last: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<RaftEntry>, LogReadError> {
        let read = self.log.read(from.0..last.0 + 1, bytes_max).await;
        self.check_not_purged(from, read)
    }

    /// Returns a prefix of the index records in `from..=last`, which is empty only if the range has
    /// no records.
    async fn read_records(
        &self,
        from: LogIndex,
        last: LogIndex,
    ) -> Result<Vec<Arc<TransactionIndexRecord>>, LogReadError> {
        let read = self.read_records_unchecked(from, last).await;
        self.check_not_purged(from, read)
    }

    /// Like [`Self::read_records`], but also returns records of transactions whose events can no longer
    /// be read.
    async fn read_records_unchecked(
        &self,
        from: LogIndex,
        last: LogIndex,
    ) -> io::Result<Vec<Arc<TransactionIndexRecord>>> {
        if let Some(records) = self.index.read_recent(from, last) {
            return Ok(records);
        }
        let index = self.index.clone();
        let read = self.log.with_disk(move |disk| index.read(disk, from, last));
        read.await?
    }

    /// Returns the result of a read that started at `from`, or `LogReadError::Purged` if that entry is
    /// no longer readable.
    ///
    /// This check must come after the read. Purged entries disappear immediately, and their absence
    /// must not be mistaken for a range without transactions.
    fn check_not_purged<T>(&self, from: LogIndex, read: io::Result<T>) -> Result<T, LogReadError> {
        let first = self.first_readable();
        if from < first {
            return Err(LogReadError::Purged { first });
        }
        Ok(read?)
    }
}

/// Returns the last log index that a read of `records` covered, which is `last` if it found none.
fn last_covered(records: &[Arc<TransactionIndexRecord>], last: LogIndex) -> LogIndex {
    records.last().map_or(last, |record| record.index)
}

fn corruption_error(index: LogIndex) -> LogReadError {
    let message = format!(
        "the Raft log is corrupt: entry {index} does not match the index of \
         accepted transactions"
    );
    invalid_data(message).into()
}

fn command(entry: &RaftEntry) -> Option<&Command> {
    match &entry.payload {
        EntryPayload::Normal(command) => Some(&command.command),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

/// Extracts the transactions that `record` lists from `entry`. Returns `None` if the entry does not
/// contain them.
fn accepted_entry(record: &TransactionIndexRecord, entry: &RaftEntry) -> Option<AcceptedEntry> {
    let indexed = record.transactions.iter();
    let (epoch, source, transactions, settings) = match command(entry)? {
        Command::Transactions(batch) => {
            let unfragmented = indexed.map(|txn| {
                let EventLocationInRaftLog::Entry { position } = txn.location else {
                    return None;
                };
                let transaction = batch.transactions.get(usize::try_from(position).ok()?)?;
                let is_match = transaction.gtid == txn.gtid;
                is_match.then(|| AcceptedTransaction::Complete(transaction.clone()))
            });
            (
                batch.epoch,
                &batch.source,
                unfragmented.collect::<Option<_>>()?,
                batch.settings.clone(),
            )
        }
        Command::Fragment(last) => {
            let parts = indexed.map(|txn| {
                let EventLocationInRaftLog::Fragments { first, .. } = txn.location else {
                    return None;
                };
                let parts =
                    TransactionFragmentCursor::new(txn.gtid, last.epoch, first..=record.index);
                Some(AcceptedTransaction::Fragmented(parts))
            });
            (
                last.epoch,
                &last.source,
                parts.collect::<Option<_>>()?,
                [(last.gtid, last.settings.clone())].into(),
            )
        }
        _ => return None,
    };
    Some(AcceptedEntry {
        settings,
        index: record.index,
        epoch,
        source: source.clone(),
        transactions,
    })
}

#[cfg(test)]
mod tests;
