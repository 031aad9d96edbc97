//! Serves one gate connection: performs the handshake, obtains a grant, then forwards bytes in both
//! directions until the session closes or the grant is revoked.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use quorate_mysql_wire::ServerError;
use quorate_net::{BoxIo, ClusterTls};
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep, sleep_until, timeout};

use super::admission::{AdmissionControl, AdmittedSessionKind, accept_handshake};
use super::demotion::Demotion;
use super::dependencies::GateDependencies;
use super::hosts::MysqldConnector;
use super::orphans::OrphanedSessionGuard;
use super::session_counts::SessionCountGuard;
use super::silent_peers::{PeerActivity, SilentPeerDetector, close_session};
use crate::gate::protocol::{
    ConnectionRejectionReason, GateConnectionRejection, GateHandshakeReply, GateHandshakeRequest,
    RequestedSessionKind,
};
use crate::gate::read_guard;
use crate::metrics::PortMetrics;
use crate::packets::error_packet::ER_CON_COUNT_ERROR;
use crate::packets::frames::{read_login_frame, write};
use crate::packets::greeting::GreetingBuffer;
use crate::pump::{ForwardingStopReason, PumpHooks, pump};
use crate::rare_event::rare_event;
use crate::standalone::is_proxy_instance;
use crate::{CommitTicket, CommitTicketIssuer, ConnectionClass, SessionOrigin};
use quorate_types::NodeId;

/// Timeout for the TLS handshake and the gate request together. A cluster member needs one or two
/// round trips.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for connecting to mysqld. It runs on this machine, so it accepts immediately or not at
/// all.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// When the primary's gate closes, this many of its connections to mysqld are closed at once.
const IMMEDIATE_CLOSES: u64 = 16;
/// The other connections stay open for this long, so that a switchover can finish first.
const CLOSE_DELAY: Duration = Duration::from_millis(200);
/// The closing of many connections is spread over this many milliseconds. A session that holds a
/// table lock delays the demotion, so this must stay well below `timing.demote_bound_ms`.
const CLOSE_SPREAD_MS: u64 = 400;
/// How often a blocked request checks whether the lease has been regained.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The reason why the gate could not connect to its mysqld.
#[derive(Debug, thiserror::Error)]
enum MysqldConnectError {
    #[error(transparent)]
    Io(std::io::Error),
    #[error("connection timed out")]
    Timeout,
}

/// The reason why the gate stopped serving a session.
enum SessionEnd<'g> {
    Stopped(ForwardingStopReason),
    LeaseExpired(OrphanedSessionGuard<'g>),
    /// The node that the client is connected to has stopped responding.
    PeerSilent,
}

impl SessionEnd<'_> {
    /// Returns the value of the `reason` label in metrics.
    fn label(&self) -> &'static str {
        match self {
            Self::Stopped(ForwardingStopReason::ClientClosed) => "client",
            Self::Stopped(ForwardingStopReason::ServerClosed) => "server",
            Self::Stopped(ForwardingStopReason::Denied | ForwardingStopReason::Intercepted)
            | Self::LeaseExpired(_) => "fenced",
            Self::PeerSilent => "node_unreachable",
        }
    }
}

/// What the gate does for a session because of the process that has opened it.
#[derive(Clone, Copy)]
struct SessionSource<'a> {
    /// The node or standalone proxy whose silence ends the session.
    watched: Option<NodeId>,
    tickets: Option<&'a dyn CommitTicketIssuer>,
}

/// Serves the connections that a gate accepts.
///
/// Each session is owned by the task that runs [`Self::handle_connection`]. Dropping the task closes both
/// connections immediately, and nothing is written afterwards.
pub(super) struct GateConnectionHandler {
    pub(super) parts: Arc<GateDependencies>,
    pub(super) admission: AdmissionControl,
    pub(super) demotion: Demotion,
    pub(super) mysqld: MysqldConnector,
    pub(super) silent_peers: SilentPeerDetector,
    pub(super) metrics: PortMetrics,
}

