//! The row check of an online schema change: compares the complete shadow table with the original table before the
//! cutover, while clients keep writing.
//!
//! The tables legitimately differ in the rows whose changes have not been copied yet. A difference is therefore a
//! mismatch only if the Raft log shows no such change. Decision 9 has the argument.
//!
//! The check is kept in memory only, so that the server which performs the cutover has checked its own copy.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;

use quorate_mysqld::AdminSession;
use quorate_replication::CommittedLog;
use quorate_types::{LogIndex, error_chain};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::changed_rows::{BATCH_KEYS, ChangedRowTracker, ChangedRows, RecopyRows, TrackedTables};
use super::state::{SchemaChangeError, ShadowTableCheckpoint};
use crate::sql::{
    KeyText, OnlineAlterRejectionReason, RowDifference, RowDifferences, ShadowTableComparison,
    ShadowTableCopy,
};

/// The maximum number of uncopied changes that the check holds in memory. With more, it waits until they are copied.
const UNCOPIED_KEYS_MAX: usize = 200_000;
/// The maximum number of characters of a key in an error message.
const REPORTED_KEY_CHARS: usize = 100;

type KeySet = BTreeSet<Vec<KeyText>>;

/// The progress of the row check.
#[derive(Default)]
pub(super) struct RowCheck {
    /// The last log entry whose writes the whole check sees, or `None` before the check has started.
    started_at: Option<LogIndex>,
    /// The last key of the ranges that have been compared.
    compared_to: Option<Vec<KeyText>>,
    has_compared_all: bool,
    /// The keys of the rows that differed, or have been copied again, since they were last compared.
    unchecked: KeySet,
    /// The task that counts the rows, while it runs. It has its own session, because it may take minutes.
    count: JoinSet<Result<(), SchemaChangeError>>,
    has_counted: bool,
    /// The connection ids of the sessions that the worker has used for copying.
    copy_sessions: BTreeSet<u64>,
}

/// The changes to the original table that may be missing from the shadow table: those after `checkpoint`.
pub(super) struct UncopiedChanges<'a, L> {
    pub(super) log: &'a L,
    pub(super) copy: &'a ShadowTableCopy,
    pub(super) checkpoint: ShadowTableCheckpoint,
}

impl RowCheck {
    pub(super) fn add_copy_session(&mut self, id: u64) {
        self.copy_sessions.insert(id);
    }

    /// Forgets all results, so that the next check starts from the beginning.
    pub(super) fn restart(&mut self) {
        *self = Self {
            copy_sessions: std::mem::take(&mut self.copy_sessions),
            ..Self::default()
        };
    }

    /// Starts the check. mysqld must have executed the log up to `index`.
    pub(super) fn start(&mut self, index: LogIndex) {
        self.started_at = Some(index);
    }

    /// Lets the cutover proceed without a check, for tables that share no key by which rows could be compared.
    pub(super) fn skip(&mut self) {
        (self.has_compared_all, self.has_counted) = (true, true);
    }

    pub(super) fn has_started(&self) -> bool {
        self.started_at.is_some()
    }

    pub(super) fn has_compared_all(&self) -> bool {
        self.has_compared_all
    }

    pub(super) fn must_start_count(&self) -> bool {
        !self.has_counted && self.count.is_empty()
    }

    /// Returns whether only the rows that [`Self::finish`] compares remain to be checked.
    pub(super) fn is_ready_for_cutover(&self) -> bool {
        self.has_compared_all && self.has_counted
    }

    /// Records that the rows with these keys are about to be copied again.
    pub(super) fn on_recopy(&mut self, keys: &KeySet) {
        if self.has_started() {
            self.unchecked.extend(keys.iter().cloned());
        }
    }

    /// Restarts the check if another session has written to the shadow table's schema since its start.
    pub(super) fn on_shadow_write(&mut self, connection_id: u64, index: LogIndex) {
        let is_unseen = self.started_at.is_some_and(|start| index > start);
        if is_unseen && !self.copy_sessions.contains(&connection_id) {
            tracing::info!(
                connection_id,
                "another session wrote to the shadow table; restarting the row check"
            );
            self.restart();
        }
    }

