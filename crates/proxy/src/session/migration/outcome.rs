//! Determines the outcome of a command whose server was lost before it responded, and reports that
//! outcome to the client.

use quorate_types::Gtid;

use super::rebuilt_response::{OkPacketFields, rebuild_response};
use super::retry::retryable_command;
use crate::packets::error_packet::{self, RollbackCause};
use crate::packets::frames::packet;
use crate::packets::protocol_tracker::ErrorPacketPlacement;
use crate::session::error::{CloseReason, MigrationError};
use crate::session::refusal::{report_cancelled_and_lost, report_rollback, send_ok};
use crate::session::relay::SessionRelay;
use crate::session::state::SessionState;
use crate::session::tracker::SessionTracker;
use crate::sql::SqlToken;
use crate::sql::analysis::StatementKind;
use crate::sql::transaction::{StatementCommitBehavior, TransactionRole};
use crate::{Cancellation, LoggedCommit, TicketedConnection};

const CALL_INTERRUPTED: &str = "Quorate: the server changed during the call, which has committed nothing. Reconnect to continue.";

/// The response that a client receives once its session has migrated.
pub(super) enum PlannedResponse {
    Nothing,
    /// An OK packet with this sequence id, for a command that cannot have committed.
    Ok(u8),
    /// The outcome of the command must be looked up in the Raft log. Holds the sequence id that the
    /// client expects in the response.
    FromLog(u8),
}

/// Decides how to respond to the client after the backend connection was lost. `is_retry` is
/// whether the command in flight is already waiting to be sent again. Fails if the session cannot
/// be migrated.
pub(super) fn plan_response(
    tracker: &mut SessionTracker<'_>,
    is_retry: bool,
) -> Result<PlannedResponse, MigrationError> {
    let (framing, state) = (&tracker.framing, &tracker.state);
    if let Some(blocker) = state.migration_blocker() {
        return Err(MigrationError::Pinned(blocker));
    }
    if is_retry {
        return Ok(PlannedResponse::Nothing);
    }
    let is_lost = state.status.has_results();
    let response = match framing.error_delivery() {
        _ if framing.is_between_commands() => PlannedResponse::Nothing,
        ErrorPacketPlacement::Packet(sequence) if framing.is_awaiting_response() => {
            let role = state.last_role();
            let needs_no_server = matches!(
                role,
                TransactionRole::Ping | TransactionRole::StatementReset
            ) || role == TransactionRole::Savepoint && is_lost;
            if state.command.info().transaction.commit == StatementCommitBehavior::Rollback {
                tracker.state.status.on_transaction_ended();
                return Ok(PlannedResponse::Ok(sequence));
            }
            if let Some(reason) = state.command.info().effect.unanalyzed_reason() {
                // A search of the log would prove nothing (A46).
                return Err(MigrationError::Pinned(reason));
            } else if !needs_no_server {
                // Consult the log even inside a transaction, because an error may have ended the
                // transaction unnoticed.
                return Ok(PlannedResponse::FromLog(sequence));
            }
            PlannedResponse::Ok(sequence)
        }
        _ => return Err(MigrationError::PartialTransfer),
    };
    if is_lost {
        tracker.state.status.on_transaction_lost();
    }
    Ok(response)
}

/// Selects the transactions of the command in flight from those with its connection id. Returns
/// `None` if they leave the command's outcome unknown.
fn commits_of_command(state: &SessionState, accepted: &[LoggedCommit]) -> Option<Vec<Gtid>> {
    let commits = state.commits.of_last_command(accepted)?;
    let info = state.command.info();
    // A procedure and a multi-statement command may have been interrupted after any commit.
    let is_one_statement = info.transaction.commit != StatementCommitBehavior::Unknown
        || info.kind != StatementKind::Call
            && state.command.complete().is_some()
            && state
                .last_tokens()
                .is_some_and(|tokens| !tokens.contains(&SqlToken::Symbol(b';')));
    // A statement commits at most the open transaction and then its own.
    let max_count = match is_one_statement {
        true => 1 + usize::from(state.status.in_transaction()),
        false => 0,
    };
    // Without the mark, another connection may have set `pseudo_thread_id` to this id (A45).
    let is_certain = commits.len() <= max_count && commits.iter().all(|commit| commit.is_marked);
    is_certain.then(|| commits.iter().map(|commit| commit.gtid).collect())
}

