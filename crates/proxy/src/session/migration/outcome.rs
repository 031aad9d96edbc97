//! Determines the outcome of a command whose server was lost before it responded, and reports that
//! outcome to the client.

use quorate_types::Gtid;

use super::attribution::fits_last_command;
use super::rebuilt_response::{OkPacketFields, rebuild_response};
use super::retry::{is_plain_setting, retryable_command};
use crate::packets::error_packet;
use crate::packets::frames::packet;
use crate::packets::framing::ErrorPacketPlacement;
use crate::packets::protocol::COM_PING;
use crate::pump::PumpHooks;
use crate::session::continuity::Continuity;
use crate::session::error::{CloseReason, Interrupt, MigrationError};
use crate::session::relay::SessionRelay;
use crate::session::tracker::SessionTracker;
use crate::sql::analysis::{SessionStateEffect, StatementCommitBehavior};
use crate::sql::pin_reason::SessionPinReason;

/// The response that a client receives once its session has migrated.
pub(super) enum PlannedResponse {
    Nothing,
    /// A response packet that is known without consulting the Raft log.
    Packet(Vec<u8>),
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
    let mut is_rollback_unreported = state.status.in_transaction();
    let response = match framing.error_delivery() {
        _ if framing.is_between_commands() => PlannedResponse::Nothing,
        ErrorPacketPlacement::Packet(sequence) if framing.is_awaiting_response() => {
            if state.command.info().commit_effect == StatementCommitBehavior::Rollback {
                is_rollback_unreported = false;
            } else if let Some(reason) = hides_commits(&state.command.info().effect) {
                return Err(MigrationError::Pinned(reason));
            } else if state.command.code() != Some(COM_PING) {
                // Consult the log even inside a transaction, because an error may have ended the
                // transaction unnoticed.
                return Ok(PlannedResponse::FromLog(sequence));
            }
            let status = state.status.flags_after_rollback();
            PlannedResponse::Packet(error_packet::ok(sequence, status))
        }
        _ => return Err(MigrationError::PartialTransfer),
    };
    if is_rollback_unreported {
        tracker.continuity = Continuity::RollbackUnreported;
    }
    tracker.state.status.clear_transaction();
    Ok(response)
}

/// Returns the reason why a command in flight may have committed under another connection id, so
/// that a search of the log proves nothing (A46). It may have set `pseudo_thread_id` and then
/// written, before any response could pin the session.
fn hides_commits(effect: &SessionStateEffect) -> Option<SessionPinReason> {
    const UNANALYZED: [SessionPinReason; 7] = [
        SessionPinReason::ExecutableComment,
        SessionPinReason::LongStatement,
        SessionPinReason::MultiStatement,
        SessionPinReason::QueryAttributes,
        SessionPinReason::SqlPrepare,
        SessionPinReason::UnknownSet,
        SessionPinReason::UnknownStatement,
    ];
    match effect {
        SessionStateEffect::Pin(reason) => UNANALYZED.contains(reason).then_some(*reason),
        SessionStateEffect::Multiple(parts) => parts.iter().find_map(|(_, part)| match part {
            SessionStateEffect::Pin(reason) => Some(*reason),
            _ => None,
        }),
        _ => None,
    }
}

/// Responds to a command that may have committed, based on the session's accepted transactions in
/// the Raft log. Returns the command's packet instead if it is to be retried.
pub(super) async fn respond_from_log(
    relay: &mut SessionRelay<'_>,
    sequence: u8,
    accepted: Option<Vec<Gtid>>,
    server_survived: bool,
) -> Result<Option<Vec<u8>>, CloseReason> {
    let state = relay.state();
    let gtids = accepted.and_then(|accepted| state.commits.gtids_of_last_command(accepted));
    let gtids = gtids.ok_or(CloseReason::ServerLost)?;
    // These describe the session on the lost server, so read them before ending its transaction.
    let was_open = state.status.in_transaction();
    if !gtids.is_empty() && !fits_last_command(relay, &gtids, was_open).await {
        return Err(CloseReason::ServerLost);
    }
    let state = relay.state_mut();
    let expects_transaction = state.expects_open_transaction();
    let retry = retryable_command(state).map(|command| packet(0, command));
    state.status.clear_transaction();
    let status = state.status.flags_after_rollback();
    let commit_effect = state.command.info().commit_effect;
    match gtids.as_slice() {
        // No transaction of the command is in the log, and none can be accepted any more.
        [] if retry.is_none() => {
            let error = error_packet::rolled_back(sequence);
            fail_command(relay, &error, expects_transaction).await?;
        }
        [] if server_survived || is_plain_setting(state) => {
            state.command.mark_retried();
            return Ok(retry);
        }
        [] => {
            let error = error_packet::not_retried(sequence);
            fail_command(relay, &error, expects_transaction).await?;
        }
        [_] if commit_effect == StatementCommitBehavior::Commit => {
            let ok = error_packet::ok(sequence, status);
            relay.send_to_client(&ok).await?;
        }
        [earlier @ .., last] => {
            let rebuilt = rebuild_response(relay, &gtids, was_open).await;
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
    Ok(None)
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
    CloseReason::WithError("primary_changed", text)
}

/// Rejects a command that would continue a transaction which was rolled back when its server was
/// lost.
pub(in crate::session) async fn reject_command(
    relay: &mut SessionRelay<'_>,
    command: &[u8],
) -> Result<(), Interrupt> {
    relay.tracker.on_sent_to_server(command);
    relay.forward_continuation(command, false).await?;
    let framing = &relay.tracker.framing;
    // If this type of command has no response, the command that it belongs to will get the error.
    if !framing.is_between_commands()
        && let ErrorPacketPlacement::Packet(sequence) = framing.error_delivery()
    {
        let commit_effect = relay.state().command.info().commit_effect;
        let is_commit = commit_effect == StatementCommitBehavior::Commit;
        fail_command(relay, &error_packet::rolled_back(sequence), !is_commit).await?;
    }
    Ok(())
}

/// Sends `error` as the response to the command in flight.
///
/// If the client expects a transaction to be open after that command, the commands that it has
/// already sent belong to that transaction, and are rejected too: executed alone, they would
/// autocommit.
async fn fail_command(
    relay: &mut SessionRelay<'_>,
    error: &[u8],
    expects_transaction: bool,
) -> Result<(), CloseReason> {
    // Check before sending the error, to which the client may react with a new transaction.
    relay.tracker.continuity = match expects_transaction && relay.client.has_pipelined() {
        true => Continuity::RollbackReported,
        false => Continuity::Intact,
    };
    relay.send_to_client(error).await?;
    relay.state_mut().status.mark_current();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::migration::testing::{AUTOCOMMIT, in_flight};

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
            let reason = hides_commits(&state.command.info().effect);
            assert_eq!(reason.is_some(), expected, "{text}");
        }
    }
}
