//! Accepts clients on the read-write, read-only and read/write split ports.

use std::sync::Arc;

use quorate_net::{BoxIo, IncomingConnections, Listener};

use crate::AlterTicketIssuer;
use crate::accept::accept_loop;
use crate::backend::drain::{ConnectionGuard, SHUTDOWN_LABEL};
use crate::backend::port_kind::PortKind;
use crate::backend::proxy::Proxy;
use crate::fresh::session::SessionReadFreshness;
use crate::metrics::SPLIT_PORT;
use crate::packets::disconnect::reject_connection;
use crate::session::{refusal_message, serve_session};

impl Proxy {
    /// Serves the read-write and read-only ports until the future is dropped, which closes every
    /// session.
    pub async fn run(
        self: Arc<Self>,
        read_write: Listener,
        read_only: impl Into<Option<Listener>>,
    ) {
        let read_write = self.accept(read_write, "read_write", |_| PortKind::ReadWrite);
        let read_only = async {
            let Some(listener) = read_only.into() else {
                return std::future::pending().await;
            };
            self.accept(listener, "read_only", |proxy| {
                PortKind::ReadOnly(proxy.new_freshness())
            })
            .await;
        };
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

    /// Serves a read-only port that reaches only reporting replicas, until the future is dropped.
    pub async fn run_reporting(self: Arc<Self>, listener: Listener) {
        let reporting = self.accept(listener, "read_only", |proxy| {
            PortKind::Reporting(
                proxy
                    .new_freshness()
                    .inspect(|it| it.require_none_by_default()),
            )
        });
        reporting.await;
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
        self.read_balancer.new_session_freshness(role, commits)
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
        serve_session(&self, client, backend, port, may_reserve).await;
    }
}

#[cfg(test)]
mod tests;