/// Responds to a command that may have committed, based on the session's accepted transactions in
/// the Raft log. Returns the command's packet instead if it is to be retried.
pub(super) async fn respond_from_log(
    relay: &mut SessionRelay<'_>,
    sequence: u8,
    accepted: Option<Vec<LoggedCommit>>,
    may_retry: bool,
    writer: Option<TicketedConnection>,
) -> Result<Option<Vec<u8>>, CloseReason> {
    let cancellation = relay.tracker.identity.command.cancellation();
    let state = relay.state_mut();
    let gtids = accepted.and_then(|accepted| commits_of_command(state, &accepted));
    let gtids = gtids.ok_or(CloseReason::ServerLost)?;
    let (was_open, commit_effect) = (
        state.status.in_transaction(),
        state.command.info().transaction.commit,
    );
    let retry = retryable_command(state).map(|command| packet(0, command));
    match gtids.as_slice() {
        // No transaction of the command is in the log, and none can be accepted any more.
        [] if cancellation == Some(Cancellation::Connection) => return Err(CloseReason::Killed),
        // After an error, the rest of that transaction would commit statement by statement.
        [] if state.may_hide_transaction() => {
            let label = relay.port.server_lost_error().0;
            return Err(CloseReason::WithError(label, CALL_INTERRUPTED.to_owned()));
        }
        [] if cancellation.is_some() && state.is_cancellable(state.command.stored()) => match retry
        {
            // The main loop reports the cancellation, once an empty transaction has begun again.
            Some(_) => return Ok(retry),
            None => report_cancelled_and_lost(relay, sequence).await?,
        },
        [] if retry.is_some() && may_retry => {
            state.command.mark_retried();
            return Ok(retry);
        }
        // WordPress continues after any error, but repeats a statement whose connection was closed.
        [] if state.is_resendable() => {
            return Err(CloseReason::Silent(relay.port.server_lost_error().0));
        }
        [] if retry.is_none() => {
            report_rollback(relay, sequence, RollbackCause::PrimaryChanged).await?
        }
        [] => report_rollback(relay, sequence, RollbackCause::ServerFailed).await?,
        [_] if commit_effect == StatementCommitBehavior::Commit => {
            state.status.on_transaction_ended();
            send_ok(relay, sequence).await?;
        }
        [earlier @ .., last] => {
            state.status.on_transaction_ended();
            let status = state.status.flags_after_rollback();
            let rebuilt = rebuild_response(relay, &gtids, was_open, writer).await;
            let Some(OkPacketFields { rows, id }) = rebuilt else {
                // DDL commits the open transaction before it starts.
                let may_be_implicit = was_open
                    && earlier.is_empty()
                    && commit_effect == StatementCommitBehavior::Unknown;
                return Err(committed_without_response(*last, may_be_implicit));
            };
            let ok = error_packet::ok_with_counts(sequence, status, rows, id);
            relay.send_to_client(&ok).await?;
        }
    }
    match cancellation {
        Some(Cancellation::Connection) => Err(CloseReason::Killed),
        _ => Ok(None),
    }
}

/// Returns the close reason for a command that committed, but whose response cannot be rebuilt.
fn committed_without_response(gtid: Gtid, may_be_implicit: bool) -> CloseReason {
    let committed = match may_be_implicit {
        true => format!(
            "The open transaction was committed with GTID {gtid}, but the statement itself may not \
             have been"
        ),
        false => format!("The statement was committed with GTID {gtid}"),
    };
    let text = format!(
        "Quorate: the primary changed and the response was lost. {committed}. Reconnect to \
         continue."
    );
    CloseReason::Committed(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::migration::testing::{AUTOCOMMIT, in_flight};

    /// Covers threat A45.
    #[test]
    fn only_marked_transactions_of_one_statement_count_as_committed() {
        const IN_TRANSACTION: u8 = 3;
        let cases: [(u8, &str, &[bool], bool); 10] = [
            (AUTOCOMMIT, "INSERT INTO t VALUES (1)", &[true], true),
            (AUTOCOMMIT, "INSERT INTO t VALUES (1)", &[false], false),
            (AUTOCOMMIT, "INSERT INTO t VALUES (1)", &[true, true], false),
            (IN_TRANSACTION, "COMMIT", &[true], true),
            (IN_TRANSACTION, "COMMIT", &[false], false),
            (IN_TRANSACTION, "TRUNCATE t;", &[true, true], true),
            (IN_TRANSACTION, "TRUNCATE t", &[true, false], false),
            (AUTOCOMMIT, "DELETE FROM t; DELETE FROM u", &[true], false),
            (AUTOCOMMIT, "CALL p()", &[true], false),
            (AUTOCOMMIT, "CALL p()", &[], true),
        ];
        for (status, text, marks, is_known) in cases {
            let mut state = in_flight(status, text, None);
            state.on_migrated();
            state.commits.set_tracking(true);
            let commit = |(sequence, is_marked): (u64, &bool)| LoggedCommit {
                gtid: Gtid {
                    source: quorate_types::Uuid([7; 16]).into(),
                    sequence,
                },
                is_marked: *is_marked,
            };
            let accepted: Vec<_> = (1..).zip(marks).map(commit).collect();
            let gtids = commits_of_command(&state, &accepted);
            assert_eq!(gtids.is_some(), is_known, "{text} {marks:?}");
        }
    }

    #[test]
    fn only_a_call_outside_a_transaction_may_hide_one() {
        for (status, text, expected) in [
            (AUTOCOMMIT, "CALL p()", true),
            (AUTOCOMMIT, "DO 0; call p", true),
            (AUTOCOMMIT, "EXECUTE s", true),
            (AUTOCOMMIT, "BEGIN; CALL p()", false),
            (AUTOCOMMIT, "TRUNCATE t", false),
            (0, "CALL p()", false),
        ] {
            assert_eq!(
                in_flight(status, text, None).may_hide_transaction(),
                expected,
                "{text}"
            );
        }
    }

    /// Covers threat A46.
    #[test]
    fn log_is_not_trusted_if_command_may_change_its_id() {
        for (text, expected) in [
            ("SET pseudo_thread_id = 5; INSERT INTO t VALUES (1)", true),
            ("SET original_commit_timestamp = 5; DELETE FROM t", true),
            ("SET gtid_next = 'x:1'; BEGIN; COMMIT", true),
            ("SET original_commit_timestamp = 5, autocommit = 1", true),
            ("BINLOG 'AAAA'", true),
            ("SET @a = 1; INSERT INTO t VALUES (1)", false),
            ("INSERT INTO t VALUES (1)", false),
        ] {
            let state = in_flight(AUTOCOMMIT, text, None);
            let reason = state.command.info().effect.unanalyzed_reason();
            assert_eq!(reason.is_some(), expected, "{text}");
        }
    }
}
