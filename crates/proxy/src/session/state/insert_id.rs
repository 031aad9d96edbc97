//! Tracks the value of `LAST_INSERT_ID()`, so that it can be restored after a migration.
//!
//! An OK packet also reports an insert id if the statement supplied the id explicitly, but then
//! `LAST_INSERT_ID()` keeps its previous value. Only the table definition distinguishes the two
//! cases, so the proxy looks it up on the new server, when the value is needed.

use super::SessionState;
use crate::sql::own_commit::{Insert, OwnCommit};
use crate::sql::reading::{Kind, Reading};

/// Maximum number of distinct inserts to remember as candidates. Beyond that the oldest is dropped,
/// and the value may become unknown.
const OPEN_MAX: usize = 8;

/// The last certain value of `LAST_INSERT_ID()`, and the later inserts that may have changed it.
#[derive(Debug, Default)]
pub(crate) struct InsertId {
    /// The most recent value that was known for certain.
    certain: u64,
    /// Whether the value may since have changed to one that no response reported.
    is_lost: bool,
    /// The inserts since then, oldest first. The last one that generated its id determines the
    /// value.
    open: Vec<Inserted>,
    /// Whether the current server may have the wrong value.
    is_behind: bool,
}

/// An insert whose reported id is the value of `LAST_INSERT_ID()` if the server generated it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Inserted {
    pub(crate) insert: Insert,
    pub(crate) id: u64,
    /// The session's count of parsing-related settings at the time of the insert.
    pub(crate) context: u64,
}

impl InsertId {
    fn is(&mut self, id: u64) {
        *self = Self {
            certain: id,
            ..Self::default()
        };
    }

    fn lose(&mut self) {
        self.open.clear();
        self.is_lost = true;
    }

    fn may_be(&mut self, new: Inserted) {
        // An earlier insert of the same form generated its id exactly if this one did, so it is
        // superseded.
        self.open
            .retain(|old| old.insert != new.insert || old.context != new.context);
        if self.open.len() == OPEN_MAX {
            self.open.remove(0);
            self.is_lost = true;
        }
        self.open.push(new);
    }

    /// Returns the value that applies unless a candidate generated a later one, or `None` if that
    /// value is unknown.
    pub(crate) fn certain(&self) -> Option<u64> {
        (!self.is_lost).then_some(self.certain)
    }

    pub(super) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Returns the candidate inserts, newest first.
    pub(crate) fn open(&self) -> impl Iterator<Item = &Inserted> {
        self.open.iter().rev()
    }
}

impl SessionState {
    pub(crate) fn insert_id(&self) -> &InsertId {
        &self.insert_id
    }

    /// Returns the statement that sets the last certain value on another server, unless that value
    /// is 0.
    pub(super) fn say_insert_id(&self) -> Option<Vec<u8>> {
        let id = self.insert_id.certain;
        (id > 0).then(|| self.query(&format!("SET last_insert_id = {id}")))
    }

    /// Updates the tracked value from the affected row count and the insert id of an OK packet.
    pub(super) fn note_insert_id(&mut self, rows: u64, id: u64) {
        if self.reading.kind == Kind::Call {
            return self.insert_id.lose();
        }
        // The value set by `LAST_INSERT_ID(expr)` is reported only in the OK packet of an `INSERT`
        // or `UPDATE`.
        match (id, self.reading.sets_insert_id) {
            (0, false) => return,
            (0, true) => return self.insert_id.lose(),
            (_, true) => return self.insert_id.is(id),
            (_, false) => {}
        }
        let text = self.whole_command().and_then(|command| self.text(command));
        let statement = text.and_then(|text| OwnCommit::parse(text, self.escapes()));
        let Some(OwnCommit::Insert(insert)) = statement else {
            return self.insert_id.lose();
        };
        let changed_a_row =
            insert.may_change && !insert.replaces && insert.values.one().is_some() && rows == 2;
        if !changed_a_row {
            self.insert_id.may_be(Inserted {
                insert,
                id,
                context: self.history.contexts,
            });
        }
    }

    /// Handles the insert id of an intermediate result of a multi-statement command or a procedure.
    pub(super) fn note_id_between(&mut self, id: u64) {
        if id > 0 {
            self.insert_id.lose();
        }
    }

    /// Handles a failed statement. In a multi-row insert, the rows before the failing one may have
    /// received ids.
    pub(super) fn note_failed_insert(&mut self) {
        let text = self.text(&self.command).unwrap_or_default();
        let has_several = || match OwnCommit::parse(text, self.escapes()) {
            Some(OwnCommit::Insert(insert)) => insert.values.one().is_none(),
            _ => false,
        };
        if self.reading.sets_insert_id || has_several() {
            self.insert_id.lose();
        }
    }

    /// Handles a migration. The new server has received only the last certain value.
    pub(super) fn move_insert_id(&mut self) {
        let id = &mut self.insert_id;
        id.is_behind |= id.is_lost || !id.open.is_empty();
    }

    /// Returns whether a command may read `LAST_INSERT_ID()` while the current server may have the
    /// wrong value.
    pub(crate) fn needs_insert_id(&self, command: &Reading) -> bool {
        // A procedure may call the function without that being visible in the statement.
        self.insert_id.is_behind && (command.names_insert_id || command.kind == Kind::Call)
    }

    /// Records that the current server now has `id` as its `LAST_INSERT_ID()`.
    pub(crate) fn insert_id_is(&mut self, id: u64) {
        self.insert_id.is(id);
    }

    /// Returns whether the table name in `inserted` still refers to the same table. An unqualified
    /// name depends on the session's settings.
    pub(crate) fn is_in_context(&self, inserted: &Inserted) -> bool {
        inserted.insert.table.schema.is_some() || inserted.context == self.history.contexts
    }
}

#[cfg(test)]
mod tests;
