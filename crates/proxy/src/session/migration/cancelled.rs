//! Finds out whether a user had cancelled the command that was in flight on a lost server.

use std::time::Duration;

use quorate_types::Epoch;
use tokio::time::timeout;

use crate::CancelledStatements;
use crate::backend::BackendPrimaryOrReplica;
use crate::backend::proxy::Proxy;
use crate::session::crash_check::wait_for_silence;
use crate::session::error::CloseReason;
use crate::session::relay::SessionRelay;

/// How long the sessions of a demoted primary wait for its report. It has one within a second.
const REPORT_TIMEOUT: Duration = Duration::from_millis(1500);

/// Completes what the session knows about the cancellation of its command, which was running on `connection`. Call this
/// after the search of the log, which shows that the epoch has ended, and once the session has its next server, on which a
/// delayed `KILL` has to find it.
pub(super) async fn wait_for_cancellation(
    relay: &mut SessionRelay<'_>,
    lost: BackendPrimaryOrReplica,
    connection: u32,
) -> Result<(), CloseReason> {
    let (proxy, state) = (relay.proxy, &relay.tracker.state);
    let command = &relay.tracker.identity.command;
    if !state.is_cancellable(state.command.stored()) {
        return Ok(());
    }
    let settled = async {
        if let BackendPrimaryOrReplica::Primary(epoch) = lost
            && let Some(cancellation) = demotion_report(proxy, epoch).await.get(&connection)
            && let Some(number) = command.number()
        {
            command.cancel(number, *cancellation);
        }
        command.wait_for_kills().await;
    };
    tokio::select! {
        biased;
        () = settled => Ok(()),
        reason = relay.client.wait_for_close() => Err(reason),
    }
}

/// Returns the statements that the primary of an epoch reports as cancelled. All sessions share one request.
async fn demotion_report(proxy: &Proxy, epoch: Epoch) -> CancelledStatements {
    let mut last = proxy.migration.demotion.lock().await;
    if let Some((_, cancelled)) = last.as_ref().filter(|(last, _)| *last == epoch) {
        return cancelled.clone();
    }
    let request = proxy.parts.interruptions.cancelled_statements(epoch);
    let node = BackendPrimaryOrReplica::Primary(epoch).node();
    let cancelled = tokio::select! {
        biased;
        reply = timeout(REPORT_TIMEOUT, request) => reply.ok().flatten(),
        () = wait_for_silence(proxy, node) => None,
    };
    last.insert((epoch, cancelled.unwrap_or_default()))
        .1
        .clone()
}