impl GateConnectionHandler {
    pub(super) async fn handle_connection(&self, io: BoxIo, tls: Option<ClusterTls>) {
        let pending = io.pending_slot();
        let handshake = timeout(HANDSHAKE_TIMEOUT, accept_handshake(io, tls)).await;
        pending.release();
        let Ok(Some((client, hello))) = handshake else {
            self.metrics.record_refusal("handshake");
            return;
        };
        // A clone can take hours, and is not given up for a short interruption.
        let is_watched =
            hello.from != self.parts.node && hello.purpose != RequestedSessionKind::Clone;
        let source = SessionSource {
            watched: is_watched.then_some(hello.from),
            tickets: None,
        };
        self.handle_request(client, hello, source).await;
    }

    /// Serves a standalone proxy, whose claims about itself and its client are ignored.
    pub(super) async fn handle_standalone(&self, io: BoxIo, tickets: &dyn CommitTicketIssuer) {
        let handshake = timeout(HANDSHAKE_TIMEOUT, accept_handshake(io, None))
            .await
            .ok()
            .flatten();
        let is_allowed = |purpose| {
            !matches!(
                purpose,
                RequestedSessionKind::Clone | RequestedSessionKind::Administrator
            )
        };
        let Some((client, hello)) = handshake.filter(|(_, hello)| is_allowed(hello.purpose)) else {
            return self.metrics.record_refusal("handshake");
        };
        let source = SessionSource {
            watched: Some(hello.from).filter(|id| is_proxy_instance(*id)),
            tickets: hello.purpose.gets_ticket().then_some(tickets),
        };
        let hello = GateHandshakeRequest {
            from: self.parts.node,
            client: client.peer(),
            enforces_hosts: true,
            ..hello
        };
        self.handle_request(client, hello, source).await;
    }

    async fn handle_request(
        &self,
        mut client: BoxIo,
        hello: GateHandshakeRequest,
        source: SessionSource<'_>,
    ) {
        let admitted = match self.admission.admit(&hello).await {
            // Reject the session if the replica does not accept clients, so that the proxy tries
            // another server.
            Ok(guard) if guard.key == AdmittedSessionKind::Replica => {
                let accepts_clients = self.parts.server_sessions.check_accepts_clients().await;
                accepts_clients.map(|()| guard).map_err(|cause| {
                    let node = self.parts.node;
                    let text =
                        format!("mysqld on node {node} is not accepting connections: {cause}");
                    let reason = ConnectionRejectionReason::NotServing;
                    GateConnectionRejection { reason, text }
                })
            }
            admitted => admitted,
        };
        let refusal = match admitted {
            Ok(guard) => match self.serve(client, guard, &hello, source).await {
                Ok(()) => return,
                Err((returned, refusal)) => {
                    client = returned;
                    refusal
                }
            },
            Err(refusal) => refusal,
        };
        // The proxies probe this gate with requests for a clone.
        if hello.purpose != RequestedSessionKind::Clone {
            self.metrics.record_refusal(refusal.reason.label());
        }
        let _ = timeout(HANDSHAKE_TIMEOUT, async {
            GateHandshakeReply::Refused(refusal)
                .write(&mut client)
                .await?;
            client.shutdown().await
        })
        .await;
    }

    /// Serves an admitted session until it closes. If mysqld is unreachable, returns the client
    /// connection and the refusal to send on it.
    async fn serve(
        &self,
        client: BoxIo,
        guard: SessionCountGuard<AdmittedSessionKind>,
        hello: &GateHandshakeRequest,
        source: SessionSource<'_>,
    ) -> Result<(), (BoxIo, GateConnectionRejection)> {
        let class = match (hello.purpose, guard.key.epoch()) {
            (_, None) => ConnectionClass::Reader,
            (RequestedSessionKind::Migration, _) => ConnectionClass::Migrating,
            (RequestedSessionKind::Administrator, _) => ConnectionClass::Administrator,
            _ => ConnectionClass::New,
        };
        let permit = tokio::select! {
            biased;
            permit = self.parts.server_sessions.reserve_connection(class) => permit,
            // A gate that closes waits for this session, which has no client yet.
            _ = self.admission.wait_for_revocation(guard.key) => return Ok(()),
        };
        let Some(_permit) = permit else {
            let _ = timeout(
                HANDSHAKE_TIMEOUT,
                refuse_at_limit(client, guard, source.tickets.is_some()),
            )
            .await;
            return Ok(());
        };
        self.serve_with_permit(client, guard, hello, source).await
    }

