//! Tracks which server knows the value of `FOUND_ROWS()`.
//!
//! The function refers to the last statement that set its value, however many others have followed
//! it. That statement may have run on a replica or on a previous server.

use crate::packets::response::{lenenc_bytes, parse_ok_counts};
use crate::sql::analysis::{FoundRowsEffect, StatementInfo, StatementKind};

/// The server that knows the session's current value of `FOUND_ROWS()`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FoundRowsSource {
    #[default]
    CurrentServer,
    /// A replica ran the last query. Its value can be copied to the session's own server.
    Replica,
    Unknown,
}

impl FoundRowsSource {
    /// Returns whether a command calls `FOUND_ROWS()` while the current server does not have the
    /// right value.
    pub(crate) fn is_missing_for(self, command: &StatementInfo) -> bool {
        command.reads_found_rows && self != Self::CurrentServer
    }

    /// Returns whether the replica's value must be copied to the primary before a command. That
    /// applies to commands that call `FOUND_ROWS()`, and to those that are used for their row count
    /// but may keep the old value. Writes are too frequent for that.
    pub(crate) fn must_copy_for(self, command: &StatementInfo) -> bool {
        use StatementKind::{Call, Explain, Show};
        let may_keep_value = command.found_rows_effect == FoundRowsEffect::MaySet
            && matches!(command.kind, Call | Explain | Show);
        self == Self::Replica && (command.reads_found_rows || may_keep_value)
    }

    /// Applies a command that has succeeded on the current server. `head` is its last packet.
    pub(super) fn on_success(&mut self, command: &StatementInfo, head: &[u8]) {
        let is_set = command.found_rows_effect == FoundRowsEffect::Sets
            || command.kind == StatementKind::Update && has_matched_rows(head);
        match is_set {
            true => *self = Self::CurrentServer,
            false => self.on_uncertain_effect(command),
        }
    }

    /// Applies a command that may have set the value on the current server, as a failed one may.
    pub(super) fn on_uncertain_effect(&mut self, command: &StatementInfo) {
        if *self == Self::Replica && command.found_rows_effect != FoundRowsEffect::Keeps {
            *self = Self::Unknown;
        }
    }

    /// Records that the server's value is no longer valid, because the session migrated or the
    /// proxy ran a query of its own.
    pub(crate) fn invalidate(&mut self) {
        if *self == Self::CurrentServer {
            *self = Self::Unknown;
        }
    }
}

/// Returns whether the OK packet of an `UPDATE` reports a matching row. Its message starts with
/// their number in every language, as in `Rows matched: 2  Changed: 0`.
fn has_matched_rows(ok: &[u8]) -> bool {
    let Some(((changed, _), rest)) = parse_ok_counts(ok) else {
        return false;
    };
    // Skip the status flags and the warning count.
    let (message, _) = rest.get(4..).and_then(lenenc_bytes).unwrap_or_default();
    let first_digit = message.iter().find(|byte| byte.is_ascii_digit());
    changed > 0 || first_digit.is_some_and(|digit| *digit != b'0')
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
