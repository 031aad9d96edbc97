//! One session's part in a shutdown: it leaves between transactions (protocol 6).
//!
//! If this node shuts down, the session is closed. If it only reads, and the node of its server
//! shuts down or is drained, it migrates or is closed. While a primary that shuts down hands over, all other
//! sessions are paused between transactions.

use std::time::Duration;

use quorate_net::BoxIo;
use quorate_types::NodeId;
use tokio::time::{Instant, sleep, sleep_until};

use super::error::{CloseReason, Interrupt};
use super::relay::SessionRelay;
use crate::backend::BackendPrimaryOrReplica;
use crate::backend::drain::{ConnectionGuard, DrainStage, SHUTDOWN_LABEL};
use crate::backend::port_kind::PortKind;
use crate::backend::proxy::Proxy;
use crate::backend::route::RoutingState;
use crate::standalone::process_name;

/// How often a session that has to leave checks whether its transaction has ended. Each new command
/// triggers the same check, so this only concerns clients that have become idle.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a new session may stay. Drivers do not expect an error right after the login, and many
/// clients use a connection for one short request.
const NEW_SESSION_GRACE: Duration = Duration::from_millis(500);
/// How long a pinned session may stay to release its locks, cursors or temporary tables.
const PINNED_GRACE: Duration = Duration::from_secs(1);
/// The same on a drained node, which nobody is waiting to stop. An opaque session stays that long too.
const DRAINED_GRACE: Duration = Duration::from_secs(60);
/// How long an opaque session must be silent to count as idle.
const OPAQUE_SILENCE: Duration = Duration::from_secs(2);

/// The state of a session, as far as it decides whether the session can leave now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionActivity {
    InCommand,
    DumpingBinlog,
    /// Between commands, and a transaction is or may be open.
    InTransaction,
    /// Between transactions, with state that exists only on the session's server.
    Pinned,
    Idle,
    /// TLS or compression hides the packets. Holds the time of the server's last bytes, or `None`
    /// if the client has sent bytes since.
    Opaque(Option<Instant>),
}

/// The way in which a session ends, and the node whose shutdown is the cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Departure {
    /// No command is in flight, and no transaction is open.
    Idle(NodeId),
    /// No command is in flight, but a transaction is or may be open.
    RolledBack(NodeId),
    /// The client expects no error packet.
    Silent,
}

/// Returns the message for [`Departure::Idle`].
fn not_executed_message(node: NodeId) -> String {
    closed_between_transactions(node, "is shutting down")
}

fn closed_between_transactions(node: NodeId, cause: &str) -> String {
    let name = process_name(node);
    format!(
        "Quorate: {name} {cause} and closed this session between transactions. The \
         statement was not executed. Reconnect to continue."
    )
}

/// Returns the message for [`Departure::RolledBack`].
fn rolled_back_message(node: NodeId) -> String {
    let name = process_name(node);
    format!(
        "Quorate: {name} is shutting down and could not wait for this session's transaction, \
         which was rolled back. Reconnect to continue."
    )
}

/// Returns the message for a client that has not logged in when the ports close.
pub(crate) fn refusal_message(node: NodeId) -> String {
    let name = process_name(node);
    let advice = if node == crate::STANDALONE {
        "Reconnect to try again"
    } else {
        "Connect to another node"
    };
    format!("Quorate: {name} is shutting down. {advice}.")
}

/// Decides when a session leaves because a node shuts down.
pub(super) struct SessionDrain<'p> {
    proxy: &'p Proxy,
    is_read_only: bool,
    /// When the client logged in.
    started_at: Instant,
    /// When the session noticed the shutdown.
    noticed_at: Option<Instant>,
    _counted: ConnectionGuard,
}

impl<'p> SessionDrain<'p> {
    pub(super) fn new(proxy: &'p Proxy, port: &PortKind) -> Self {
        Self {
            proxy,
            is_read_only: !port.is_writable(),
            started_at: Instant::now(),
            noticed_at: None,
            _counted: proxy.drain.track_session(),
        }
    }

    /// Returns the node whose shutdown the session has to leave for, if any.
    fn stopping_node(&self, served_by: BackendPrimaryOrReplica) -> Option<NodeId> {
        if self.proxy.drain.stage() > DrainStage::Serving {
            return Some(self.proxy.parts.node);
        }
        let is_stopping = |node: &NodeId| self.proxy.route.borrow().must_leave(*node);
        let server = self.is_read_only.then(|| served_by.node());
        server.filter(is_stopping)
    }

    /// Returns the message for an idle session, if a shutdown or a drain explains the loss of this server.
    pub(super) fn explain_loss(&self, lost: BackendPrimaryOrReplica) -> Option<String> {
        let (route, node) = (self.proxy.route.borrow(), lost.node());
        if self.is_read_only && route.stopping.contains(&node) {
            return Some(not_executed_message(node));
        }
        if self.is_read_only && route.drained.contains(&node) {
            return Some(closed_between_transactions(node, "is drained"));
        }
        let epoch = self.proxy.switchover_pause.shutdown_epoch()?;
        let primary = BackendPrimaryOrReplica::Primary(epoch);
        // The handover also closes the read-only sessions on the replica that it promotes.
        (self.is_read_only || lost == primary).then(|| not_executed_message(primary.node()))
    }