    /// Compares the next range of about `rows` rows. [`Self::recheck`] decides about those that differ.
    pub(super) async fn compare_next_range(
        &mut self,
        session: &mut AdminSession,
        comparison: &ShadowTableComparison,
        rows: u64,
    ) -> Result<(), SchemaChangeError> {
        let after = self.compared_to.as_deref();
        let (differences, last_key) = comparison.compare_range(session, after, rows).await?;
        end_read(session).await?;
        self.unchecked.extend(differences.into_keys());
        self.has_compared_all = last_key.is_none();
        self.compared_to = last_key;
        Ok(())
    }

    /// Compares the unchecked rows. A row that differs because of an uncopied change remains unchecked.
    ///
    /// # Errors
    /// [`SchemaChangeError::Fatal`] if any other row differs.
    pub(super) async fn recheck<L: CommittedLog>(
        &mut self,
        session: &mut AdminSession,
        uncopied: UncopiedChanges<'_, L>,
    ) -> Result<(), SchemaChangeError> {
        if self.unchecked.is_empty() {
            return Ok(());
        }
        let comparison = uncopied.copy.comparison();
        ShadowTableComparison::begin_snapshot(session).await?;
        let differences = comparison.compare_keys(session, &self.unchecked).await?;
        let differing: KeySet = differences.keys().cloned().collect();
        if !differing.is_empty()
            && let Some(changed) = uncopied.keys(session).await?
        {
            let mut unexplained = differences;
            unexplained.retain(|key, _| !changed.contains(key));
            if !unexplained.is_empty() {
                // A row event may spell a key differently than a query does, so let the server match the keys.
                let explained = comparison.compare_keys(session, &changed).await?;
                unexplained.retain(|key, _| !explained.contains_key(key));
            }
            fail_on_difference(&unexplained)?;
        }
        self.unchecked = differing;
        end_read(session).await
    }

    /// Starts to count the rows of both tables in `session`, unless there are too many uncopied changes. The count
    /// finds extra rows, and rows that the ranges of both the copy and the check have missed.
    pub(super) async fn start_count<L: CommittedLog>(
        &mut self,
        mut session: AdminSession,
        uncopied: UncopiedChanges<'_, L>,
    ) -> Result<(), SchemaChangeError> {
        ShadowTableComparison::begin_snapshot(&mut session).await?;
        if let Some(changed) = uncopied.keys(&mut session).await? {
            let comparison = uncopied.copy.comparison().clone();
            self.count
                .spawn(compare_counts(session, comparison, changed));
        }
        Ok(())
    }

    /// Waits up to `limit` for the result of the count.
    pub(super) async fn wait_for_count(
        &mut self,
        limit: Duration,
    ) -> Result<(), SchemaChangeError> {
        if let Ok(Some(result)) = timeout(limit, self.count.join_next()).await {
            result.map_err(SchemaChangeError::interrupted)??;
            self.has_counted = true;
        }
        Ok(())
    }

    /// Compares the unchecked rows. The tables must be locked, and all changes must have been copied.
    pub(super) async fn finish(
        &self,
        session: &mut AdminSession,
        comparison: &ShadowTableComparison,
    ) -> Result<(), SchemaChangeError> {
        let differences = comparison.compare_keys(session, &self.unchecked).await?;
        fail_on_difference(&differences)
    }
}

