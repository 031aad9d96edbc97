//! Reads the Raft log to find the keys of the rows that transactions change in the table that is
//! being copied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_binlog::{
    ChangeTrackedTable, ChangedKeyScanner, ChecksumAlgorithm, EventError, FormatDescription,
    RowKeyValues, XaOrUntrackedStatement,
};
use quorate_mysqld::AdminSession;
use quorate_replication::CommittedLog;
use quorate_types::{AcceptedEntry, AcceptedTransaction, GtidSet, LogIndex, LogReadError};

use super::state::{SchemaChangeError, ShadowTableCheckpoint};
use crate::sql::{KeyText, OnlineAlterRejectionReason, ShadowTableCopy};

const READ_BYTES: usize = 4 << 20;
/// The usual number of changed keys per batch. A large transaction is split into several batches.
pub(super) const BATCH_KEYS: usize = 1000;
/// The batch size that puts all changed keys into one batch. This is needed when outdated rows
/// collide on a unique key.
pub(super) const UNLIMITED_KEYS: usize = usize::MAX;

/// A batch of changed rows: their keys, and the transactions that changed them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ChangedRows {
    pub(super) keys: BTreeSet<RowKeyValues>,
    /// The referenced values of deleted and updated rows in each watched parent, by its position in
    /// [`TrackedTables::parents`].
    pub(super) parent_values: BTreeMap<usize, BTreeSet<RowKeyValues>>,
    pub(super) gtids: GtidSet,
}

impl ChangedRows {
    pub(super) fn len(&self) -> usize {
        let parent_values = self.parent_values.values().map(BTreeSet::len);
        self.keys.len() + parent_values.sum::<usize>()
    }

    pub(super) fn extend(&mut self, other: Self) {
        self.keys.extend(other.keys);
        for (parent, values) in other.parent_values {
            self.parent_values.entry(parent).or_default().extend(values);
        }
        self.gtids.union(&other.gtids);
    }

    /// Returns the keys in the form that the statements of `copy` take, including those of the rows that reference a
    /// changed parent row.
    pub(super) async fn key_texts(
        &self,
        session: &mut AdminSession,
        copy: &ShadowTableCopy,
    ) -> Result<BTreeSet<Vec<KeyText>>, SchemaChangeError> {
        let keys: Option<BTreeSet<_>> = self.keys.iter().map(|key| copy.key_text(key)).collect();
        let mut keys = keys
            .ok_or_else(|| SchemaChangeError::fatal(OnlineAlterRejectionReason::KeyTypeMismatch))?;
        for (parent, values) in &self.parent_values {
            keys.extend(copy.find_children(session, *parent, values).await?);
        }
        Ok(keys)
    }
}

/// The tables whose row events the tracker reads.
pub(super) struct TrackedTables {
    pub(super) table: ChangeTrackedTable,
    /// The parents whose changes can affect rows of the table without a row event of their own.
    pub(super) parents: Vec<ChangeTrackedTable>,
}

impl TrackedTables {
    pub(super) fn of(copy: &ShadowTableCopy) -> Self {
        Self {
            table: copy.followed_table().clone(),
            parents: copy.watched_parents(),
        }
    }
}

/// Scans one transaction for changes to all tracked tables.
struct TransactionScanner<'t> {
    table: ChangedKeyScanner<'t>,
    parents: Vec<ChangedKeyScanner<'t>>,
}

impl<'t> TransactionScanner<'t> {
    fn new(tables: &'t TrackedTables, algorithm: ChecksumAlgorithm) -> Self {
        let for_parent = |parent| ChangedKeyScanner::for_parent(parent, algorithm);
        Self {
            table: ChangedKeyScanner::new(&tables.table, algorithm),
            parents: tables.parents.iter().map(for_parent).collect(),
        }
    }

    fn push(&mut self, bytes: &[u8]) -> Result<(), EventError> {
        let mut scanners = self.parents.iter_mut().chain([&mut self.table]);
        scanners.try_for_each(|scanner| scanner.push(bytes))
    }

    fn take_changes(&mut self) -> ChangedRows {
        let values = self.parents.iter_mut().map(ChangedKeyScanner::take_keys);
        ChangedRows {
            parent_values: values
                .enumerate()
                .filter(|(_, values)| !values.is_empty())
                .collect(),
            keys: self.table.take_keys(),
            gtids: GtidSet::new(),
        }
    }

