//! Updates the session state after a command fails. An error packet reports neither whether a
//! transaction is open nor what changed before the error.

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
        // A failed statement may still have generated ids or committed.
        self.note_failed_insert();
        if self.fate() != Fate::Rows {
            self.miss();
        }
        let leaves = &self.reading.leaves;
        // A rejected `SET` changes nothing.
        let is_refused = matches!(leaves, Leaves::Setting(_)) && !self.in_transaction();
        let left_nothing = self.left_nothing();
        let ran_alone = self.status & OPEN_OR_NOT == SERVER_STATUS_AUTOCOMMIT;
        if !(is_refused || left_nothing && ran_alone) {
            self.may_hide_changes = !left_nothing || self.is_unsure && self.may_hide_changes;
            self.is_unsure = true;
        }
        if left_nothing && !ran_alone {
            // The statement may have started or ended a transaction. Assume that one is open:
            // reporting a rollback to the client is correct in both cases.
            self.status |= SERVER_STATUS_IN_TRANS;
        }
        self.has_lost_database |= leaves.sets_database();
        self.leave(leaves.half_done());
    }

    /// Returns whether the command was rejected as a syntax error because its first word is not a
    /// statement keyword. Other syntax errors prove nothing: a comment may contain executable SQL,
    /// and a procedure may return the same error.
    fn was_not_executed(&self, head: &[u8]) -> bool {
        let text = self.text(&self.command).unwrap_or_default();
        error_code(head) == Some(ER_PARSE_ERROR)
            && self.reading.leaves == Leaves::State(PinReason::UnknownStatement)
            && !text.windows(2).any(|begin| begin == b"/*")
    }

    /// Returns whether the last statement can only have changed rows: its text has no effect on the
    /// session, and it ran no stored program.
    fn left_nothing(&self) -> bool {
        let whole = self.whole_command().and_then(|command| self.text(command));
        self.fate() == Fate::Rows
            && self.reading.leaves == Leaves::Nothing
            && whole.is_some_and(|text| self.programs.are_not_in(text, self.escapes()))
    }
}
