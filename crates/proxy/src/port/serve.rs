//! Accepts clients on the read-write, read-only and read/write split ports.
//!
//! If session migration is enabled, clients are handed to the `session` module. Otherwise this
//! module forwards their bytes unchanged.

use std::sync::Arc;

use quorate_net::{BoxIo, IncomingConnections, Listener};
use tokio::io::AsyncWriteExt;

use crate::AlterTicketIssuer;
use crate::accept::accept_loop;
use crate::backend::drain::{ConnectionGuard, SHUTDOWN_LABEL};
use crate::backend::port_kind::PortKind;
use crate::backend::proxy::Proxy;
use crate::backend::{BackendConnection, BackendPrimaryOrReplica};
use crate::fresh::commit_tracker::CommitNotifier;
use crate::fresh::session::SessionReadFreshness;
use crate::metrics::{PortMetrics, SPLIT_PORT};
use crate::packets::disconnect::{
    LOGIN_LOST, PRIMARY_LOST, PRIMARY_LOST_WHILE_IDLE, REPLICA_LOST, close_after_idle_loss,
    close_idle_session, close_with_error, reject_connection,
};
use crate::packets::error_packet::AutomaticRetry;
use crate::packets::protocol_tracker::ProtocolTracker;
use crate::pump::{ForwardingBuffer, ForwardingStopReason, PumpHooks, pump_buffered};
use crate::rare_event::rare_event;
use crate::session::{
    Departure, PassThroughActivity, not_executed_message, refusal_message, rolled_back_message,
    serve_session,
};

/// The reason why a pass-through session ended.
enum PassThroughExit {
    Stopped(ForwardingStopReason),
    /// The server lost its role.
    BackendLost,
    /// A node shuts down.
    Drained(Departure),
}

impl Proxy {
    /// Serves the read-write and read-only ports until the future is dropped, which closes every
    /// session.
    pub async fn run(self: Arc<Self>, read_write: Listener, read_only: Listener) {
        let read_write = self.accept(read_write, "read_write", |_| PortKind::ReadWrite);
        let read_only = self.accept(read_only, "read_only", |proxy| {
            PortKind::ReadOnly(proxy.new_freshness())
        });
        tokio::select! {
            () = self.watch_view() => {}
            () = self.warm_auth_caches() => {}
            () = read_write => {}
            () = read_only => {}
        }
    }

    /// Serves the read/write split port until the future is dropped. Reads go to replicas and
    /// everything else to the primary. Requires [`FrontendConfig::keeps_sessions`].
    pub async fn run_split(self: Arc<Self>, listener: Listener) {
        let split = self.accept(listener, SPLIT_PORT, |proxy| {
            PortKind::Split(proxy.new_freshness())
        });
        split.await;
    }

    /// Serves the sessions in which standalone proxies have online schema changes authorized, until the future is dropped.
    pub async fn run_for_standalone(
        self: Arc<Self>,
        incoming: IncomingConnections,
        tickets: Arc<dyn AlterTicketIssuer>,
    ) {
        self.alter_tickets.get_or_init(|| tickets);
        accept_loop(incoming, "proxies", |client| {
            let (proxy, counted) = (Arc::clone(&self), self.drain.track_connection());
            async move {
                // Otherwise mysqld would see the client at 127.0.0.1.
                if proxy.parts.frontend.enforces_hosts {
                    proxy
                        .serve_identified(client, PortKind::ReadWrite, false)
                        .await;
                }
                drop(counted);
            }
        })
        .await;
    }

    /// Accepts clients until a shutdown closes the port, and serves them until the future is
    /// dropped.
    async fn accept(
        self: &Arc<Self>,
        listener: Listener,
        name: &'static str,
        new_port: fn(&Self) -> PortKind,
    ) {
        let incoming = self.drain.wrap_listener(listener.incoming);
        accept_loop(incoming, name, |client| {
            let counted = self.drain.track_connection();
            Arc::clone(self).serve_client(client, new_port(self), counted)
        })
        .await;
    }

    fn new_freshness(&self) -> Option<Arc<SessionReadFreshness>> {
        let (role, commits) = (&*self.parts.role, &self.commit_tracker);
        let is_parsed = self.parts.frontend.keeps_sessions;
        self.read_balancer
            .new_session_freshness(role, commits, is_parsed)
    }

    /// Serves one connection to any of the ports.
    async fn serve_client(
        self: Arc<Self>,
        mut client: BoxIo,
        port: PortKind,
        _counted: ConnectionGuard,
    ) {
        if let Err(error) = self.parts.frontend.identify_client(&mut client).await {
            let text = format!("Quorate: failed to read the load balancer's PROXY header: {error}");
            return reject_connection(client, &text).await;
        }
        let may_reserve = port.is_writable() && !self.is_standalone();
        self.serve_identified(client, port, may_reserve).await;
    }