    /// Returns an untracked statement on any of the tables, or else the transaction's XA state change.
    fn into_side_effect(self) -> Option<XaOrUntrackedStatement> {
        let mut effects = self
            .parents
            .into_iter()
            .filter_map(ChangedKeyScanner::into_side_effect);
        let untracked =
            effects.find(|effect| matches!(effect, XaOrUntrackedStatement::UntrackedStatement(_)));
        untracked.or(self.table.into_side_effect())
    }
}

/// A consumer of changed rows, which copies them into the shadow table again.
pub(super) trait RecopyRows: Send {
    /// Copies a batch of changed rows again. `checkpoint` is the checkpoint from which tracking must
    /// resume if no further batch is processed.
    fn recopy(
        &mut self,
        changed: ChangedRows,
        checkpoint: ShadowTableCheckpoint,
    ) -> impl Future<Output = Result<(), SchemaChangeError>> + Send;

    /// Reports that the session with this connection id wrote to the shadow table's schema in the log entry `index`.
    fn on_shadow_write(&mut self, _connection_id: u64, _index: LogIndex) {}
}

/// Reads the Raft log from a checkpoint, and passes the keys of a table's changed rows to a
/// [`RecopyRows`] in batches.
pub(super) struct ChangedRowTracker<L> {
    log: L,
    tables: Arc<TrackedTables>,
    next: LogIndex,
    /// The XA transactions that are still prepared, each with the index of its `XA PREPARE` entry
    /// if it modified the table.
    prepared: BTreeMap<String, Option<LogIndex>>,
    known_from: LogIndex,
    pending: ChangedRows,
    keys_max: usize,
}

impl<L: CommittedLog> ChangedRowTracker<L> {
    pub(super) fn new(
        log: L,
        tables: TrackedTables,
        checkpoint: &ShadowTableCheckpoint,
        keys_max: usize,
    ) -> Self {
        let unrelated = checkpoint.harmless.iter();
        Self {
            log,
            tables: Arc::new(tables),
            next: LogIndex(checkpoint.next),
            prepared: unrelated.map(|id| (id.clone(), None)).collect(),
            known_from: LogIndex(checkpoint.known_from),
            pending: ChangedRows::default(),
            keys_max,
        }
    }

    /// Returns the checkpoint from which a new tracker must resume. It never lies beyond a prepared
    /// XA transaction that modified the table.
    pub(super) fn checkpoint(&self) -> ShadowTableCheckpoint {
        let oldest_prepared = self.prepared.values().flatten().min().copied();
        let unrelated = self
            .prepared
            .iter()
            .filter(|(_, prepare_index)| prepare_index.is_none());
        ShadowTableCheckpoint {
            next: oldest_prepared
                .map_or(self.next, |oldest_prepared| oldest_prepared.min(self.next))
                .0,
            harmless: unrelated.map(|(id, _)| id.clone()).collect(),
            known_from: self.known_from.0,
        }
    }

    /// Returns the number of applied log entries that have not been read yet.
    pub(super) fn unread_entries(&self) -> u64 {
        let end = self.log.applied().borrow().next();
        end.0.saturating_sub(self.next.0)
    }

    /// Passes all changes to `copier`, up to the log entry that this node had applied at the time
    /// of the call.
    ///
    /// # Errors
    /// After an error the tracker must not be used again.
    pub(super) async fn catch_up(
        &mut self,
        copier: &mut impl RecopyRows,
    ) -> Result<(), SchemaChangeError> {
        let last = *self.log.applied().borrow();
        while self.next <= last {
            let batch = self.log.read(self.next, READ_BYTES).await?;
            for entry in &batch.entries {
                self.next = entry.index;
                self.process_entry(entry, copier).await?;
                self.next = entry.index.next();
            }
            self.next = self.next.max(batch.next);
        }
        self.flush(copier).await
    }

    async fn flush(&mut self, copier: &mut impl RecopyRows) -> Result<(), SchemaChangeError> {
        let changed = std::mem::take(&mut self.pending);
        match changed.len() {
            0 => Ok(()),
            _ => copier.recopy(changed, self.checkpoint()).await,
        }
    }

