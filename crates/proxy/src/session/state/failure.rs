//! A command that ended in an error, which says neither whether a transaction is open nor what changed before it.

use super::SessionState;
use super::elsewhere::{OPEN_OR_NOT, SERVER_STATUS_AUTOCOMMIT};
use crate::packets::answer::{Expected, error_code};
use crate::packets::protocol::SERVER_STATUS_IN_TRANS;
use crate::sql::pin_reason::PinReason;
use crate::sql::reading::{Fate, Leaves};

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
        let left_nothing = self.left_nothing();
        let ran_alone = self.status & OPEN_OR_NOT == SERVER_STATUS_AUTOCOMMIT;
        if !(is_refused || left_nothing && ran_alone) {
            self.may_hide_changes = !left_nothing || self.is_unsure && self.may_hide_changes;
            self.is_unsure = true;
        }
        if left_nothing && !ran_alone {
            // It may have begun a transaction or ended one. Whoever is told that one was rolled back is not misled.
            self.status |= SERVER_STATUS_IN_TRANS;
        }
        self.has_lost_database |= leaves.sets_database();
        self.leave(leaves.half_done());
    }

    /// A typing error: no statement begins with this word. What a comment has may be executed, and a procedure may
    /// answer with this error.
    fn was_not_executed(&self, head: &[u8]) -> bool {
        let text = self.text(&self.command).unwrap_or_default();
        error_code(head) == Some(ER_PARSE_ERROR)
            && self.reading.leaves == Leaves::State(PinReason::UnknownStatement)
            && !text.windows(2).any(|begin| begin == b"/*")
    }

    /// Whether a statement can have changed nothing but rows, as it ran no program that could leave something.
    fn left_nothing(&self) -> bool {
        let whole = self.whole_command().and_then(|command| self.text(command));
        self.fate() == Fate::Rows
            && self.reading.leaves == Leaves::Nothing
            && whole.is_some_and(|text| self.programs.are_not_in(text, self.escapes()))
    }
}
