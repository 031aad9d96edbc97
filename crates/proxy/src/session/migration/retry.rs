//! Decides whether a statement that a lost server was running may be sent to another server.
//!
//! If the server died, the statement may be the cause, which [`crate::session::crash_check`] decides.
//! A write that had reached its commit is no exception: only the dead server's binlog shows that it
//! had, and the commit itself may have caused the crash.

use quorate_types::Rule;

use crate::packets::protocol::COM_RESET_CONNECTION;
use crate::session::state::{SessionState, statement_id};
use crate::sql::analysis::SessionStateEffect;
use crate::sql::external_effects::may_have_external_effects;

/// Returns the payload of the command in flight, if it is of a kind that can run again without the
/// client noticing, provided that it committed nothing.
pub(super) fn retryable_command(state: &SessionState) -> Option<&[u8]> {
    let payload = state.command.complete()?;
    // A reset discards any transaction, so it does the same on the next server.
    if payload == [COM_RESET_CONNECTION] {
        return Some(payload);
    }
    let tokens = state.last_tokens().unwrap_or_default();
    let is_retryable = state.command.may_retry()
        || is_retryable_write(state, payload)
        || state.plain_begin().is_some();
    let is_first = !state.status.has_results() || !Rule::OnlyFirstStatementsAreRetried.holds();
    (is_retryable && is_first && !may_have_external_effects(&tokens)).then_some(payload)
}

/// Returns whether the command in flight is a write or a locking read that leaves no trace if it is
/// rolled back.
///
/// DDL is not retried. Tools that swap tables let a `RENAME` wait for another session's lock, and
/// rely on it to fail together with that session.
fn is_retryable_write(state: &SessionState, payload: &[u8]) -> bool {
    let command = &state.command;
    !command.is_retry()
        && command.is_reproducible()
        && state.changed_only_rows()
        && statement_id(payload).is_none_or(|id| state.has_same_meaning(id))
        && !command.info().reads_connection_id
}

/// Returns whether the command in flight is retried even if its server died.
///
/// Connection pools do not expect `SET autocommit=0`, `BEGIN` or a reset to fail. A setting that
/// calls a function is not retried, because it may have crashed the server.
pub(super) fn cannot_crash_server(state: &SessionState) -> bool {
    let command = &state.command;
    state.plain_begin().is_some()
        || command.code() == Some(COM_RESET_CONNECTION)
        || matches!(command.info().effect, SessionStateEffect::Setting(_))
            && !state.last_text().unwrap_or_default().contains(&b'(')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::migration::testing::{AUTOCOMMIT, in_flight};

    #[test]
    fn retries_write_without_other_effects() {
        for (text, expected) in [
            ("INSERT INTO t (a, b) VALUES (NOW(), UUID())", true),
            (
                "INSERT `app`.`t` (a) VALUE (1) ON DUPLICATE KEY UPDATE a = VALUES(a)",
                true,
            ),
            (
                "UPDATE t SET a = LAST_INSERT_ID(a + 1) WHERE b IN (1, 2)",
                true,
            ),
            ("DELETE FROM t", true),
            ("SELECT VERSION(), CONNECTION_ID()", true),
            ("SELECT send_mail(a) FROM t", false),
            ("SELECT a FROM t FOR UPDATE", true),
            ("INSERT INTO audited VALUES (1)", false),
            ("INSERT INTO t VALUES (send_mail('a'))", false),
            ("INSERT INTO t VALUES (`send_mail`('a'))", false),
            ("INSERT INTO t SELECT HIGH_PRIORITY send_mail('a')", false),
            ("INSERT INTO t VALUES (CONNECTION_ID())", false),
            ("INSERT INTO t VALUES (ROW_COUNT())", false),
            ("UPDATE t SET a = @n := 1", false),
            ("SELECT a FROM t INTO OUTFILE 'x'", false),
            ("DELETE FROM t; DELETE FROM u", false),
            ("LOAD DATA INFILE 'x' INTO TABLE t", false),
            ("RENAME TABLE t TO u", false),
            ("CALL p()", false),
            ("COMMIT", false),
            ("BEGIN", true),
            ("BEGIN; DELETE FROM t", false),
        ] {
            let state = in_flight(AUTOCOMMIT, text, None);
            assert_eq!(retryable_command(&state).is_some(), expected, "{text}");
        }
    }

    #[test]
    fn retries_write_only_once_and_only_as_first_statement() {
        const IN_TRANSACTION: u8 = 3;
        let (text, parameters) = ("DELETE FROM t WHERE a = ?", [0, 1, 1, 0, 7]);
        let mut state = in_flight(AUTOCOMMIT, text, Some(&parameters[..]));
        assert!(retryable_command(&state).is_some_and(|payload| payload.ends_with(&parameters)));
        state.command.mark_retried();
        assert_eq!(retryable_command(&state), None);
        for status in [0, IN_TRANSACTION] {
            let state = in_flight(status, "DELETE FROM t", None);
            assert_eq!(retryable_command(&state).is_some(), status == 0);
        }
    }
}