    async fn serve_identified(self: Arc<Self>, client: BoxIo, port: PortKind, may_reserve: bool) {
        let found = tokio::select! {
            biased;
            found = port.connect_new_client(&self, client.peer()) => Some(found),
            () = self.drain.wait_for_login_deadline() => None,
        };
        let Some(found) = found else {
            port.metrics(&self).record_refusal(SHUTDOWN_LABEL);
            return reject_connection(client, &refusal_message(self.parts.node)).await;
        };
        let backend = match found {
            Ok(backend) => backend,
            Err(reason) => {
                let seconds = self.parts.settings.connection_wait.as_secs_f32();
                let (label, cause) = match port.is_writable() {
                    true => (
                        "no_primary",
                        format!("no primary to serve this connection within {seconds} s: {reason}"),
                    ),
                    false => ("no_replica", reason.to_string()),
                };
                port.metrics(&self).record_refusal(label);
                let text = format!(
                    "Quorate: {cause}. Reconnect to try again; if the problem persists, run \
                     `quorate status`."
                );
                return reject_connection(client, &text).await;
            }
        };
        if self.parts.frontend.keeps_sessions {
            return serve_session(&self, client, backend, port, may_reserve).await;
        }
        let _opaque = port
            .is_writable()
            .then(|| self.switchover_pause.track_opaque_session());
        let activity = PassThroughActivity::new(&self, &port, backend.served_by);
        let (metrics, freshness) = match port {
            PortKind::ReadOnly(freshness) => (&self.read_only, freshness),
            PortKind::ReadWrite | PortKind::Split(_) => (&self.read_write, None),
        };
        self.forward_session(metrics, client, backend, freshness, activity)
            .await;
    }

    /// Forwards a session's bytes until it closes, then sends the client an error with the reason
    /// if possible.
    async fn forward_session(
        &self,
        port: &PortMetrics,
        mut client: BoxIo,
        backend: BackendConnection,
        freshness: Option<Arc<SessionReadFreshness>>,
        activity: PassThroughActivity<'_>,
    ) {
        let BackendConnection {
            mut gate,
            served_by,
            slot: _slot,
            ..
        } = backend;
        let mut hooks = PassThroughTrafficTracker {
            framing: ProtocolTracker::default(),
            activity,
            is_half_closed: false,
            port,
            // Sessions with a freshness requirement are read-only, so they acknowledge no commits.
            commit_notifier: freshness
                .is_none()
                .then(|| CommitNotifier::new(&self.commit_tracker)),
            freshness: freshness.as_deref(),
        };
        let open = port.track_session();
        let exit = tokio::select! {
            biased;
            () = rare_event(self.wait_until_backend_lost(served_by)) => PassThroughExit::BackendLost,
            exit = self.serve(&mut client, &mut gate, &mut hooks) => exit,
        };
        drop((gate, open));
        let is_idle = hooks.activity.is_idle(&hooks.framing);
        let (lost_label, text) = describe_loss(served_by, &hooks.activity, is_idle);
        let left_idle_by = hooks.activity.left_idle_by(&hooks.framing);
        let retry = hooks.activity.automatic_retry(&hooks.framing);
        // A handover must not wait for a session that only delivers its last error.
        drop(hooks.activity);
        match (exit, left_idle_by) {
            (
                PassThroughExit::Stopped(
                    ForwardingStopReason::ClientClosed
                    | ForwardingStopReason::Denied
                    | ForwardingStopReason::Intercepted,
                ),
                _,
            ) => return port.record_close("client"),
            (PassThroughExit::Drained(departure), _) => {
                return depart(port, client, &hooks.framing, departure).await;
            }
            (_, Some(node)) => {
                return depart(port, client, &hooks.framing, Departure::Idle(node)).await;
            }
            (PassThroughExit::Stopped(ForwardingStopReason::ServerClosed), None) => {
                port.record_close("server");
            }
            (PassThroughExit::BackendLost, None) => port.record_close(lost_label),
        }
        let reason = hooks.freshness.and_then(SessionReadFreshness::close_reason);
        let reason = reason.map(|reason| format!("Quorate: {reason}. Reconnect to try again."));
        let text = reason.as_deref().unwrap_or(text);
        match is_idle {
            true => close_after_idle_loss(client, &hooks.framing, text).await,
            false => close_with_error(client, &hooks.framing, text, retry).await,
        }
    }

    async fn serve(
        &self,
        client: &mut BoxIo,
        gate: &mut BoxIo,
        hooks: &mut PassThroughTrafficTracker<'_, '_>,
    ) -> PassThroughExit {
        let handshake = tokio::select! {
            biased;
            handshake = self.parts.frontend.relay_handshake(client, gate, hooks) => handshake,
            () = self.drain.wait_for_login_deadline() => {
                return PassThroughExit::Drained(Departure::Silent);
            }
        };
        match handshake {
            Ok(None) => self.pump_until_drained(client, gate, hooks).await,
            Ok(Some(exit)) => PassThroughExit::Stopped(exit),
            Err(error) => {
                tracing::debug!(%error, "client login failed at the proxy");
                PassThroughExit::Stopped(ForwardingStopReason::ClientClosed)
            }
        }
    }

