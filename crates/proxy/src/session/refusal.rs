//! The proxy's own responses to commands that no server has executed.

use std::sync::Arc;

use tokio::time::Instant;

use super::continuity::Continuity;
use super::error::{CloseReason, Interrupt};
use super::lost_transaction::{LostTransaction, LostTransactionResponse, RefusalScope};
use super::relay::SessionRelay;
use super::route::PendingCommand;
use crate::Cancellation;
use crate::packets::error_packet::{self, AutomaticRetry, RollbackCause};
use crate::packets::protocol::SERVER_STATUS_IN_TRANS;
use crate::packets::protocol_tracker::ErrorPacketPlacement;
use crate::pump::PumpHooks;
use crate::sql::analysis::{StatementCommitBehavior, StatementInfo};
use crate::sql::transaction_role::TransactionRole;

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
    let (is_open, scope) = refusal_scope(relay);
    let lost = &mut relay.tracker.lost_transaction;
    match is_open {
        true => *lost = LostTransaction::Unreported,
        false => lost.on_error(TransactionRole::Work, scope, Instant::now()),
    }
    relay.state_mut().status.clear_transaction();
    send_error(relay, &error_packet::interrupted(sequence)).await
}

/// Returns whether the client considers a transaction open after the command in flight, and which further commands may
/// belong to it. Call this before sending the error, to which the client may react with a new transaction.
fn refusal_scope(relay: &mut SessionRelay<'_>) -> (bool, RefusalScope) {
    let (state, lost) = (&relay.tracker.state, relay.tracker.lost_transaction);
    let is_open = matches!(
        lost,
        LostTransaction::Unreported | LostTransaction::Reported(_)
    ) || state.expects_open_transaction();
    // A procedure can open a transaction that its call does not show.
    let may_be_open = is_open
        || lost.is_open()
        || state.command.info().commit_effect == StatementCommitBehavior::Unknown;
    let scope = if is_open && relay.proxy.parts.settings.requires_rollback {
        RefusalScope::Transaction
    } else if may_be_open && relay.client.has_pipelined() {
        RefusalScope::Pipeline
    } else {
        RefusalScope::Nothing
    };
    (is_open, scope)
}

/// Sends error 1213 as the response to the command in flight, whose transaction no longer exists.
pub(super) async fn report_rollback(
    relay: &mut SessionRelay<'_>,
    sequence: u8,
    cause: RollbackCause,
) -> Result<(), CloseReason> {
    let (is_open, scope) = refusal_scope(relay);
    let (state, lost) = (&relay.tracker.state, relay.tracker.lost_transaction);
    let cause = match cause {
        RollbackCause::PrimaryChanged if !relay.port.is_writable() => {
            match relay.tracker.has_left_stale_replica {
                true => RollbackCause::ReplicaNotFresh,
                false => RollbackCause::ReadServerLeft,
            }
        }
        cause => cause,
    };
    let role = state.last_role();
    let stands_alone = !is_open && !lost.is_open() && role != TransactionRole::Commit;
    let retry = match stands_alone || state.is_pdo_commit() {
        true => AutomaticRetry::Harmless,
        false => AutomaticRetry::Harmful,
    };
    relay
        .tracker
        .lost_transaction
        .on_error(role, scope, Instant::now());
    relay.state_mut().status.clear_transaction();
    send_error(relay, &error_packet::rolled_back(sequence, cause, retry)).await
}

/// Sends OK for the command in flight. The status flags show a lost transaction as open.
pub(super) async fn send_ok(relay: &mut SessionRelay<'_>, sequence: u8) -> Result<(), CloseReason> {
    let flags = relay.state().status.flags();
    if !relay.tracker.lost_transaction.is_open() {
        return relay
            .send_to_client(&error_packet::ok(sequence, flags))
            .await;
    }
    let ok = error_packet::ok(sequence, flags | SERVER_STATUS_IN_TRANS);
    relay.send_to_client(&ok).await?;
    relay.state_mut().status.clear_transaction();
    relay.tracker.update_activity();
    Ok(())
}

/// Reads the rest of a command, and records it as one without any effect. Returns the sequence id
/// of its response, if it has one.
async fn discard(relay: &mut SessionRelay<'_>, command: &[u8]) -> Result<Option<u8>, Interrupt> {
    let info = StatementInfo {
        commit_effect: StatementCommitBehavior::Transactional,
        ..StatementInfo::default()
    };
    relay.state_mut().set_next_info(Some(Arc::new(info)));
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
    // The tracker assumes that a failed statement opened a transaction, but no server ran this one.
    let was_open = relay.state().status.in_transaction();
    relay.send_to_client(error).await?;
    let status = &mut relay.state_mut().status;
    status.mark_current();
    if !was_open {
        status.clear_transaction();
    }
    relay.tracker.update_activity();
    Ok(())
}