    async fn serve_with_permit(
        &self,
        mut client: BoxIo,
        guard: SessionCountGuard<AdmittedSessionKind>,
        hello: &GateHandshakeRequest,
        source: SessionSource<'_>,
    ) -> Result<(), (BoxIo, GateConnectionRejection)> {
        let local_views = || self.parts.role.local_views_version();
        let peer = source.watched.map(|id| self.silent_peers.watch(id));
        let mut hooks = LeaseCheckingForwardHooks {
            service: self,
            tickets: source.tickets,
            peer: peer.as_deref(),
            grant: guard.key,
            origin: SessionOrigin {
                client: hello.client,
                node: hello.from,
            },
            greeting: GreetingBuffer::default(),
            local_views: (hello.purpose == RequestedSessionKind::SplitReads).then(local_views),
            has_responded: true,
            lease_poll_timer: None,
            ping_poll_timer: None,
            throttled: None,
        };
        let mut server = None;
        let result = tokio::select! {
            biased;
            end = rare_event(self.wait_for_forced_end(guard.key, hooks.peer)) => Ok(end),
            result = self.run(hello, &mut client, &mut server, &mut hooks) => {
                result.map(SessionEnd::Stopped)
            }
        };
        let end = match result {
            Ok(end) => end,
            Err(cause) => {
                let text = format!(
                    "failed to connect to mysqld on node {}: {cause}",
                    self.parts.node
                );
                let reason = ConnectionRejectionReason::ServerDown;
                return Err((client, GateConnectionRejection { reason, text }));
            }
        };
        self.metrics.record_close(end.label());
        // The order matters: the client connection must be closed before the session stops being
        // counted.
        drop(client);
        drop(guard);
        if let Some(server) = server {
            let id = hooks.greeting.session_id();
            self.close_server(server, id, end, hooks.grant, hooks.peer)
                .boxed()
                .await;
        }
        Ok(())
    }

