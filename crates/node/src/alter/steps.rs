//! Executes the copy steps of an online schema change. Each step is one transaction that also
//! updates the progress row.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_mysqld::{AlterError, OwnSchema, Session, TableCopy};

use super::change::{Change, Copied, Failure, Place};
use super::changed::{Changed, CopyAnew};

/// How long to wait for mysqld to execute an accepted transaction. That takes very little time
/// unless mysqld hangs or exits.
const EXECUTED_MAX: Duration = Duration::from_secs(30);

/// Copies rows into the shadow table through a dedicated session, and keeps the progress row up to
/// date.
pub(super) struct Steps {
    pub(super) session: Session,
    pub(super) copy: TableCopy,
    /// The state as last committed to the progress row.
    pub(super) change: Change,
    /// Whether this session holds the exclusive lock on the tables.
    pub(super) is_locked: bool,
}

impl Steps {
    /// Copies the next chunk of up to `rows` rows, and commits it together with the checkpoint
    /// `place`.
    ///
    /// # Errors
    /// On error the chunk is rolled back, except that its outcome is unknown after
    /// [`Failure::Interrupted`].
    pub(super) async fn copy_rows(&mut self, rows: u64, place: Place) -> Result<(), Failure> {
        let after = match &self.change.copied {
            Copied::None => None,
            Copied::To(key) => Some(key.as_slice()),
            Copied::All => return Ok(()),
        };
        let chunk = self.copy.copy(&mut self.session, after, rows).await;
        let chunk = self.or_undo(chunk).await?;
        let mut next = self.change.clone();
        next.followed = place;
        // The size of the last chunk is not known, so it counts as one row.
        next.rows += if chunk.last.is_some() { rows } else { 1 };
        next.copied = chunk.last.map_or(Copied::All, Copied::To);
        self.commit(next).await
    }

    /// Writes `next` to the progress row and commits the open transaction.
    pub(super) async fn commit(&mut self, next: Change) -> Result<(), Failure> {
        OwnSchema::write_note(&mut self.session, &next.note()).await?;
        self.session.run("commit a step of the online schema change", "COMMIT").await?;
        self.change = next;
        Ok(())
    }

    async fn or_undo<T>(&mut self, done: Result<T, AlterError>) -> Result<T, Failure> {
        if done.is_err() {
            self.session.run("roll back a step of the online schema change", "ROLLBACK").await?;
        }
        Ok(done?)
    }
}

impl CopyAnew for Steps {
    async fn copy_anew(&mut self, changed: Changed, place: Place) -> Result<(), Failure> {
        // Transactions reach the Raft log before InnoDB commits them. Reading the rows any earlier
        // would lose these changes permanently.
        if !self.is_locked {
            let wait_s = EXECUTED_MAX.as_secs_f64();
            if !self.session.executes(&changed.by, wait_s).await? {
                let why = format!("timed out waiting for mysqld to execute the transactions {}", changed.by);
                return Err(Failure::Interrupted(why));
            }
        }
        let copied = match &self.change.copied {
            // No row has been copied yet, so none can be outdated.
            Copied::None => return Ok(()),
            Copied::To(key) => Some(key.as_slice()),
            Copied::All => None,
        };
        let keys = changed.keys.iter().map(|key| self.copy.key_text(key));
        let keys: Option<BTreeSet<_>> = keys.collect();
        let unknown = || Failure::given_up("the key in a row event does not match the type of the \
             table's key column");
        let keys = keys.ok_or_else(unknown)?;
        let followed = self.copy.follow(&mut self.session, &keys, copied).await;
        self.or_undo(followed).await?;
        let next = Change {
            followed: place,
            ..self.change.clone()
        };
        self.commit(next).await
    }
}
