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

/// Bytes of entries that are read of the log at once.
const READ_BYTES: usize = 1 << 20;

/// Reads accepted transactions, in log order, up to what this node applied.
///
/// The index says which they are, the log has their events. Both have their end in memory and the
/// rest on the disk, and both lose their beginning while somebody reads: see [`Self::unless_purged`].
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

    /// The first entry that can be read: those before it are purged, or about to be.
    fn first(&self) -> LogIndex {
        self.log.first().max(self.index.floor())
    }

    /// Where to start reading for a consumer that has `executed`: no accepted transaction before
    /// this index is outside the set.
    ///
    /// # Errors
    /// [`ReadError::Purged`] if a transaction outside `executed` can no longer be read.
    pub async fn seek(&self, executed: &GtidSet) -> Result<LogIndex, ReadError> {
        Ok(self.find_missing(executed).await?.0)
    }

    /// The first entry that a server that has `executed` still needs. A transaction in parts is
    /// read from where its last part is, and needs the log from its first part on.
    ///
    /// # Errors
    /// As [`Self::seek`].
    pub async fn first_needed(&self, executed: &GtidSet) -> Result<LogIndex, ReadError> {
        Ok(self.find_missing(executed).await?.1)
    }

    /// Whether everything outside `executed` can still be read here.
    #[must_use]
    pub fn can_serve(&self, executed: &GtidSet) -> bool {
        executed.contains_set(&self.index.unreadable())
    }

    /// The entry where the first transaction outside `executed` ends, and where it begins.
    async fn find_missing(&self, executed: &GtidSet) -> Result<(LogIndex, LogIndex), ReadError> {
        loop {
            let first = self.first();
            if !self.can_serve(executed) {
                return Err(ReadError::Purged { first });
            }
            match self.walk(first, executed).await {
                // Something was purged meanwhile: the walk may have missed it.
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
        // From the checkpoint on, past what is known to be there entry by entry.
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

    /// The accepted transactions that `executed` lacks though they are in `known`, or it has a later one
    /// that is not and that `proves` it; and the entries of those that can still be read.
    ///
    /// # Errors
    /// [`ReadError::Purged`] if the log was purged meanwhile.
    pub async fn passed_over(
        &self,
        executed: &GtidSet,
        known: &GtidSet,
        proves: impl Fn(&AcceptedTransaction) -> bool + Copy,
    ) -> Result<(GtidSet, Vec<LogIndex>), ReadError> {
        loop {
            let first = self.first();
            match self.walk_passed_over(first, executed, known, proves).await {
                // Something was purged meanwhile: the walk may have missed it.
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
        // Lacking, and not followed by one that proves anything yet.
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

    /// The accepted transactions of one entry: cheap, as it looks at no other one.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn read_entry(&self, at: LogIndex) -> Result<Vec<AcceptedTransaction>, ReadError> {
        let batch = self.read_upto(at, at.min(self.applied()), 1).await?;
        let entries = batch.entries.into_iter();
        Ok(entries.flat_map(|entry| entry.transactions).collect())
    }

    /// Accepted transactions at and after `from` in log order: at most `bytes_max` of them, but at
    /// least one entry if there is any. Never waits for more to be applied.
    ///
    /// # Errors
    /// [`ReadError::Purged`] if `from` is before what can be read.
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
        // Neighbours cost one read.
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

    /// The next parts of an accepted transaction, in order, at least one; `unread` goes on behind
    /// them.
    ///
    /// # Errors
    /// [`ReadError::Purged`] if they can no longer be read.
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

    /// The checksum of every transaction outside `known` that is still in the index from an entry on, and
    /// of some others.
    ///
    /// # Errors
    /// [`ReadError::Disk`]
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

    /// Entries of the log from `from` on, without gaps; none if `from` is missing.
    async fn entries(
        &self,
        from: LogIndex,
        last: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<RaftEntry>, ReadError> {
        let read = self.log.read(from.0..last.0 + 1, bytes_max).await;
        self.unless_purged(from, read)
    }

    /// Some of the first records of the index from `from` to `last`; none if there are none.
    async fn records(
        &self,
        from: LogIndex,
        last: LogIndex,
    ) -> Result<Vec<Arc<IndexRecord>>, ReadError> {
        let read = self.all_records(from, last).await;
        self.unless_purged(from, read)
    }

    /// The same, also of transactions whose events can no longer be read.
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

    /// What was read from `from` on, if that can still be read. This is asked afterwards: what is
    /// purged disappears at once, and its absence must not be taken for nothing having been there.
    fn unless_purged<T>(&self, from: LogIndex, read: io::Result<T>) -> Result<T, ReadError> {
        let first = self.first();
        if from < first {
            return Err(ReadError::Purged { first });
        }
        Ok(read?)
    }
}

/// Gives up to where records were read: all up to `last` if there are none.
fn end(records: &[Arc<IndexRecord>], last: LogIndex) -> LogIndex {
    records.last().map_or(last, |record| record.index)
}

fn damaged(index: LogIndex) -> ReadError {
    let what = format!("the log is damaged: entry {index} is not what the index says");
    invalid(what).into()
}

fn command(entry: &RaftEntry) -> Option<&Command> {
    match &entry.payload {
        EntryPayload::Normal(command) => Some(&command.command),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

/// The transactions of the entry that its record names; none if they are not there.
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
