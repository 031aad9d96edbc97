//! The proxy's own responses to commands that no server has executed.

use super::continuity::Continuity;
use super::error::{CloseReason, Interrupt};
use super::relay::SessionRelay;
use super::route::PendingCommand;
use super::state::{LostTransactionResponse, RefusalScope};
use crate::Cancellation;
use crate::packets::error_packet::{self, AutomaticRetry, RollbackCause};
use crate::packets::frames::HEADER_BYTES;
use crate::packets::protocol_tracker::ErrorPacketPlacement;
use crate::pump::PumpHooks;
use crate::sql::transaction::TransactionRole;

/// Responds to a command that continues a transaction which was lost with its server.
pub(super) async fn respond_in_lost_transaction(
    relay: &mut SessionRelay<'_>,
    command: &[u8],
    response: LostTransactionResponse,
) -> Result<(), Interrupt> {
    let Some(sequence) = discard(relay, command).await? else {
        return Ok(());
    };
    let cause = match response {
        LostTransactionResponse::RolledBack => RollbackCause::PrimaryChanged,
        LostTransactionResponse::RollbackRequired => RollbackCause::RollbackRequired,
        LostTransactionResponse::StillOpen => return Ok(send_ok(relay, sequence).await?),
        LostTransactionResponse::Close => return Err(CloseReason::RollbackMissing.into()),
    };
    Ok(report_rollback(relay, sequence, cause).await?)
}

/// Rejects a command that must not reach a server, with the packet that `error` builds from a
/// sequence id. An open transaction stays open.
pub(super) async fn reject_unsent(
    relay: &mut SessionRelay<'_>,
    command: &[u8],
    error: impl FnOnce(u8) -> Vec<u8>,
) -> Result<(), Interrupt> {
    if let Some(sequence) = discard(relay, command).await? {
        send_error(relay, &error(sequence)).await?;
    }
    Ok(())
}

/// Responds to a command that was cancelled before the current server got it. An open transaction stays open.
pub(super) async fn report_cancellation(
    relay: &mut SessionRelay<'_>,
    command: &PendingCommand,
    cancellation: Cancellation,
) -> Result<(), Interrupt> {
    let sequence = match command.is_retry() {
        true => response_sequence(relay),
        false => discard(relay, &command.packet).await?,
    };
    match (cancellation, sequence) {
        (Cancellation::Query, Some(sequence)) => {
            Ok(send_error(relay, &error_packet::interrupted(sequence)).await?)
        }
        _ => Err(CloseReason::Killed.into()),
    }
}

/// Sends error 1317 as the response to the command in flight, whose transaction no longer exists. That error does not
/// mean a rollback, so the next statement of the transaction gets error 1213.
pub(super) async fn report_cancelled_and_lost(
    relay: &mut SessionRelay<'_>,
    sequence: u8,
) -> Result<(), CloseReason> {
    let scope = refusal_scope(relay);
    let state = relay.state_mut();
    match state.expects_open_transaction() {
        true => state.status.on_transaction_lost(),
        false => state.status.on_rolled_back(TransactionRole::Work, scope),
    }
    send_error(relay, &error_packet::interrupted(sequence)).await
}

/// Call this before sending an error, to which the client may react with a new transaction.
fn refusal_scope(relay: &mut SessionRelay<'_>) -> RefusalScope {
    let requires_rollback = relay.proxy.parts.settings.requires_rollback;
    let has_pipelined = relay.client.has_pipelined();
    relay
        .state()
        .refusal_scope(requires_rollback, has_pipelined)
}

/// Sends error 1213 as the response to the command in flight, whose transaction no longer exists.
pub(super) async fn report_rollback(
    relay: &mut SessionRelay<'_>,
    sequence: u8,
    cause: RollbackCause,
) -> Result<(), CloseReason> {
    let scope = refusal_scope(relay);
    let cause = match cause {
        RollbackCause::PrimaryChanged if !relay.port.is_writable() => {
            match relay.tracker.has_left_stale_replica {
                true => RollbackCause::ReplicaNotFresh,
                false => RollbackCause::ReadServerLeft,
            }
        }
        cause => cause,
    };
    let state = relay.state_mut();
    let role = state.last_role();
    let stands_alone = !state.expects_open_transaction()
        && !state.status.is_transaction_lost()
        && role != TransactionRole::Commit;
    // A statement that has lost two servers may be the cause.
    let retry = match stands_alone && !state.command.is_retry() || state.is_pdo_commit() {
        true => AutomaticRetry::Harmless,
        false => AutomaticRetry::Harmful,
    };
    state.status.on_rolled_back(role, scope);
    send_error(relay, &error_packet::rolled_back(sequence, cause, retry)).await
}

/// Sends OK for the command in flight.
pub(super) async fn send_ok(relay: &mut SessionRelay<'_>, sequence: u8) -> Result<(), CloseReason> {
    let ok = error_packet::ok(sequence, relay.state().status.flags_for_client());
    send_own_response(relay, &ok).await
}

/// Reads the rest of a command, and records it as one without any effect. Returns the sequence id
/// of its response, if it has one.
async fn discard(relay: &mut SessionRelay<'_>, command: &[u8]) -> Result<Option<u8>, Interrupt> {
    relay
        .state_mut()
        .skip_next_command(&command[HEADER_BYTES..]);
    relay.tracker.on_sent_to_server(command);
    relay.forward_continuation(command, false).await?;
    Ok(response_sequence(relay))
}

fn response_sequence(relay: &SessionRelay<'_>) -> Option<u8> {
    let framing = &relay.tracker.framing;
    match framing.error_delivery() {
        ErrorPacketPlacement::Packet(sequence) if !framing.is_between_commands() => Some(sequence),
        _ => None,
    }
}

async fn send_error(relay: &mut SessionRelay<'_>, error: &[u8]) -> Result<(), CloseReason> {
    relay.tracker.continuity = Continuity::Intact;
    send_own_response(relay, error).await
}

/// Sends a response that does not come from the server, and so must not update the transaction status.
async fn send_own_response(relay: &mut SessionRelay<'_>, packet: &[u8]) -> Result<(), CloseReason> {
    let status = relay.state().status.clone();
    relay.send_to_client(packet).await?;
    relay.state_mut().status = status;
    relay.tracker.update_activity();
    Ok(())
}