    async fn process_entry(
        &mut self,
        entry: &AcceptedEntry,
        copier: &mut impl RecopyRows,
    ) -> Result<(), SchemaChangeError> {
        let algorithm = checksum_algorithm(entry)?;
        for transaction in &entry.transactions {
            let (has_changes, effect) = self
                .process_transaction(transaction, algorithm, copier)
                .await?;
            match effect {
                Some(XaOrUntrackedStatement::XaPrepare(id)) => {
                    self.prepared.insert(id, has_changes.then_some(entry.index));
                }
                Some(XaOrUntrackedStatement::XaCommit(id)) => {
                    match self.prepared.get(&id).copied() {
                        Some(Some(index)) => {
                            self.pending.gtids.insert(transaction.gtid());
                            self.reprocess_entry(index, copier).await?;
                            self.prepared.remove(&id);
                        }
                        Some(None) => drop(self.prepared.remove(&id)),
                        None if entry.index < self.known_from => {}
                        None => {
                            let reason = format!(
                                "cannot determine which rows the XA transaction {id} \
                             changed, because its XA PREPARE was not seen"
                            );
                            return Err(SchemaChangeError::RestartCopy(reason));
                        }
                    }
                }
                Some(XaOrUntrackedStatement::XaRollback(id)) => drop(self.prepared.remove(&id)),
                Some(XaOrUntrackedStatement::UntrackedStatement(statement))
                    if ShadowTableCopy::creates_empty_copy(&statement) => {}
                Some(XaOrUntrackedStatement::UntrackedStatement(statement)) => {
                    let statement: String = quorate_sql::without_literals(&statement)
                        .chars()
                        .take(200)
                        .collect();
                    let reason = OnlineAlterRejectionReason::UntrackedStatement { statement };
                    return Err(SchemaChangeError::fatal(reason));
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Collects the changed keys of the entry at `index` again. The changes of an `XA PREPARE` take
    /// effect only at `XA COMMIT`.
    async fn reprocess_entry(
        &mut self,
        index: LogIndex,
        copier: &mut impl RecopyRows,
    ) -> Result<(), SchemaChangeError> {
        let batch = self.log.read(index, 1).await?;
        for entry in batch.entries.iter().filter(|entry| entry.index == index) {
            let algorithm = checksum_algorithm(entry)?;
            for transaction in &entry.transactions {
                self.process_transaction(transaction, algorithm, copier)
                    .await?;
            }
        }
        Ok(())
    }

    /// Collects the changed keys of one transaction. Returns whether it changed rows of the table,
    /// and any other relevant effect, such as an XA statement or DDL.
    async fn process_transaction(
        &mut self,
        transaction: &AcceptedTransaction,
        algorithm: ChecksumAlgorithm,
        copier: &mut impl RecopyRows,
    ) -> Result<(bool, Option<XaOrUntrackedStatement>), SchemaChangeError> {
        let tables = self.tables.clone();
        let mut reader = TransactionScanner::new(&tables, algorithm);
        let mut has_changes = false;
        let mut unread = match transaction {
            AcceptedTransaction::Complete(whole) => {
                reader.push(&whole.events)?;
                None
            }
            AcceptedTransaction::Fragmented(parts) => Some(*parts),
        };
        loop {
            let changes = reader.take_changes();
            if changes.len() > 0 {
                has_changes = true;
                self.pending.gtids.insert(transaction.gtid());
                self.pending.extend(changes);
            }
            if self.pending.len() >= self.keys_max {
                self.flush(copier).await?;
            }
            let Some(parts) = unread.as_mut().filter(|parts| !parts.is_empty()) else {
                if let Some(writer) = reader.table.writer_of(ShadowTableCopy::SCHEMA) {
                    copier.on_shadow_write(writer.into(), self.next);
                }
                return Ok((has_changes, reader.into_side_effect()));
            };
            for part in self.log.read_fragments(parts).await? {
                reader.push(&part)?;
            }
        }
    }
}

fn checksum_algorithm(entry: &AcceptedEntry) -> Result<ChecksumAlgorithm, EventError> {
    FormatDescription::parse(entry.source.format.clone()).map(|format| format.algorithm)
}

impl From<LogReadError> for SchemaChangeError {
    fn from(error: LogReadError) -> Self {
        match error {
            LogReadError::Purged { .. } => Self::RestartCopy(error.to_string()),
            LogReadError::Disk(_) => Self::Interrupted(quorate_types::error_chain(&error)),
        }
    }
}

impl From<EventError> for SchemaChangeError {
    fn from(error: EventError) -> Self {
        Self::fatal(OnlineAlterRejectionReason::UnreadableEvent(error))
    }
}

#[cfg(test)]
mod tests;