    /// Waits until the session's grant is revoked, or the node of its client falls silent.
    async fn wait_for_forced_end(
        &self,
        grant: AdmittedSessionKind,
        peer: Option<&PeerActivity>,
    ) -> SessionEnd<'_> {
        tokio::select! {
            biased;
            orphan = self.admission.wait_for_revocation(grant) => match orphan {
                Some(orphan) => SessionEnd::LeaseExpired(orphan),
                None => SessionEnd::Stopped(ForwardingStopReason::Denied),
            },
            Some(()) = OptionFuture::from(peer.map(PeerActivity::wait_for_silence)) => {
                SessionEnd::PeerSilent
            }
        }
    }

    /// Closes the connection to mysqld, after the client has been disconnected.
    async fn close_server(
        &self,
        mut server: BoxIo,
        id: Option<u32>,
        end: SessionEnd<'_>,
        grant: AdmittedSessionKind,
        peer: Option<&PeerActivity>,
    ) {
        let sessions = &*self.parts.server_sessions;
        match end {
            SessionEnd::LeaseExpired(orphan) => orphan.terminate(server, id).await,
            SessionEnd::PeerSilent => close_session(server, id, sessions).await,
            SessionEnd::Stopped(ForwardingStopReason::ClientClosed) => {
                let limit = 2 * self.parts.peer_silence_timeout;
                if let Some(peer) = peer
                    && peer.fails_during_statement(&mut server, limit).await
                {
                    close_session(server, id, sessions).await;
                }
            }
            SessionEnd::Stopped(ForwardingStopReason::Denied) => {
                let revoked_at = Instant::now();
                let delay = match grant.epoch() {
                    Some(epoch) => close_delay(self.demotion.stop_statements_once(epoch).await),
                    None => Duration::from_millis(u64::from(id.unwrap_or(0)) % CLOSE_SPREAD_MS),
                };
                sleep_until(revoked_at + delay).await;
            }
            SessionEnd::Stopped(ForwardingStopReason::ServerClosed) => {
                let paused_epoch = *self.admission.paused_epoch.borrow();
                if let Some((epoch, id)) = grant.epoch().zip(id)
                    && paused_epoch == Some(epoch)
                {
                    self.demotion.on_closed_in_pause(epoch, id);
                }
            }
            SessionEnd::Stopped(ForwardingStopReason::Intercepted) => {}
        }
    }

    /// Connects to mysqld, sends the `Open` reply, and forwards bytes until the session closes.
    /// Fails only before the reply has been sent.
    async fn run(
        &self,
        hello: &GateHandshakeRequest,
        client: &mut BoxIo,
        server: &mut Option<BoxIo>,
        hooks: &mut LeaseCheckingForwardHooks<'_>,
    ) -> Result<ForwardingStopReason, MysqldConnectError> {
        let connected = timeout(CONNECT_TIMEOUT, self.mysqld.connect(hello).boxed()).await;
        let (server, unguarded) = match connected {
            Ok(Ok((connected, unguarded))) => (server.insert(connected), unguarded),
            Ok(Err(error)) => return Err(MysqldConnectError::Io(error)),
            Err(_) => return Err(MysqldConnectError::Timeout),
        };
        let open = GateHandshakeReply::Open {
            epoch: hooks.grant.epoch(),
        };
        if open.write(client).await.is_err() {
            return Ok(ForwardingStopReason::ClientClosed);
        }
        let _open = self.metrics.track_session();
        let exit = tokio::select! {
            biased;
            () = self.mysqld.wait_until_unsafe(unguarded) => ForwardingStopReason::ServerClosed,
            exit = self.forward(client, server, hooks) => exit,
        };
        if matches!(exit, ForwardingStopReason::ServerClosed) {
            let _ = timeout(CONNECT_TIMEOUT, client.shutdown()).await;
        }
        Ok(exit)
    }

    async fn forward(
        &self,
        client: &mut BoxIo,
        server: &mut BoxIo,
        hooks: &mut LeaseCheckingForwardHooks<'_>,
    ) -> ForwardingStopReason {
        let parts = &self.parts;
        if let Some((tickets, epoch)) = hooks.tickets.zip(hooks.grant.epoch()) {
            let Ok(Some(greeting)) = read_login_frame(server).await else {
                return ForwardingStopReason::ServerClosed;
            };
            hooks.on_sent_to_client(&greeting);
            let ticket = hooks
                .greeting
                .session_id()
                .map(|id| tickets.issue(epoch, id));
            if write(
                client,
                &[&ticket.unwrap_or_default()[..], &greeting].concat(),
            )
            .await
            .is_err()
            {
                return ForwardingStopReason::ClientClosed;
            }
        }
        match hooks.grant {
            // Only the primary is writable, so read-only sessions need a guard only there.
            AdmittedSessionKind::Primary {
                read_only: true, ..
            } => read_guard::serve(client, server, hooks, &*parts.server_sessions).await,
            _ => pump(client, server, hooks).await,
        }
    }
}

/// Responds as a full mysqld does, with an error instead of its greeting.
async fn refuse_at_limit(
    mut client: BoxIo,
    guard: SessionCountGuard<AdmittedSessionKind>,
    expects_ticket: bool,
) -> std::io::Result<()> {
    let epoch = guard.key.epoch();
    drop(guard);
    GateHandshakeReply::Open { epoch }
        .write(&mut client)
        .await?;
    if expects_ticket {
        client.write_all(&CommitTicket::default()).await?;
    }
    let error = ServerError::new(ER_CON_COUNT_ERROR, "08004", "Too many connections");
    client.write_all(&error.to_frame_before_handshake()).await?;
    client.shutdown().await
}

/// Returns how long a connection to the old primary stays open, if this many were revoked before
/// it. Ending a thousand sessions takes mysqld longer than all other steps of a switchover.
fn close_delay(revoked_before: u64) -> Duration {
    match revoked_before.checked_sub(IMMEDIATE_CLOSES) {
        Some(position) => CLOSE_DELAY + Duration::from_millis(position % CLOSE_SPREAD_MS),
        None => Duration::ZERO,
    }
}

