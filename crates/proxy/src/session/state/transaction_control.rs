//! Transaction state that the server keeps while its status flags show no open transaction.

use quorate_sql::{
    SqlDialect, SqlTokenizer, StatementKind, contains_ignore_case, split_statements,
};

use super::pins::SessionPins;
use super::status::SessionStatus;
use crate::sql::analysis::{StatementCommitBehavior, StatementInfo};

/// The ways in which a successful command may have affected that state.
#[derive(Default)]
pub(super) struct TransactionControl {
    sets_savepoint: bool,
    sets_access_mode: bool,
    sets_autocommit: bool,
    ends_transaction: bool,
}

impl TransactionControl {
    pub(super) fn of(info: &StatementInfo, text: Option<&[u8]>, dialect: SqlDialect) -> Self {
        use StatementCommitBehavior::{Commit, Rollback};
        let mut control = Self {
            ends_transaction: matches!(info.commit_effect, Commit | Rollback),
            ..Self::default()
        };
        let text = text.unwrap_or_default();
        control.add_statement(info.kind, text);
        // The commit behavior of a multi-statement command is always unknown.
        if info.commit_effect == StatementCommitBehavior::Unknown {
            for statement in split_statements(text, dialect).into_iter().skip(1) {
                let kind = StatementKind::of(SqlTokenizer::with_dialect(statement, dialect));
                control.add_statement(kind, statement);
            }
        }
        control
    }

    fn add_statement(&mut self, kind: StatementKind, text: &[u8]) {
        match kind {
            StatementKind::Savepoint | StatementKind::Call => self.sets_savepoint = true,
            StatementKind::Begin => self.sets_access_mode |= contains_ignore_case(text, b"read"),
            StatementKind::Set => self.sets_autocommit |= contains_ignore_case(text, b"autocommit"),
            _ => {}
        }
    }

    /// Pins or unpins the session, given its `status` after the command.
    pub(super) fn update_pins(&self, status: &SessionStatus, pins: &mut SessionPins) {
        if self.sets_access_mode {
            pins.on_transaction_options();
        }
        match status.in_transaction() {
            true => pins.on_transaction(),
            false => pins.on_no_transaction(self.sets_autocommit),
        }
        // With `autocommit=0`, the server keeps savepoints from the start of a transaction, but reports the transaction
        // only once it has used a table.
        let is_unreported = !status.autocommits() && !status.in_transaction();
        if self.sets_savepoint || self.ends_transaction || !is_unreported {
            pins.set_has_savepoint(self.sets_savepoint && is_unreported);
        }
    }
}
