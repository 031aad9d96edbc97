//! Accepts clients on the read-write, read-only and read/write split ports.
//!
//! If session migration is enabled, clients are handed to the `session` module. Otherwise this
//! module forwards their bytes unchanged.

use std::sync::Arc;

use quorate_net::{BoxIo, Listener};

use crate::accept::accept_loop;
use crate::backend::port_kind::PortKind;
use crate::backend::proxy::Proxy;
use crate::backend::{BackendConnection, BackendPrimaryOrReplica};
use crate::fresh::commit_tracker::CommitNotifier;
use crate::fresh::session::SessionReadFreshness;
use crate::metrics::{PortMetrics, SPLIT_PORT};
use crate::packets::disconnect::{PRIMARY_LOST, REPLICA_LOST, close_with_error, reject_connection};
use crate::packets::framing::ProtocolTracker;
use crate::pump::{ForwardingStopReason, PumpHooks, pump};
use crate::session::serve_session;

impl Proxy {
    /// Serves the read-write and read-only ports until the future is dropped, which closes every
    /// session.
    pub async fn run(self: Arc<Self>, read_write: Listener, read_only: Listener) {
        let read_write = accept_loop(read_write.incoming, "read_write", |client| {
            Arc::clone(&self).serve_client(client, PortKind::ReadWrite)
        });
        let read_only = accept_loop(read_only.incoming, "read_only", |client| {
            Arc::clone(&self).serve_client(client, PortKind::ReadOnly(self.new_freshness()))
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
        accept_loop(listener.incoming, SPLIT_PORT, |client| {
            Arc::clone(&self).serve_client(client, PortKind::Split(self.new_freshness()))
        })
        .await;
    }

    fn new_freshness(&self) -> Option<Arc<SessionReadFreshness>> {
        let (role, commits) = (&*self.parts.role, &self.commit_tracker);
        self.read_balancer.new_session_freshness(role, commits)
    }

    /// Serves one connection to any of the ports.
    async fn serve_client(self: Arc<Self>, client: BoxIo, port: PortKind) {
        let found = port.connect_first(&self, client.peer()).await;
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
            return serve_session(&self, client, backend, port).await;
        }
        let _opaque = port
            .is_writable()
            .then(|| self.switchover_pause.track_opaque_session());
        let (metrics, freshness) = match port {
            PortKind::ReadOnly(freshness) => (&self.read_only, freshness),
            PortKind::ReadWrite | PortKind::Split(_) => (&self.read_write, None),
        };
        self.forward_session(metrics, client, backend, freshness)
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
    ) {
        let BackendConnection {
            mut gate,
            served_by,
            slot: _slot,
        } = backend;
        let mut hooks = PassThroughTrafficTracker {
            framing: ProtocolTracker::default(),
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
            () = self.wait_until_backend_lost(served_by) => None,
            exit = self.serve(&mut client, &mut gate, &mut hooks) => Some(exit),
        };
        drop((gate, open));
        let (lost_label, text) = match served_by {
            BackendPrimaryOrReplica::Primary(_) => ("primary_changed", PRIMARY_LOST),
            BackendPrimaryOrReplica::Replica(_) => ("replica_unfit", REPLICA_LOST),
        };
        match exit {
            Some(
                ForwardingStopReason::ClientClosed
                | ForwardingStopReason::Denied
                | ForwardingStopReason::Intercepted,
            ) => {
                return port.record_close("client");
            }
            Some(ForwardingStopReason::ServerClosed) => port.record_close("server"),
            None => port.record_close(lost_label),
        }
        let reason = hooks.freshness.and_then(SessionReadFreshness::close_reason);
        let reason = reason.map(|reason| format!("Quorate: {reason}. Reconnect to try again."));
        close_with_error(client, &hooks.framing, reason.as_deref().unwrap_or(text)).await;
    }

    async fn serve(
        &self,
        client: &mut BoxIo,
        gate: &mut BoxIo,
        hooks: &mut PassThroughTrafficTracker<'_>,
    ) -> ForwardingStopReason {
        match self
            .parts
            .frontend
            .relay_handshake(client, gate, hooks)
            .await
        {
            Ok(None) => pump(client, gate, hooks).await,
            Ok(Some(exit)) => exit,
            Err(error) => {
                tracing::debug!(%error, "client login failed at the proxy");
                ForwardingStopReason::ClientClosed
            }
        }
    }
}

/// Pump hooks for a pass-through session. They track the protocol state, count bytes and report
/// possible commits.
struct PassThroughTrafficTracker<'a> {
    framing: ProtocolTracker,
    port: &'a PortMetrics,
    commit_notifier: Option<CommitNotifier>,
    freshness: Option<&'a SessionReadFreshness>,
}

impl PumpHooks for PassThroughTrafficTracker<'_> {
    fn forwardable_len(&self, bytes: &[u8]) -> usize {
        self.framing.forwardable_len(bytes)
    }

    fn on_client_login(&mut self, login: &[u8]) {
        if let Some(freshness) = self.freshness {
            freshness.apply_login(login);
        }
    }

    fn on_sent_to_server(&mut self, bytes: &[u8]) {
        self.framing.client_sent(bytes);
        self.port.to_server.inc_by(bytes.len() as u64);
    }

    fn before_send_to_client(&mut self) {
        if let Some(commit_notifier) = &mut self.commit_notifier {
            commit_notifier.begin_write();
        }
    }

    fn on_sent_to_client(&mut self, bytes: &[u8]) {
        self.framing.server_sent(bytes);
        if let Some(commit_notifier) = &mut self.commit_notifier {
            commit_notifier.end_write_assuming_commit();
        }
        self.port.to_client.inc_by(bytes.len() as u64);
    }
}

#[cfg(test)]
mod tests;
