//! The steps of a change in the server: each is one transaction, with the note of how far it is.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_mysqld::{AlterError, OwnSchema, Session, TableCopy};

use super::change::{Change, Copied, Failure, Place};
use super::changed::{Changed, CopyAnew};

/// What is accepted is executed a moment later, unless the server hangs or ends.
const EXECUTED_MAX: Duration = Duration::from_secs(30);

/// The session that copies rows, and what it copies.
pub(super) struct Steps {
    pub(super) session: Session,
    pub(super) copy: TableCopy,
    /// As the server has it.
    pub(super) change: Change,
    /// Nobody else uses the tables.
    pub(super) is_locked: bool,
}

impl Steps {
    /// Copies up to so many rows more.
    ///
    /// # Errors
    /// Then nothing of it is in the server, unless it was interrupted.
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
        // Nobody counts those of the last step.
        next.rows += if chunk.last.is_some() { rows } else { 1 };
        next.copied = chunk.last.map_or(Copied::All, Copied::To);
        self.commit(next).await
    }

    /// Ends the transaction that is open, with this note.
    pub(super) async fn commit(&mut self, next: Change) -> Result<(), Failure> {
        OwnSchema::write_note(&mut self.session, &next.note()).await?;
        self.session.run("end a step", "COMMIT").await?;
        self.change = next;
        Ok(())
    }

    async fn or_undo<T>(&mut self, done: Result<T, AlterError>) -> Result<T, Failure> {
        if done.is_err() {
            self.session.run("undo a step", "ROLLBACK").await?;
        }
        Ok(done?)
    }
}

impl CopyAnew for Steps {
    async fn copy_anew(&mut self, changed: Changed, place: Place) -> Result<(), Failure> {
        // They are in the log before the engine commits them. A read that comes before that would miss them for good.
        if !self.is_locked {
            let wait_s = EXECUTED_MAX.as_secs_f64();
            if !self.session.executes(&changed.by, wait_s).await? {
                let why = format!("the server does not execute {}", changed.by);
                return Err(Failure::Interrupted(why));
            }
        }
        let copied = match &self.change.copied {
            // All are still to be copied.
            Copied::None => return Ok(()),
            Copied::To(key) => Some(key.as_slice()),
            Copied::All => None,
        };
        let keys = changed.keys.iter().map(|key| self.copy.key_text(key));
        let keys: Option<BTreeSet<_>> = keys.collect();
        let unknown = || Failure::given_up("a row's key is of another type than its column");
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
