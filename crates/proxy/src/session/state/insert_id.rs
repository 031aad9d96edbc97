//! Tracks the value of `LAST_INSERT_ID()`, so that it can be restored after a migration.
//!
//! An OK packet also reports an insert id if the statement supplied the id explicitly, but then
//! `LAST_INSERT_ID()` keeps its previous value. Only the table definition distinguishes the two
//! cases, so the proxy looks it up on the new server, when the value is needed.

use crate::sql::analysis::{StatementInfo, StatementKind};
use crate::sql::autocommit::{AutocommitStatement, InsertStatement};

/// Maximum number of distinct inserts to remember as candidates. Beyond that the oldest is dropped,
/// and the value may become unknown.
const MAX_CANDIDATES: usize = 8;

/// The last certain value of `LAST_INSERT_ID()`, and the later inserts that may have changed it.
#[derive(Debug, Default)]
pub(crate) struct InsertIdTracker {
    /// The most recent value that was known for certain.
    last_certain: u64,
    /// Whether the value may since have changed to one that no response reported.
    is_unknown: bool,
    /// The inserts since then, oldest first. The last one that generated its id determines the
    /// value.
    candidates: Vec<LastInsertIdCandidate>,
    /// Whether the current server may have the wrong value.
    needs_restore: bool,
}

/// An insert whose reported id is the value of `LAST_INSERT_ID()` if the server generated it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LastInsertIdCandidate {
    pub(crate) insert: InsertStatement,
    pub(crate) id: u64,
    /// The session's count of parsing-related settings at the time of the insert.
    context: u64,
}

impl LastInsertIdCandidate {
    /// Returns whether the table name still refers to the same table. An unqualified name depends
    /// on the session's settings.
    pub(crate) fn is_same_table(&self, context: u64) -> bool {
        self.insert.table.schema.is_some() || self.context == context
    }
}

impl InsertIdTracker {
    /// Records that the current server has `id` as its `LAST_INSERT_ID()`.
    pub(crate) fn set(&mut self, id: u64) {
        *self = Self {
            last_certain: id,
            ..Self::default()
        };
    }

    pub(super) fn mark_unknown(&mut self) {
        self.candidates.clear();
        self.is_unknown = true;
    }

    fn add_candidate(&mut self, new: LastInsertIdCandidate) {
        // An earlier insert of the same form generated its id exactly if this one did, so it is
        // superseded.
        self.candidates
            .retain(|old| old.insert != new.insert || old.context != new.context);
        if self.candidates.len() == MAX_CANDIDATES {
            self.candidates.remove(0);
            self.is_unknown = true;
        }
        self.candidates.push(new);
    }

    /// Returns the value that applies unless a candidate generated a later one, or `None` if that
    /// value is unknown.
    pub(crate) fn last_certain(&self) -> Option<u64> {
        (!self.is_unknown).then_some(self.last_certain)
    }

    /// Returns whether the value certainly cannot be restored on another server.
    pub(super) fn is_lost(&self) -> bool {
        self.is_unknown && self.candidates.is_empty()
    }

    pub(crate) fn needs_restore(&self) -> bool {
        self.needs_restore
    }

    /// Returns the candidate inserts, newest first.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = &LastInsertIdCandidate> {
        self.candidates.iter().rev()
    }

    /// Returns whether a command may read `LAST_INSERT_ID()` while the current server may have the
    /// wrong value.
    pub(crate) fn is_missing_for(&self, command: &StatementInfo) -> bool {
        // A procedure may call the function without that being visible in the statement.
        self.needs_restore && (command.uses_insert_id || command.kind == StatementKind::Call)
    }

    /// Returns the statement that sets the last certain value on another server, unless that value
    /// is 0.
    pub(super) fn replay_sql(&self) -> Option<String> {
        let id = self.last_certain;
        (id > 0).then(|| format!("SET last_insert_id = {id}"))
    }

    /// Updates the tracked value from the affected row count and the insert id of an OK packet.
    /// `statement` is needed only if `id` is not 0.
    pub(super) fn on_success(
        &mut self,
        info: &StatementInfo,
        statement: Option<AutocommitStatement>,
        rows: u64,
        id: u64,
        context: u64,
    ) {
        // The value set by `LAST_INSERT_ID(expr)` is reported only in the OK packet of an `INSERT`
        // or `UPDATE`.
        match (id, info.sets_insert_id, statement) {
            _ if info.kind == StatementKind::Call => self.mark_unknown(),
            (0, false, _) => {}
            (1.., true, _) => self.set(id),
            (1.., false, Some(AutocommitStatement::Insert(insert))) => {
                let changed_a_row = insert.may_update
                    && !insert.replaces
                    && insert.values.single_row().is_some()
                    && rows == 2;
                if !changed_a_row {
                    self.add_candidate(LastInsertIdCandidate {
                        insert,
                        id,
                        context,
                    });
                }
            }
            _ => self.mark_unknown(),
        }
    }

    /// Handles a failed statement. In a multi-row insert, the rows before the failing one may have
    /// received ids.
    pub(super) fn on_error(
        &mut self,
        info: &StatementInfo,
        statement: Option<AutocommitStatement>,
    ) {
        let may_be_multi_row = match statement {
            Some(AutocommitStatement::Insert(insert)) => insert.values.single_row().is_none(),
            _ => matches!(
                info.kind,
                StatementKind::Insert | StatementKind::Replace | StatementKind::Load
            ),
        };
        if info.sets_insert_id || may_be_multi_row {
            self.mark_unknown();
        }
    }

    /// Handles a migration. The new server has received only the last certain value.
    pub(super) fn on_migrated(&mut self) {
        self.needs_restore |= self.is_unknown || !self.candidates.is_empty();
    }
}

#[cfg(test)]
mod tests;
