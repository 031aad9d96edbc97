//! Serves one gate connection: performs the handshake, obtains a grant, then forwards bytes in both
//! directions until the session closes or the grant is revoked.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_net::{BoxIo, Tls};
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::GateParts;
use super::admission::{Admission, Grant, greet};
use super::sessions::Entered;
use crate::gate::protocol::{Purpose, Refusal, RefusalReason, Reply};
use crate::gate::read_guard;
use crate::metrics::PortMetrics;
use crate::packets::greeting::Greeting;
use crate::pump::{End, Watch, pump};

/// Timeout for the TLS handshake and the gate request together. A cluster member needs one or two
/// round trips.
pub(super) const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// Timeout for connecting to mysqld. It runs on this machine, so it accepts immediately or not at
/// all.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// When the gate closes, the closing of its mysqld connections is spread over this many
/// milliseconds.
const ENDS_SPREAD_MS: u64 = 200;
/// How often a blocked request checks whether the lease has been regained.
const LEASE_BACK_LOOK: Duration = Duration::from_millis(5);

/// Serves the connections that a gate accepts.
///
/// Each session is owned by the task that runs [`Self::session`]. Dropping the task closes both
/// connections immediately, and nothing is written afterwards.
pub(super) struct Service {
    pub(super) parts: Arc<GateParts>,
    pub(super) admission: Admission,
    pub(super) metrics: PortMetrics,
}

impl Service {
    pub(super) async fn session(&self, io: BoxIo, tls: Option<Tls>) {
        let greeted = timeout(HANDSHAKE_MAX, greet(io, tls)).await;
        let Ok(Some((mut client, hello))) = greeted else {
            self.metrics.refused("handshake");
            return;
        };
        let admitted = match self.admission.admit(&hello).await {
            // Reject the session if the replica does not accept clients, so that the proxy tries
            // another server.
            Ok(entered) if entered.key == Grant::Replica => {
                let lets_in = self.parts.server_sessions.lets_in().await;
                lets_in.map(|()| entered).map_err(|why| {
                    let node = self.parts.node;
                    let text = format!("mysqld on node {node} is not accepting connections: {why}");
                    let reason = RefusalReason::NotServing;
                    Refusal { reason, text }
                })
            }
            admitted => admitted,
        };
        let refusal = match admitted {
            Ok(entered) => match self.serve(client, entered, hello.purpose).await {
                Ok(()) => return,
                Err((returned, refusal)) => {
                    client = returned;
                    refusal
                }
            },
            Err(refusal) => refusal,
        };
        self.metrics.refused(refusal.reason.label());
        let _ = timeout(HANDSHAKE_MAX, async {
            Reply::Refused(refusal).write(&mut client).await?;
            client.shutdown().await
        })
        .await;
    }

    /// Serves an admitted session until it closes. If mysqld is unreachable, returns the client
    /// connection and the refusal to send on it.
    async fn serve(
        &self,
        mut client: BoxIo,
        entered: Entered<Grant>,
        purpose: Purpose,
    ) -> Result<(), (BoxIo, Refusal)> {
        let names = || self.parts.role.local_names();
        let mut checked = Checked {
            service: self,
            grant: entered.key,
            greeting: Greeting::default(),
            names: (purpose == Purpose::Reads).then(names),
            is_answered: true,
            next_look: None,
            throttled: None,
        };
        let (mut server, mut lost) = (None, None);
        let ended = tokio::select! {
            biased;
            by_lease = self.admission.revoked(entered.key) => {
                lost = by_lease;
                Ok(End::Barred)
            }
            ended = self.run(&mut client, &mut server, &mut checked) => ended,
        };
        let end = match ended {
            Ok(end) => end,
            Err(why) => {
                let text = format!("failed to connect to mysqld on node {}: {why}", self.parts.node);
                let reason = RefusalReason::ServerDown;
                return Err((client, Refusal { reason, text }));
            }
        };
        let is_barred = matches!(end, End::Barred);
        self.metrics.closed(match end {
            End::ClientClosed => "client",
            End::ServerClosed => "server",
            End::Barred | End::TakenOver => "fenced",
        });
        // The order matters: the client connection must be closed before the session stops being
        // counted.
        drop(client);
        drop(entered);
        let id = checked.greeting.session_id();
        match (lost, server) {
            (Some(lost), Some(server)) => lost.end(server, id).await,
            (None, Some(_server)) if is_barred => {
                if let Some(epoch) = checked.grant.epoch() {
                    self.admission.statements_are_stopped(epoch).await;
                }
                // mysqld closes each session in its own thread, and a thousand at once would delay
                // the demotion.
                let later = u64::from(id.unwrap_or_default()) % ENDS_SPREAD_MS;
                sleep(Duration::from_millis(later)).await;
            }
            _ => {}
        }
        Ok(())
    }

