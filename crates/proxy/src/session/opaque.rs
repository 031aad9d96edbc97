//! Forwards the bytes of a session that the proxy cannot read, because its client uses TLS or compression on a port
//! without a certificate. Such a client never gets an error packet from the proxy.

use quorate_net::BoxIo;
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

use super::drain::{SessionActivity, SessionDrain};
use super::error::CloseReason;
use super::relay::SessionRelay;
use crate::backend::BackendPrimaryOrReplica;
use crate::backend::drain::SHUTDOWN_LABEL;
use crate::fresh::commit_tracker::CommitNotifier;
use crate::metrics::PortMetrics;
use crate::packets::frames::write;
use crate::pump::{ForwardingBuffer, ForwardingStopReason, PumpHooks, pump_buffered};
use crate::rare_event::rare_event;

/// Forwards `login`, which is the client's first packet, and all later bytes until the session closes.
pub(super) async fn forward(relay: &mut SessionRelay<'_>, login: &[u8]) -> CloseReason {
    let (proxy, port, served_by) = (relay.proxy, relay.port, relay.server.served_by);
    let is_writable = port.is_writable();
    // Only the server knows whether the session is busy. A switchover must learn that before it sees the flag cleared.
    let _counted = is_writable.then(|| proxy.switchover_pause.track_opaque_session());
    relay.tracker.pause.set_busy(false);
    if let Some(freshness) = port.freshness() {
        freshness.mark_opaque(login);
    }
    let mut traffic = OpaqueTraffic {
        served_by,
        drain: SessionDrain::new(proxy, port),
        responded_at: None,
        is_half_closed: false,
        metrics: port.metrics(proxy),
        commit_notifier: is_writable.then(|| CommitNotifier::new(&proxy.commit_tracker)),
    };
    let lost = proxy.wait_until_backend_lost(served_by);
    CloseReason::Silent(tokio::select! {
        biased;
        () = rare_event(lost) => port.server_lost_error().0,
        label = traffic.pump(&mut relay.client.io, &mut relay.server.io, login) => label,
    })
}

/// What the proxy knows about a session from the timing of its bytes.
struct OpaqueTraffic<'p> {
    served_by: BackendPrimaryOrReplica,
    drain: SessionDrain<'p>,
    /// When the server last sent bytes. `None` if the client has sent bytes since.
    responded_at: Option<Instant>,
    /// Whether the connection to the server is closed for writing.
    is_half_closed: bool,
    metrics: &'p PortMetrics,
    commit_notifier: Option<CommitNotifier>,
}

impl OpaqueTraffic<'_> {
    /// Returns the reason for the session's end, as a metric label.
    async fn pump(&mut self, client: &mut BoxIo, server: &mut BoxIo, login: &[u8]) -> &'static str {
        // If the write fails, the pump finds the server closed.
        let _ = write(server, login).await;
        self.on_sent_to_server(login);
        let (mut requests, mut responses) = (ForwardingBuffer::new(), ForwardingBuffer::new());
        while !self.must_leave() {
            let check = self.drain.next_check(self.served_by, None);
            tokio::select! {
                biased;
                () = rare_event(check) => {}
                stop = pump_buffered(&mut requests, &mut responses, client, server, self) => match stop {
                    ForwardingStopReason::Intercepted => {}
                    ForwardingStopReason::ServerClosed => return "server",
                    ForwardingStopReason::ClientClosed | ForwardingStopReason::Denied => return "client",
                },
            }
        }
        // The server finishes its response before it reads the end of the stream.
        if server.shutdown().await.is_ok() {
            self.is_half_closed = true;
            pump_buffered(&mut requests, &mut responses, client, server, self).await;
        }
        SHUTDOWN_LABEL
    }

    fn must_leave(&mut self) -> bool {
        let activity = SessionActivity::Opaque(self.responded_at);
        self.drain.departure(self.served_by, || activity).is_some()
    }
}

impl PumpHooks for OpaqueTraffic<'_> {
    fn should_intercept(&mut self, _bytes: &[u8]) -> bool {
        // After a half-close, the pump must continue until the response is complete.
        !self.is_half_closed && self.must_leave()
    }

    fn forwardable_len(&self, bytes: &[u8]) -> usize {
        if self.is_half_closed { 0 } else { bytes.len() }
    }

    fn on_sent_to_server(&mut self, bytes: &[u8]) {
        self.responded_at = None;
        self.metrics.to_server.inc_by(bytes.len() as u64);
    }

    fn before_send_to_client(&mut self) {
        if let Some(commit_notifier) = &mut self.commit_notifier {
            commit_notifier.begin_write();
        }
    }

    fn on_sent_to_client(&mut self, bytes: &[u8]) {
        self.responded_at = Some(Instant::now());
        if let Some(commit_notifier) = &mut self.commit_notifier {
            commit_notifier.end_write_assuming_commit();
        }
        self.metrics.to_client.inc_by(bytes.len() as u64);
    }
}
