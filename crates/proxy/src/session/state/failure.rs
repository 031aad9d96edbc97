//! A command that ended in an error, which says neither whether a transaction is open nor what changed before it.

use super::SessionState;
use super::elsewhere::{OPEN_OR_NOT, SERVER_STATUS_AUTOCOMMIT};
use crate::packets::answer::{Expected, error_code};
use crate::sql::reading::{Fate, Leaves, NOT_UNDERSTOOD};

const ER_PARSE_ERROR: u16 = 1064;

impl SessionState {
    pub(super) fn failed(&mut self, head: &[u8], before: Expected) {
        if before == Expected::Prepared || self.was_not_executed(head) {
            return;
        }
        // It may have committed something all the same.
        self.note_failed_insert();
        if self.fate() != Fate::Rows {
            self.miss();
        }
        let leaves = &self.reading.leaves;
        // A setting that is refused sets nothing.
        let is_refused = matches!(leaves, Leaves::Setting(_)) && !self.in_transaction();
        self.is_unsure |= !is_refused && !self.left_nothing();
        self.has_lost_database |= leaves.sets_database();
        self.leave(leaves.half_done());
    }

    /// A typing error: no statement begins with this word. What a comment has may be executed, and a procedure may
    /// answer with this error.
    fn was_not_executed(&self, head: &[u8]) -> bool {
        let text = self.text(&self.command).unwrap_or_default();
        error_code(head) == Some(ER_PARSE_ERROR)
            && self.reading.leaves == Leaves::State(NOT_UNDERSTOOD)
            && !text.windows(2).any(|begin| begin == b"/*")
    }

    /// Whether a statement was a transaction of its own, and ran no program that could leave something.
    fn left_nothing(&self) -> bool {
        let whole = self.whole_command().and_then(|command| self.text(command));
        self.status & OPEN_OR_NOT == SERVER_STATUS_AUTOCOMMIT
            && self.fate() == Fate::Rows
            && self.reading.leaves == Leaves::Nothing
            && whole.is_some_and(|text| self.programs.are_not_in(text, self.escapes()))
    }
}