    /// Returns a future that resolves when the session should check again whether it must leave.
    /// `replica` is the node from which a session on the split port reads.
    pub(super) fn next_check(
        &self,
        served_by: BackendPrimaryOrReplica,
        replica: Option<NodeId>,
    ) -> impl Future<Output = ()> + use<'p> {
        let (proxy, is_draining) = (self.proxy, self.stopping_node(served_by).is_some());
        let watched = self.is_read_only.then(|| served_by.node()).or(replica);
        async move {
            if is_draining {
                return sleep(POLL_INTERVAL).await;
            }
            let server_stops = async {
                let Some(node) = watched else {
                    return std::future::pending().await;
                };
                let is_stopping = |route: &RoutingState| match replica {
                    Some(_) => !route.serves_reads(node),
                    None => route.must_leave(node),
                };
                // The proxy owns the sender, so the wait cannot fail.
                let _ = proxy.route.subscribe().wait_for(is_stopping).await;
            };
            tokio::select! {
                biased;
                () = proxy.drain.wait_for(DrainStage::Notice) => {}
                () = server_stops => {}
            }
        }
    }

    /// Returns how the session ends, if it has to leave and can do so now.
    pub(super) fn departure(
        &mut self,
        served_by: BackendPrimaryOrReplica,
        activity: impl FnOnce() -> SessionActivity,
    ) -> Option<Departure> {
        let Some(node) = self.stopping_node(served_by) else {
            self.noticed_at = None;
            return None;
        };
        let noticed_at = *self.noticed_at.get_or_insert_with(Instant::now);
        let is_expired = self.proxy.drain.stage() == DrainStage::Expired;
        let has_passed = |grace: Duration, since: Instant| is_expired || since.elapsed() >= grace;
        let is_shutdown = self.proxy.drain.stage() > DrainStage::Serving
            || self.proxy.route.borrow().stopping.contains(&node);
        match activity() {
            SessionActivity::Pinned | SessionActivity::Opaque(_)
                if !is_shutdown && !has_passed(DRAINED_GRACE, noticed_at) =>
            {
                None
            }
            // A half-close is no way to end a running statement: mysqld takes it for a disconnect,
            // and ends a `SLEEP()` early with the result of a complete one.
            SessionActivity::InCommand | SessionActivity::Opaque(None) => None,
            SessionActivity::DumpingBinlog => Some(Departure::Silent),
            SessionActivity::InTransaction => is_expired.then_some(Departure::RolledBack(node)),
            SessionActivity::Pinned if !has_passed(PINNED_GRACE, noticed_at) => None,
            SessionActivity::Pinned | SessionActivity::Idle => {
                has_passed(NEW_SESSION_GRACE, self.started_at).then_some(Departure::Idle(node))
            }
            SessionActivity::Opaque(Some(responded_at)) => {
                let is_silent = has_passed(OPAQUE_SILENCE, responded_at.max(noticed_at));
                is_silent.then_some(Departure::Silent)
            }
        }
    }

    /// Interrupts the session, if it has to leave and can do so now.
    ///
    /// Until then the pump intercepts every command, so that this check precedes each of them. A
    /// pending command has not reached any server.
    pub(super) fn check(&mut self, relay: &mut SessionRelay<'_>) -> Result<(), Interrupt> {
        let departure = self.departure(relay.server.served_by, || activity(relay));
        let is_draining = self.noticed_at.is_some();
        relay.tracker.pause.set_draining(is_draining);
        match departure {
            None => Ok(()),
            Some(Departure::Idle(_)) if self.proxy.drain.stage() == DrainStage::Serving => {
                // Close the connection now: the server's node waits for that, whereas the migration
                // of an idle session is delayed.
                relay.server.io = BoxIo::new(tokio::io::empty());
                Err(Interrupt::ServerLost)
            }
            Some(departure) => Err(close_reason(departure).into()),
        }
    }

    /// Resolves when this node's shutdown should end the search for a new server, given the
    /// session's activity when it lost its server. A command in flight waits for its outcome.
    pub(super) async fn cancel_migration(&self, activity: SessionActivity) -> CloseReason {
        let node = self.proxy.parts.node;
        let departure = match activity {
            SessionActivity::Idle | SessionActivity::Pinned => Departure::Idle(node),
            SessionActivity::InTransaction => Departure::RolledBack(node),
            _ => return std::future::pending().await,
        };
        self.proxy.drain.wait_for(DrainStage::Notice).await;
        sleep_until(self.started_at + NEW_SESSION_GRACE).await;
        close_reason(departure)
    }
}

/// Returns the activity of a session that the proxy can read.
pub(super) fn activity(relay: &SessionRelay<'_>) -> SessionActivity {
    let (framing, state) = (&relay.tracker.framing, &relay.tracker.state);
    if framing.is_dumping_binlog() {
        SessionActivity::DumpingBinlog
    } else if !framing.is_between_commands() {
        SessionActivity::InCommand
    } else if state.status.in_transaction()
        || state.status.is_stale()
        || state.status.is_transaction_lost()
    {
        SessionActivity::InTransaction
    } else if state.migration_blocker().is_some() {
        SessionActivity::Pinned
    } else {
        SessionActivity::Idle
    }
}

pub(super) fn close_reason(departure: Departure) -> CloseReason {
    match departure {
        Departure::Idle(node) => CloseReason::NotExecuted(not_executed_message(node)),
        Departure::RolledBack(node) => {
            CloseReason::WithError(SHUTDOWN_LABEL, rolled_back_message(node))
        }
        Departure::Silent => CloseReason::Silent(SHUTDOWN_LABEL),
    }
}

#[cfg(test)]
mod tests;
