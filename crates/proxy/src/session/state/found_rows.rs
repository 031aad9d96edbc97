//! Tracks which server knows the value of `FOUND_ROWS()`.
//!
//! The function refers to the last query, however many other statements have followed it. That
//! query may have run on a replica or on a previous server.

use crate::sql::analysis::{StatementInfo, StatementKind};

/// The server that knows the session's current value of `FOUND_ROWS()`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FoundRowsSource {
    #[default]
    CurrentServer,
    /// A replica ran the last query, which can be repeated on the session's own server.
    Replica,
    Unknown,
}

impl FoundRowsSource {
    /// Returns whether a command calls `FOUND_ROWS()` while the current server does not have the
    /// right value.
    pub(crate) fn is_missing_for(self, command: &StatementInfo) -> bool {
        command.reads_found_rows && self != Self::CurrentServer
    }

    /// Returns whether the replica's last query must be repeated on the primary before a command.
    /// That applies to commands that call `FOUND_ROWS()`, and to those that may or may not
    /// overwrite its value, such as some forms of `SHOW`.
    pub(crate) fn must_repeat_for(self, command: &StatementInfo) -> bool {
        let may_keep_value = matches!(command.kind, StatementKind::Show | StatementKind::Explain)
            && !command.reads_diagnostics;
        self == Self::Replica && (command.reads_found_rows || may_keep_value)
    }

    /// Records that the server's value is no longer valid, because the session migrated or the
    /// proxy ran a query of its own.
    pub(crate) fn invalidate(&mut self) {
        if *self == Self::CurrentServer {
            *self = Self::Unknown;
        }
    }
}

/// Returns a query that sets `FOUND_ROWS()` to `count` without reading a table, or `None` if that
/// would take too long. The rows that `LIMIT` skips count as found.
pub(crate) fn found_rows_query(count: u64) -> Option<String> {
    const MAX_COUNT: u64 = 2_000_000;
    const DIGITS: &str = "ROW(0),ROW(1),ROW(2),ROW(3),ROW(4),ROW(5),ROW(6),ROW(7),ROW(8),ROW(9)";
    match count {
        0 | 1 => Some(format!("SELECT 1 LIMIT {count}")),
        2..=MAX_COUNT => {
            let tables: Vec<_> = (0..=count.ilog10()).map(|at| format!("d d{at}")).collect();
            let (tables, skipped) = (tables.join(","), count - 1);
            Some(format!(
                "WITH d AS (VALUES {DIGITS}) SELECT 1 FROM {tables} LIMIT {skipped},1"
            ))
        }
        _ => None,
    }
}
