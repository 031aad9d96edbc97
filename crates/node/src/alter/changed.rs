//! Follows what transactions change in one table, by the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_binlog::{
    Beyond, ChangedKeys, ChecksumAlgorithm, EventError, FollowedTable, FormatDescription, Key,
};
use quorate_replication::CommittedLog;
use quorate_types::{AcceptedEntry, AcceptedTransaction, GtidSet, LogIndex, ReadError};

use super::change::{Failure, Place};

const READ_BYTES: usize = 4 << 20;
/// Keys that are usually given out at once. A large transaction has several such parts.
pub(super) const SOME: usize = 1000;
/// As many as there may ever be, for rows that are in each other's way.
pub(super) const ALL: usize = usize::MAX;

/// Rows that changed, and the transactions that did it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Changed {
    pub(super) keys: BTreeSet<Key>,
    pub(super) by: GtidSet,
}

/// Whoever copies the rows.
pub(super) trait CopyAnew: Send {
    /// Copies what changed. `place` is where somebody has to begin who knows nothing of what comes next.
    fn copy_anew(
        &mut self,
        changed: Changed,
        place: Place,
    ) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// A place in the log, up to which all changes were given out.
pub(super) struct Follower<L> {
    log: L,
    table: Arc<FollowedTable>,
    next: LogIndex,
    /// XA transactions that are not decided, and where they are if they changed the table.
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

    /// Where another one has to begin.
    pub(super) fn place(&self) -> Place {
        let open = self.prepared.values().flatten().min().copied();
        let harmless = self.prepared.iter().filter(|(_, place)| place.is_none());
        Place {
            next: open.map_or(self.next, |open| open.min(self.next)).0,
            harmless: harmless.map(|(id, _)| id.clone()).collect(),
            known_from: self.known_from.0,
        }
    }

    /// How many entries of the log are still to be read.
    pub(super) fn behind(&self) -> u64 {
        let end = self.log.applied().borrow().next();
        end.0.saturating_sub(self.next.0)
    }

    /// Gives out everything up to where this node applied its log when it was called.
    ///
    /// # Errors
    /// After an error this follower is of no use any more.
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
                        let why = format!("nobody knows what the XA transaction {id} changed");
                        return Err(Failure::Anew(why));
                    }
                },
                Some(Beyond::RollsBack(id)) => drop(self.prepared.remove(&id)),
                Some(Beyond::Unfollowed(statement)) => {
                    let statement: String = statement.chars().take(200).collect();
                    let why = format!("another statement changed the table meanwhile: {statement}");
                    return Err(Failure::given_up(why));
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Gives the keys of an entry out again.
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

    /// Whether it changed rows of the table, and what else it did.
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
        Self::given_up(format!("a change of the table cannot be followed: {error}"))
    }
}

#[cfg(test)]
mod tests;
