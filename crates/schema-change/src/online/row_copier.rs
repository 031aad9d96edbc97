//! Executes the copy steps of an online schema change. Each step is one transaction that also
//! updates the progress row.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_mysqld::AdminSession;
use quorate_types::{GtidSet, LogIndex};
use tokio::time::Instant;

use super::changed_rows::{BATCH_KEYS, ChangedRows, RecopyRows};
use super::row_check::RowCheck;
use super::state::{
    SchemaChangeError, SchemaChangeState, ShadowTableCheckpoint, ShadowTableCopyProgress,
};
use crate::sql::{AlterError, AlterTempSchemaSql, KeyText, ShadowTableCopy};

/// How long to wait for mysqld to execute an accepted transaction. That takes very little time
/// unless mysqld hangs or exits.
const EXECUTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Copies rows into the shadow table through a dedicated session, and keeps the progress row up to
/// date.
pub(super) struct RowCopier {
    pub(super) session: AdminSession,
    pub(super) copy: ShadowTableCopy,
    /// The state as last committed to the progress row.
    pub(super) change: SchemaChangeState,
    /// Whether this session holds the exclusive lock on the tables.
    pub(super) is_locked: bool,
    /// Whether a chunk is copied next. The last batch of changed rows then shares its transaction and commit.
    pub(super) chunk_follows: bool,
    /// Whether a batch may take several transactions. After a duplicate key error, all outdated rows must be replaced
    /// at once.
    pub(super) may_split: bool,
    pub(super) check: RowCheck,
}

impl RowCopier {
    /// Copies the next chunk of up to `rows` rows, and commits it together with the checkpoint
    /// `checkpoint`. Returns the time that this took without the commit.
    ///
    /// # Errors
    /// On error the chunk is rolled back, except that its outcome is unknown after
    /// [`SchemaChangeError::Interrupted`].
    pub(super) async fn copy_rows(
        &mut self,
        rows: u64,
        checkpoint: ShadowTableCheckpoint,
    ) -> Result<Duration, SchemaChangeError> {
        let after = match &self.change.copied {
            ShadowTableCopyProgress::None => None,
            ShadowTableCopyProgress::To(key) => Some(key.as_slice()),
            ShadowTableCopyProgress::All => return Ok(Duration::ZERO),
        };
        let started = Instant::now();
        let chunk = self.copy.copy_chunk(&mut self.session, after, rows).await;
        let chunk = self.rollback_on_error(chunk).await?;
        let elapsed = started.elapsed();
        let mut next = self.change.clone();
        next.followed = checkpoint;
        // The size of the last chunk is not known, so it counts as one row.
        next.rows += if chunk.last_key.is_some() { rows } else { 1 };
        next.copied = chunk
            .last_key
            .map_or(ShadowTableCopyProgress::All, ShadowTableCopyProgress::To);
        self.commit(next).await?;
        Ok(elapsed)
    }

    /// Waits until mysqld has executed these accepted transactions.
    pub(super) async fn wait_for_execution(
        &mut self,
        gtids: &GtidSet,
    ) -> Result<(), SchemaChangeError> {
        let wait_s = EXECUTION_TIMEOUT.as_secs_f64();
        match self.session.wait_for_gtids(gtids, wait_s).await? {
            true => Ok(()),
            false => Err(SchemaChangeError::Interrupted(format!(
                "timed out waiting for mysqld to execute the transactions {gtids}"
            ))),
        }
    }

    /// Writes `next` to the progress row and commits the open transaction.
    pub(super) async fn commit(
        &mut self,
        next: SchemaChangeState,
    ) -> Result<(), SchemaChangeError> {
        AlterTempSchemaSql::write_progress(&mut self.session, &next.to_json()).await?;
        self.session
            .run("commit a step of the online schema change", "COMMIT")
            .await?;
        self.change = next;
        Ok(())
    }

    async fn replace_rows(
        &mut self,
        keys: &BTreeSet<Vec<KeyText>>,
        copied_up_to: Option<&[KeyText]>,
    ) -> Result<(), SchemaChangeError> {
        let result = self
            .copy
            .recopy_rows(&mut self.session, keys, copied_up_to)
            .await;
        self.rollback_on_error(result).await
    }

    async fn rollback_on_error<T>(
        &mut self,
        result: Result<T, AlterError>,
    ) -> Result<T, SchemaChangeError> {
        if result.is_err() {
            self.session
                .run("roll back a step of the online schema change", "ROLLBACK")
                .await?;
        }
        Ok(result?)
    }
}

impl RecopyRows for RowCopier {
    async fn recopy(
        &mut self,
        changed: ChangedRows,
        checkpoint: ShadowTableCheckpoint,
    ) -> Result<(), SchemaChangeError> {
        // Transactions reach the Raft log before InnoDB commits them. Reading the rows any earlier
        // would lose these changes permanently.
        if !self.is_locked {
            self.wait_for_execution(&changed.gtids).await?;
        }
        let copied = match &self.change.copied {
            // No row has been copied yet, so none can be outdated.
            ShadowTableCopyProgress::None => return Ok(()),
            ShadowTableCopyProgress::To(key) => Some(key.clone()),
            ShadowTableCopyProgress::All => None,
        };
        if self.copy.numbers_rows() {
            return Err(SchemaChangeError::RestartCopy(
                "the table was written after its rows were numbered".to_owned(),
            ));
        }
        let mut keys = changed.key_texts(&mut self.session, &self.copy).await?;
        self.check.on_recopy(&keys);
        // One parent row can have any number of children. Only the last transaction advances the checkpoint.
        while self.may_split && !self.is_locked && keys.len() > changed.keys.len() + BATCH_KEYS {
            let part = std::iter::from_fn(|| keys.pop_first())
                .take(BATCH_KEYS)
                .collect();
            self.replace_rows(&part, copied.as_deref()).await?;
            self.commit(self.change.clone()).await?;
        }
        self.replace_rows(&keys, copied.as_deref()).await?;
        if self.chunk_follows && changed.len().max(keys.len()) < BATCH_KEYS {
            return Ok(());
        }
        let next = SchemaChangeState {
            followed: checkpoint,
            ..self.change.clone()
        };
        self.commit(next).await
    }

    fn on_shadow_write(&mut self, connection_id: u64, index: LogIndex) {
        self.check.on_shadow_write(connection_id, index);
    }
}