    /// Connects to mysqld, sends the `Open` reply, and forwards bytes until the session closes.
    /// Fails only before the reply has been sent.
    async fn run(
        &self,
        client: &mut BoxIo,
        server: &mut Option<BoxIo>,
        checked: &mut Checked<'_>,
    ) -> Result<End, String> {
        let parts = &self.parts;
        let connected = timeout(CONNECT_MAX, parts.net.open_stream(&parts.server)).await;
        let server = match connected {
            Ok(Ok(connected)) => server.insert(connected),
            Ok(Err(error)) => return Err(error.to_string()),
            Err(_) => return Err("connection timed out".to_owned()),
        };
        let open = Reply::Open {
            epoch: checked.grant.epoch(),
        };
        if open.write(client).await.is_err() {
            return Ok(End::ClientClosed);
        }
        let _open = self.metrics.open();
        let end = match checked.grant {
            // Only the primary is writable, so read-only sessions need a guard only there.
            Grant::Primary {
                read_only: true, ..
            } => read_guard::serve(client, server, checked, &*parts.server_sessions).await,
            _ => pump(client, server, checked).await,
        };
        if matches!(end, End::ServerClosed) {
            let _ = timeout(CONNECT_MAX, client.shutdown()).await;
        }
        Ok(end)
    }
}

/// Pump hooks that check the grant and flow control for each client chunk, and count forwarded
/// bytes.
struct Checked<'s> {
    service: &'s Service,
    grant: Grant,
    greeting: Greeting,
    /// Signals a change to this server's list of server-local views. Set only for split reads.
    names: Option<watch::Receiver<u64>>,
    /// Whether the server has started responding to the last command, and so has already opened
    /// every table and view that it uses.
    is_answered: bool,
    /// Timer for the next lease check, set while the client's bytes are blocked by an expired
    /// lease.
    next_look: Option<Pin<Box<Sleep>>>,
    /// Set while flow control pauses the client's request.
    throttled: Option<BoxFuture<'static, ()>>,
}

impl Checked<'_> {
    /// Pending while flow control pauses the client's request.
    fn poll_throttle(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let throttle = &self.service.parts.throttle;
        if self.throttled.is_none()
            && throttle.has_heavy_connections()
            && let Some(epoch) = self.grant.epoch()
            && let Some(resumed) = self.greeting.session_id().and_then(|id| throttle.admit(id))
        {
            let mut held = self.service.admission.held.subscribe();
            let wait = async move {
                tokio::select! {
                    biased;
                    _ = resumed => {}
                    // A switchover waits for running requests, and would have to abort a paused one.
                    _ = held.wait_for(|held| *held == Some(epoch)) => {}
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

    fn names_hold(&self) -> bool {
        let names = self.names.as_ref();
        names.is_none_or(|names| names.has_changed().is_ok_and(|changed| !changed))
    }
}

impl Watch for Checked<'_> {
    fn poll_pass(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        // The lease must be checked after the pause.
        ready!(self.poll_throttle(cx));
        if !self.names_hold() {
            return Poll::Ready(false);
        }
        while !self.service.admission.holds(self.grant) {
            if self.grant.epoch().is_none() {
                return Poll::Ready(false);
            }
            // The lease may be regained. If it is not, the grant is revoked, which cancels this
            // wait.
            let look = self
                .next_look
                .get_or_insert_with(|| Box::pin(sleep(LEASE_BACK_LOOK)));
            ready!(look.as_mut().poll(cx));
            look.as_mut().reset(Instant::now() + LEASE_BACK_LOOK);
        }
        self.next_look = None;
        Poll::Ready(true)
    }

    fn may_answer(&mut self) -> bool {
        self.is_answered || self.names_hold()
    }

    fn passed_to_server(&mut self, bytes: &[u8]) {
        self.is_answered = false;
        self.service.metrics.to_server.inc_by(bytes.len() as u64);
    }

    fn passed_to_client(&mut self, bytes: &[u8]) {
        self.is_answered = true;
        self.greeting.server_sent(bytes);
        self.service.metrics.to_client.inc_by(bytes.len() as u64);
    }
}
