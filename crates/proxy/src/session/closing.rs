//! Chooses the last packet of a session.
//!
//! Frameworks know how a plain server's connection fails, and mishandle every other error. So unless the proxy
//! knows the command's result, its connection fails in the same way.

use super::error::CloseReason;
use super::relay::SessionRelay;
use crate::packets::disconnect::{close_after_idle_loss, close_idle_session, close_with_error};
use crate::packets::error_packet::AutomaticRetry;

pub(super) async fn close(mut relay: SessionRelay<'_>, reason: CloseReason) {
    let port = relay.port;
    drop((relay.server, relay.waiting));
    relay.tracker.on_closing();
    let (client, tracker) = (relay.client.io, &relay.tracker);
    let (framing, state) = (&tracker.framing, &tracker.state);
    let is_idle = framing.is_between_commands();
    let may_have_committed = port.is_writable() && !is_idle && state.may_commit();
    let Some(text) = reason.message(port, may_have_committed) else {
        return;
    };
    if matches!(reason, CloseReason::NotExecuted(_)) {
        return close_idle_session(client, framing, &text).await;
    }
    if reason.is_server_loss() && is_idle && state.status.is_between_transactions() {
        return close_after_idle_loss(client, framing, &text).await;
    }
    let is_cancelled = tracker.identity.command.cancellation().is_some();
    let may_resend = reason.is_server_loss()
        && !is_idle
        && state.is_resendable()
        && !may_have_committed
        && !is_cancelled
        && !tracker.has_left_stale_replica;
    let retry = match state.is_pdo_commit() {
        _ if may_resend => return,
        true => AutomaticRetry::Harmless,
        // A statement that has lost two servers may be the cause.
        false if !is_idle && (is_cancelled || state.command.is_retry()) => AutomaticRetry::Harmful,
        false => reason.automatic_retry(may_have_committed),
    };
    close_with_error(client, framing, &text, retry).await;
}