impl<L: CommittedLog> UncopiedChanges<'_, L> {
    /// Returns the keys of all uncopied changes that the snapshot of `session` can see, and possibly of later ones. Returns
    /// `None` if there are more than [`UNCOPIED_KEYS_MAX`].
    async fn keys(&self, session: &mut AdminSession) -> Result<Option<KeySet>, SchemaChangeError> {
        // A snapshot sees only transactions that are committed in the Raft log. After the barrier they are also
        // applied on this node.
        let barrier = self.log.barrier().await;
        barrier.map_err(|error| SchemaChangeError::Interrupted(error_chain(&error)))?;
        let tables = TrackedTables::of(self.copy);
        let log = L::clone(self.log);
        let mut tracker = ChangedRowTracker::new(log, tables, &self.checkpoint, BATCH_KEYS);
        let mut collector = KeyCollector::default();
        tracker.catch_up(&mut collector).await?;
        match collector.0.len() > UNCOPIED_KEYS_MAX {
            true => Ok(None),
            false => collector.0.key_texts(session, self.copy).await.map(Some),
        }
    }
}

/// Collects changed keys without copying their rows, until it has more than [`UNCOPIED_KEYS_MAX`].
#[derive(Default)]
struct KeyCollector(ChangedRows);

impl RecopyRows for KeyCollector {
    fn recopy(
        &mut self,
        changed: ChangedRows,
        _: ShadowTableCheckpoint,
    ) -> impl Future<Output = Result<(), SchemaChangeError>> + Send {
        if self.0.len() <= UNCOPIED_KEYS_MAX {
            self.0.extend(changed);
        }
        ready(Ok(()))
    }
}

/// Checks that both tables have the same number of rows in the snapshot of `session`, apart from the `changed` rows.
async fn compare_counts(
    mut session: AdminSession,
    comparison: ShadowTableComparison,
    changed: KeySet,
) -> Result<(), SchemaChangeError> {
    let differences = comparison.compare_keys(&mut session, &changed).await?;
    let (original, shadow) = comparison.count_rows(&mut session).await?;
    end_read(&mut session).await?;
    let count =
        |kind: RowDifference| differences.values().filter(|one| **one == kind).count() as u64;
    let original = original.saturating_sub(count(RowDifference::Missing));
    let shadow = shadow.saturating_sub(count(RowDifference::Extra));
    match original == shadow {
        true => Ok(()),
        false => Err(mismatch(format!(
            "it has {shadow} rows instead of {original}"
        ))),
    }
}

/// Ends the read transaction, which releases its snapshot and its metadata locks.
async fn end_read(session: &mut AdminSession) -> Result<(), SchemaChangeError> {
    session.run("end a step of the row check", "COMMIT").await?;
    Ok(())
}

fn fail_on_difference(differences: &RowDifferences) -> Result<(), SchemaChangeError> {
    let Some((key, difference)) = differences.first_key_value() else {
        return Ok(());
    };
    if let RowDifference::Orphan(constraint) = difference {
        let constraint = constraint.clone();
        return Err(SchemaChangeError::fatal(
            OnlineAlterRejectionReason::OrphanRow { constraint },
        ));
    }
    let key: String = key.join(", ").chars().take(REPORTED_KEY_CHARS).collect();
    let detail = format!("the row with the key ({key}) {difference}");
    Err(match difference {
        RowDifference::Recomputed(_) => {
            SchemaChangeError::fatal(OnlineAlterRejectionReason::RowNotReproducible { detail })
        }
        _ => mismatch(detail),
    })
}

fn mismatch(detail: String) -> SchemaChangeError {
    SchemaChangeError::fatal(OnlineAlterRejectionReason::RowMismatch { detail })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarts_only_for_unseen_writes_of_other_sessions() {
        let mut check = RowCheck::default();
        check.add_copy_session(7);
        check.start(LogIndex(10));
        check.on_recopy(&KeySet::from([vec!["1".to_owned()]]));
        check.on_shadow_write(8, LogIndex(10));
        check.on_shadow_write(7, LogIndex(11));
        assert!(check.has_started());
        assert_eq!(check.unchecked.len(), 1);

        check.on_shadow_write(8, LogIndex(12));
        assert!(!check.has_started());
        assert!(check.unchecked.is_empty());
        assert_eq!(check.copy_sessions, BTreeSet::from([7]));
    }
}