    /// Forwards bytes until the session closes, or leaves because a node shuts down.
    async fn pump_until_drained(
        &self,
        client: &mut BoxIo,
        gate: &mut BoxIo,
        hooks: &mut PassThroughTrafficTracker<'_, '_>,
    ) -> PassThroughExit {
        let (mut requests, mut responses) = (ForwardingBuffer::new(), ForwardingBuffer::new());
        let mut is_held = false;
        let departure = loop {
            if let Some(departure) = hooks.activity.departure(&hooks.framing) {
                break departure;
            }
            let check = hooks.activity.next_check();
            let resumed = self
                .switchover_pause
                .wait_until_resumed(self.route.subscribe());
            let pump = pump_buffered(&mut requests, &mut responses, client, gate, hooks);
            tokio::select! {
                biased;
                () = rare_event(check) => {}
                () = resumed, if is_held => is_held = false,
                stop = pump, if !is_held => match stop {
                    ForwardingStopReason::Intercepted => is_held = true,
                    stop => return PassThroughExit::Stopped(stop),
                },
            }
        };
        // The server finishes its response before it reads the end of the stream.
        if departure == Departure::HalfClose && gate.shutdown().await.is_ok() {
            hooks.is_half_closed = true;
            pump_buffered(&mut requests, &mut responses, client, gate, hooks).await;
        }
        PassThroughExit::Drained(departure)
    }
}

/// Returns the metric label and the error message for a pass-through session that has lost its server.
fn describe_loss(
    served_by: BackendPrimaryOrReplica,
    activity: &PassThroughActivity<'_>,
    is_idle: bool,
) -> (&'static str, &'static str) {
    let text = match (activity.has_logged_in(), is_idle) {
        (false, _) => LOGIN_LOST,
        (true, true) => PRIMARY_LOST_WHILE_IDLE,
        (true, false) => PRIMARY_LOST,
    };
    match served_by {
        BackendPrimaryOrReplica::Primary(_) => ("primary_changed", text),
        BackendPrimaryOrReplica::Replica(_) => ("replica_unfit", REPLICA_LOST),
    }
}

/// Closes a pass-through session because a node shuts down.
async fn depart(
    port: &PortMetrics,
    client: BoxIo,
    framing: &ProtocolTracker,
    departure: Departure,
) {
    port.record_close(SHUTDOWN_LABEL);
    match departure {
        Departure::Idle(node) => {
            close_idle_session(client, framing, &not_executed_message(node)).await;
        }
        Departure::RolledBack(node) => {
            let text = rolled_back_message(node);
            close_with_error(client, framing, &text, AutomaticRetry::Harmless).await;
        }
        Departure::Silent | Departure::HalfClose => {}
    }
}

/// Pump hooks for a pass-through session. They track the protocol state, count bytes and report
/// possible commits.
struct PassThroughTrafficTracker<'a, 'p> {
    framing: ProtocolTracker,
    activity: PassThroughActivity<'p>,
    /// Whether the connection to the server is closed for writing.
    is_half_closed: bool,
    port: &'a PortMetrics,
    commit_notifier: Option<CommitNotifier>,
    freshness: Option<&'a SessionReadFreshness>,
}

impl PumpHooks for PassThroughTrafficTracker<'_, '_> {
    fn should_intercept(&mut self, _bytes: &[u8]) -> bool {
        // After a half-close, the pump must continue until the response is complete.
        !self.is_half_closed && self.activity.must_hold(&self.framing)
    }

    fn forwardable_len(&self, bytes: &[u8]) -> usize {
        match self.is_half_closed {
            true => 0,
            false => self.framing.forwardable_len(bytes),
        }
    }

    fn on_client_login(&mut self, login: &[u8]) {
        if let Some(freshness) = self.freshness {
            freshness.apply_login(login);
        }
    }

    fn on_sent_to_server(&mut self, bytes: &[u8]) {
        self.framing.observe_client_bytes(bytes, &mut self.activity);
        self.activity.on_sent_to_server(&self.framing);
        self.port.to_server.inc_by(bytes.len() as u64);
    }

    fn before_send_to_client(&mut self) {
        if let Some(commit_notifier) = &mut self.commit_notifier {
            commit_notifier.begin_write();
        }
    }

    fn on_sent_to_client(&mut self, bytes: &[u8]) {
        self.framing.observe_server_bytes(bytes, &mut self.activity);
        self.activity.on_sent_to_client(&self.framing);
        if let Some(commit_notifier) = &mut self.commit_notifier {
            commit_notifier.end_write_assuming_commit();
        }
        self.port.to_client.inc_by(bytes.len() as u64);
    }
}

#[cfg(test)]
mod tests;
