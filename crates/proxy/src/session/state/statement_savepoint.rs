//! Keeps the rows of a failed statement out of the binlog.
//!
//! If a stored function or a trigger has created or dropped a temporary table, MySQL rolls a failed statement back only in
//! InnoDB, and the transaction logs its rows. `ROLLBACK TO` removes them, so a savepoint precedes each such statement.

use quorate_sql::split_statements;

use super::SessionState;
use crate::packets::protocol::{COM_QUERY, COM_STMT_EXECUTE};
use crate::sql::analysis::{StatementInfo, StatementKind};

pub(crate) const SET_SAVEPOINT: &str = "SAVEPOINT quorate_statement";
pub(crate) const UNDO_STATEMENT: &str = "ROLLBACK TO quorate_statement";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum StatementSavepoint {
    #[default]
    Absent,
    /// The server has rejected the savepoint for the next command. An older one of that name must not be used.
    Rejected,
    BeforeNextCommand,
    BeforeLastCommand,
    BeforeFailedCommand,
}

impl StatementSavepoint {
    pub(super) fn on_command(&mut self) {
        *self = match self {
            Self::BeforeNextCommand => Self::BeforeLastCommand,
            Self::BeforeFailedCommand => Self::BeforeFailedCommand,
            Self::Absent | Self::Rejected | Self::BeforeLastCommand => Self::Absent,
        };
    }

    pub(super) fn on_error(&mut self) {
        if *self == Self::BeforeLastCommand {
            *self = Self::BeforeFailedCommand;
        }
    }
}

/// Returns whether [`UNDO_STATEMENT`] must precede a command. It replaces the diagnostics, so it waits for one that may write or
/// commit.
pub(crate) fn needs_undo(payload: &[u8], info: &StatementInfo, session: &SessionState) -> bool {
    let only_reads_diagnostics = |text| {
        let is_harmless = matches!(info.kind, StatementKind::Show | StatementKind::Other)
            || info.is_read_only && !info.reveals_data;
        info.reads_diagnostics
            && is_harmless
            && split_statements(text, session.dialect()).len() == 1
    };
    session.savepoint == StatementSavepoint::BeforeFailedCommand
        && matches!(payload, [COM_QUERY | COM_STMT_EXECUTE, ..])
        && !session
            .sql_text(payload)
            .is_some_and(only_reads_diagnostics)
}

/// Returns whether any command may need one of these steps.
pub(crate) fn may_need_savepoint_step(session: &SessionState) -> bool {
    session.savepoint == StatementSavepoint::BeforeFailedCommand
        || session.programs.has_untracked() && !session.status.autocommits()
}

/// Returns whether [`SET_SAVEPOINT`] must precede a command. A `CALL` and a command with several statements keep the effects
/// of those that have succeeded, so they get none.
pub(crate) fn needs_savepoint(
    payload: &[u8],
    info: &StatementInfo,
    session: &SessionState,
) -> bool {
    let dialect = session.dialect();
    let may_need = |text| {
        session.programs.may_run_untracked(text, dialect)
            && split_statements(text, dialect).len() == 1
    };
    session.programs.has_untracked()
        && matches!(
            session.savepoint,
            StatementSavepoint::Absent | StatementSavepoint::BeforeLastCommand
        )
        && matches!(payload, [COM_QUERY | COM_STMT_EXECUTE, ..])
        && !session.status.autocommits()
        && (info.uses_rows || info.kind == StatementKind::Set)
        && info.kind != StatementKind::Call
        && session.sql_text(payload).is_some_and(may_need)
}
