//! Reads the Raft log to find the keys of the rows that transactions change in the table that is
//! being copied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_binlog::{
    Beyond, ChangedKeys, ChecksumAlgorithm, EventError, FollowedTable, FormatDescription, Key,
};
use quorate_replication::CommittedLog;
use quorate_types::{AcceptedEntry, AcceptedTransaction, GtidSet, LogIndex, ReadError};

use super::change::{Failure, Place};

const READ_BYTES: usize = 4 << 20;
/// The usual number of changed keys per batch. A large transaction is split into several batches.
pub(super) const SOME: usize = 1000;
/// The batch size that puts all changed keys into one batch. This is needed when outdated rows
/// collide on a unique key.
pub(super) const ALL: usize = usize::MAX;

/// A batch of changed rows: their keys, and the transactions that changed them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Changed {
    pub(super) keys: BTreeSet<Key>,
    pub(super) by: GtidSet,
}

/// A consumer of changed rows, which copies them into the shadow table again.
pub(super) trait CopyAnew: Send {
    /// Copies a batch of changed rows again. `place` is the checkpoint from which tracking must
    /// resume if no further batch is processed.
    fn copy_anew(
        &mut self,
        changed: Changed,
        place: Place,
    ) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// Reads the Raft log from a checkpoint, and passes the keys of a table's changed rows to a
/// [`CopyAnew`] in batches.
pub(super) struct Follower<L> {
    log: L,
    table: Arc<FollowedTable>,
    next: LogIndex,
    /// The XA transactions that are still prepared, each with the index of its `XA PREPARE` entry
    /// if it modified the table.
    prepared: BTreeMap<String, Option<LogIndex>>,
    known_from: LogIndex,
    found: Changed,
    keys_max: usize,
}

impl<L: CommittedLog> Follower<L> {
    pub(super) fn new(log: L, table: FollowedTable, place: &Place, keys_max: usize) -> Self {
        let harmless = place.harmless.iter();
        Self {
            log,
            table: Arc::new(table),
            next: LogIndex(place.next),
            prepared: harmless.map(|id| (id.clone(), None)).collect(),
            known_from: LogIndex(place.known_from),
            found: Changed::default(),
            keys_max,
        }
    }

    /// Returns the checkpoint from which a new tracker must resume. It never lies beyond a prepared
    /// XA transaction that modified the table.
    pub(super) fn place(&self) -> Place {
        let open = self.prepared.values().flatten().min().copied();
        let harmless = self.prepared.iter().filter(|(_, place)| place.is_none());
        Place {
            next: open.map_or(self.next, |open| open.min(self.next)).0,
            harmless: harmless.map(|(id, _)| id.clone()).collect(),
            known_from: self.known_from.0,
        }
    }

    /// Returns the number of applied log entries that have not been read yet.
    pub(super) fn behind(&self) -> u64 {
        let end = self.log.applied().borrow().next();
        end.0.saturating_sub(self.next.0)
    }

    /// Passes all changes to `copier`, up to the log entry that this node had applied at the time
    /// of the call.
    ///
    /// # Errors
    /// After an error the tracker must not be used again.
    pub(super) async fn catch_up(&mut self, copier: &mut impl CopyAnew) -> Result<(), Failure> {
        let last = *self.log.applied().borrow();
        while self.next <= last {
            let batch = self.log.read(self.next, READ_BYTES).await?;
            for entry in &batch.entries {
                self.next = entry.index;
                self.entry(entry, copier).await?;
                self.next = entry.index.next();
            }
            self.next = self.next.max(batch.next);
        }
        self.give(copier).await
    }

    async fn give(&mut self, copier: &mut impl CopyAnew) -> Result<(), Failure> {
        let changed = std::mem::take(&mut self.found);
        match changed.keys.is_empty() {
            true => Ok(()),
            false => copier.copy_anew(changed, self.place()).await,
        }
    }

    async fn entry(
        &mut self,
        entry: &AcceptedEntry,
        copier: &mut impl CopyAnew,
    ) -> Result<(), Failure> {
        let algorithm = algorithm(entry)?;
        for transaction in &entry.transactions {
            let (changes, beyond) = self.transaction(transaction, algorithm, copier).await?;
            match beyond {
                Some(Beyond::Prepared(id)) => {
                    self.prepared.insert(id, changes.then_some(entry.index));
                }
                Some(Beyond::Commits(id)) => match self.prepared.get(&id).copied() {
                    Some(Some(index)) => {
                        self.found.by.insert(transaction.gtid());
                        self.once_more(index, copier).await?;
                        self.prepared.remove(&id);
                    }
                    Some(None) => drop(self.prepared.remove(&id)),
                    None if entry.index < self.known_from => {}
                    None => {
                        let why = format!("cannot determine which rows the XA transaction {id} \
                             changed, because its XA PREPARE was not seen");
                        return Err(Failure::Anew(why));
                    }
                },
                Some(Beyond::RollsBack(id)) => drop(self.prepared.remove(&id)),
                Some(Beyond::Unfollowed(statement)) => {
                    let statement: String = statement.chars().take(200).collect();
                    let why = format!("a statement without row events modified the table during \
                         the online schema change: {statement}");
                    return Err(Failure::given_up(why));
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Collects the changed keys of the entry at `index` again. The changes of an `XA PREPARE` take
    /// effect only at `XA COMMIT`.
    async fn once_more(
        &mut self,
        index: LogIndex,
        copier: &mut impl CopyAnew,
    ) -> Result<(), Failure> {
        let batch = self.log.read(index, 1).await?;
        for entry in batch.entries.iter().filter(|entry| entry.index == index) {
            let algorithm = algorithm(entry)?;
            for transaction in &entry.transactions {
                self.transaction(transaction, algorithm, copier).await?;
            }
        }
        Ok(())
    }

    /// Collects the changed keys of one transaction. Returns whether it changed rows of the table,
    /// and any other relevant effect, such as an XA statement or DDL.
    async fn transaction(
        &mut self,
        transaction: &AcceptedTransaction,
        algorithm: ChecksumAlgorithm,
        copier: &mut impl CopyAnew,
    ) -> Result<(bool, Option<Beyond>), Failure> {
        let table = self.table.clone();
        let mut read = ChangedKeys::new(&table, algorithm);
        let mut changes = false;
        let mut unread = match transaction {
            AcceptedTransaction::Whole(whole) => {
                read.push(&whole.events)?;
                None
            }
            AcceptedTransaction::Parts(parts) => Some(*parts),
        };
        loop {
            let keys = read.take();
            if !keys.is_empty() {
                changes = true;
                self.found.by.insert(transaction.gtid());
                self.found.keys.extend(keys);
            }
            if self.found.keys.len() >= self.keys_max {
                self.give(copier).await?;
            }
            let Some(parts) = unread.as_mut().filter(|parts| !parts.is_empty()) else {
                return Ok((changes, read.beyond()));
            };
            for part in self.log.read_parts(parts).await? {
                read.push(&part)?;
            }
        }
    }
}

fn algorithm(entry: &AcceptedEntry) -> Result<ChecksumAlgorithm, EventError> {
    FormatDescription::parse(entry.source.format.clone()).map(|format| format.algorithm)
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Purged { .. } => Self::Anew(error.to_string()),
            ReadError::Disk(_) => Self::Interrupted(quorate_types::chain(&error)),
        }
    }
}

impl From<EventError> for Failure {
    fn from(error: EventError) -> Self {
        Self::given_up(format!("failed to read the changed rows from a binlog event: {error}"))
    }
}

#[cfg(test)]
mod tests;