/// Pump hooks that check the grant and flow control for each client chunk, and count forwarded
/// bytes.
struct LeaseCheckingForwardHooks<'s> {
    service: &'s GateConnectionHandler,
    /// Set if the proxy expects a ticket before the greeting.
    tickets: Option<&'s dyn CommitTicketIssuer>,
    /// The signs of life of the client's node, if that is another node.
    peer: Option<&'s PeerActivity>,
    grant: AdmittedSessionKind,
    origin: SessionOrigin,
    greeting: GreetingBuffer,
    /// Signals a change to this server's list of server-local views. Set only for split reads.
    local_views: Option<watch::Receiver<u64>>,
    /// Whether the server has started responding to the last command, and so has already opened
    /// every table and view that it uses.
    has_responded: bool,
    /// Timer for the next lease check, set while the client's bytes are blocked by an expired
    /// lease.
    lease_poll_timer: Option<Pin<Box<Sleep>>>,
    /// The same for a response that waits for a ping of mysqld.
    ping_poll_timer: Option<Pin<Box<Sleep>>>,
    /// Set while flow control pauses the client's request.
    throttled: Option<BoxFuture<'static, ()>>,
}

impl LeaseCheckingForwardHooks<'_> {
    /// Pending while flow control pauses the client's request.
    fn poll_throttle(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let throttle = &self.service.parts.throttle;
        if self.throttled.is_none()
            && throttle.has_heavy_connections()
            && let Some(epoch) = self.grant.epoch()
            && let Some(resumed) = self.greeting.session_id().and_then(|id| throttle.admit(id))
        {
            let mut paused = self.service.admission.paused_epoch.subscribe();
            let wait = async move {
                tokio::select! {
                    biased;
                    _ = resumed => {}
                    // A switchover waits for running requests, and would have to abort a paused one.
                    _ = paused.wait_for(|paused| *paused == Some(epoch)) => {}
                }
            };
            self.throttled = Some(wait.boxed());
        }
        if let Some(wait) = &mut self.throttled {
            ready!(wait.as_mut().poll(cx));
            self.throttled = None;
        }
        Poll::Ready(())
    }

    fn are_views_unchanged(&self) -> bool {
        let local_views = self.local_views.as_ref();
        local_views
            .is_none_or(|local_views| local_views.has_changed().is_ok_and(|changed| !changed))
    }
}

/// Ready once per [`LEASE_POLL_INTERVAL`].
fn poll_retry_timer(timer: &mut Option<Pin<Box<Sleep>>>, cx: &mut Context<'_>) -> Poll<()> {
    let timer = timer.get_or_insert_with(|| Box::pin(sleep(LEASE_POLL_INTERVAL)));
    ready!(timer.as_mut().poll(cx));
    timer.as_mut().reset(Instant::now() + LEASE_POLL_INTERVAL);
    Poll::Ready(())
}

impl PumpHooks for LeaseCheckingForwardHooks<'_> {
    fn poll_may_forward(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        // The lease must be checked after the pause.
        ready!(self.poll_throttle(cx));
        if !self.are_views_unchanged() {
            return Poll::Ready(false);
        }
        while !self.service.admission.is_valid(self.grant) {
            if self.grant.epoch().is_none() {
                return Poll::Ready(false);
            }
            // The lease may be regained. If it is not, the grant is revoked, which cancels this
            // wait.
            ready!(poll_retry_timer(&mut self.lease_poll_timer, cx));
        }
        self.lease_poll_timer = None;
        Poll::Ready(true)
    }

    fn poll_may_respond(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        let parts = &self.service.parts;
        // The response waits for the next ping. If that fails, the gate closes.
        while self.grant.epoch().is_some() && !parts.role.may_respond(parts.net.since_boot()) {
            ready!(poll_retry_timer(&mut self.ping_poll_timer, cx));
        }
        self.ping_poll_timer = None;
        Poll::Ready(self.has_responded || self.are_views_unchanged())
    }

    fn on_sent_to_server(&mut self, bytes: &[u8]) {
        self.has_responded = false;
        if let Some(peer) = self.peer {
            peer.record();
        }
        self.service.metrics.to_server.inc_by(bytes.len() as u64);
    }

    fn on_sent_to_client(&mut self, bytes: &[u8]) {
        if !std::mem::replace(&mut self.has_responded, true) {
            self.service.parts.role.on_client_response();
        }
        if self.greeting.session_id().is_none() {
            self.greeting.server_sent(bytes);
            if let Some(id) = self.greeting.session_id() {
                self.service
                    .parts
                    .server_sessions
                    .on_session_started(id, self.origin);
            }
        }
        self.service.metrics.to_client.inc_by(bytes.len() as u64);
    }
}
