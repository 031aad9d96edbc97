//! Tracks which server knows the value of `FOUND_ROWS()`.
//!
//! The function refers to the last query, however many other statements have followed it. That
//! query may have run on a replica or on a previous server.

use super::SessionState;
use crate::sql::analysis::{StatementInfo, StatementKind};

/// The server that knows the session's current value of `FOUND_ROWS()`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum FoundRowsSource {
    #[default]
    CurrentServer,
    /// A replica ran the last query, which can be repeated on the session's own server.
    Replica,
    Unknown,
}

impl SessionState {
    /// Returns whether a command calls `FOUND_ROWS()` while the current server does not have the
    /// right value.
    pub(crate) fn is_found_rows_missing(&self, command: &StatementInfo) -> bool {
        command.reads_found_rows && self.found_rows != FoundRowsSource::CurrentServer
    }

    /// Returns whether the replica's last query must be repeated on the primary before a command.
    /// That applies to commands that call `FOUND_ROWS()`, and to those that may or may not
    /// overwrite its value, such as some forms of `SHOW`.
    pub(crate) fn needs_found_rows(&self, command: &StatementInfo) -> bool {
        let may_keep_value = matches!(command.kind, StatementKind::Show | StatementKind::Explain)
            && !command.reads_diagnostics;
        self.found_rows == FoundRowsSource::Replica && (command.reads_found_rows || may_keep_value)
    }

    pub(crate) fn set_found_rows_on_replica(&mut self) {
        self.found_rows = FoundRowsSource::Replica;
    }

    /// Records that the session's own server has repeated the last query.
    pub(crate) fn set_found_rows_current(&mut self) {
        self.found_rows = FoundRowsSource::CurrentServer;
    }

    /// Records that the server's value is no longer valid, because the session migrated or the
    /// proxy ran a query of its own.
    pub(crate) fn invalidate_found_rows(&mut self) {
        if self.found_rows == FoundRowsSource::CurrentServer {
            self.found_rows = FoundRowsSource::Unknown;
        }
    }

    /// Updates the source of `FOUND_ROWS()` after a successful command.
    pub(super) fn update_found_rows(&mut self) {
        // Only some forms of `SHOW` count as a query, so `SHOW` leaves the recorded source
        // unchanged.
        if self.info.kind.is_query() {
            self.found_rows = FoundRowsSource::CurrentServer;
        }
    }
}
