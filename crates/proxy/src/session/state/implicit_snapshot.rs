//! Tracks the snapshot that an ordinary transaction takes at its first read of an InnoDB row.
//!
//! No response shows that moment: a query with `WHERE 0`, for example, takes no snapshot. The
//! replica's list of transactions does, as long as nothing else can have put the transaction there.

use crate::sql::analysis::{SessionStateEffect, StatementInfo, StatementKind};
use crate::sql::transaction::StatementCommitBehavior;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ImplicitSnapshot {
    #[default]
    Absent,
    /// The transaction has a snapshot if InnoDB lists it.
    Possible,
    Confirmed,
    /// InnoDB may list the transaction without a snapshot, as after a savepoint or a write to a
    /// temporary table.
    Unknowable,
}

impl ImplicitSnapshot {
    /// Returns the state as far as it matters to a command. Only reads and savepoints are certain to
    /// stay on the snapshot.
    pub(crate) fn for_command(self, info: &StatementInfo) -> Self {
        match only_reads(info) || is_savepoint_statement(info) {
            true => self,
            false => Self::Unknowable,
        }
    }

    /// Applies a command. `in_transaction` is `None` after an error, which may end the transaction.
    pub(super) fn on_response(&mut self, info: &StatementInfo, in_transaction: Option<bool>) {
        let has_begun = info.kind == StatementKind::Begin && !info.reveals_data;
        *self = match (self.for_command(info), info.kind) {
            _ if in_transaction.is_some_and(|is_open| !is_open || has_begun) => Self::Absent,
            (Self::Absent, _) if info.reveals_data => Self::Possible,
            (Self::Possible, StatementKind::Savepoint) => Self::Unknowable,
            // A rollback to a savepoint from before the first read discards the snapshot.
            (Self::Confirmed, StatementKind::Rollback) => Self::Possible,
            (Self::Confirmed, _) if in_transaction.is_none() => Self::Possible,
            (state, _) => state,
        };
    }
}

/// Returns whether a command is a read without locks, a plain setting, or has no SQL text.
fn only_reads(info: &StatementInfo) -> bool {
    let is_plain_setting =
        matches!(info.effect, SessionStateEffect::Setting(_)) && !info.reveals_data;
    let has_no_text =
        info.kind == StatementKind::Other && info.effect == SessionStateEffect::Nothing;
    info.view_changes.is_empty() && (info.is_read_only || is_plain_setting || has_no_text)
}

fn is_savepoint_statement(info: &StatementInfo) -> bool {
    matches!(
        info.kind,
        StatementKind::Savepoint | StatementKind::Rollback
    ) && info.transaction.commit == StatementCommitBehavior::Transactional
}

#[cfg(test)]
mod tests {
    use super::ImplicitSnapshot::{Absent, Confirmed, Possible, Unknowable};
    use super::*;
    use crate::sql::SqlDialect;

    #[test]
    fn snapshot_is_trusted_only_after_plain_reads() {
        for (text, expected) in [
            ("SELECT a FROM t", [Possible, Possible, Confirmed]),
            ("SET time_zone = '+01:00'", [Absent, Possible, Confirmed]),
            ("SAVEPOINT a", [Absent, Unknowable, Confirmed]),
            ("ROLLBACK TO a", [Absent, Possible, Possible]),
            ("BEGIN", [Absent; 3]),
            ("SELECT a FROM t FOR SHARE", [Unknowable; 3]),
            ("DELETE FROM scratch", [Unknowable; 3]),
            ("COMMIT AND CHAIN", [Unknowable; 3]),
            ("CALL p()", [Unknowable; 3]),
            ("SET autocommit = 1; SELECT a FROM t", [Unknowable; 3]),
        ] {
            let info = StatementInfo::analyze(text.as_bytes(), SqlDialect::DEFAULT);
            let after = |in_transaction| {
                [Absent, Possible, Confirmed].map(|mut state| {
                    state.on_response(&info, in_transaction);
                    state
                })
            };
            assert_eq!(after(Some(true)), expected, "{text}");
            assert_eq!(after(Some(false)), [Absent; 3], "{text}");
            assert!(!after(None).contains(&Confirmed), "{text}");
        }
    }
}
