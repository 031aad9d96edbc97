//! Tracks which server knows the value of `FOUND_ROWS()`.
//!
//! The function refers to the last query, however many other statements have followed it. That
//! query may have run on a replica or on a previous server.

use super::SessionState;
use crate::sql::reading::{Kind, Reading};

/// The server that knows the session's current value of `FOUND_ROWS()`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum FoundRows {
    #[default]
    Here,
    /// A replica ran the last query, which can be repeated on the session's own server.
    AtReplica,
    Lost,
}

impl SessionState {
    /// Returns whether a command calls `FOUND_ROWS()` while the current server does not have the
    /// right value.
    pub(crate) fn lacks_found_rows(&self, command: &Reading) -> bool {
        command.asks_for_found_rows && self.found_rows != FoundRows::Here
    }

    /// Returns whether the replica's last query must be repeated on the primary before a command.
    /// That applies to commands that call `FOUND_ROWS()`, and to those that may or may not
    /// overwrite its value, such as some forms of `SHOW`.
    pub(crate) fn needs_found_rows(&self, command: &Reading) -> bool {
        let may_leave_it =
            matches!(command.kind, Kind::Show | Kind::Explain) && !command.asks_about_the_last;
        self.found_rows == FoundRows::AtReplica && (command.asks_for_found_rows || may_leave_it)
    }

    pub(crate) fn found_at_replica(&mut self) {
        self.found_rows = FoundRows::AtReplica;
    }

    /// Records that the session's own server has repeated the last query.
    pub(crate) fn found_here(&mut self) {
        self.found_rows = FoundRows::Here;
    }

    /// Records that the server's value is no longer valid, because the session migrated or the
    /// proxy ran a query of its own.
    pub(crate) fn lose_found_rows(&mut self) {
        if self.found_rows == FoundRows::Here {
            self.found_rows = FoundRows::Lost;
        }
    }

    /// Updates the source of `FOUND_ROWS()` after a successful command.
    pub(super) fn note_found_rows(&mut self) {
        // Only some forms of `SHOW` count as a query, so `SHOW` leaves the recorded source
        // unchanged.
        if self.reading.kind.is_query() {
            self.found_rows = FoundRows::Here;
        }
    }
}
