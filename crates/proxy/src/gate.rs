//! The gate: the only path from a proxy to this node's mysqld.
//!
//! The gate admits only cluster members and standalone proxies. On the primary it forwards requests only while the node
//! holds the lease, so a proxy with an outdated view cannot write to a deposed primary (protocol
//! 4.3).
//!
//! The gate closes in three steps: `RoleWatch::serving_epoch` stops reporting the epoch, all
//! sessions of that epoch are closed, and [`GateHandle::wait_until_closed`] returns.

pub(crate) mod dependencies;
pub(crate) mod protocol;
pub(crate) mod read_guard;
pub(crate) mod throttle;

mod admission;
mod demotion;
mod hosts;
mod orphans;
mod service;
mod session_counts;
mod silent_peers;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures_util::{StreamExt, stream};
use quorate_net::{BoxIo, ClusterTls, IncomingConnections, Listener};
use quorate_types::Epoch;
use tokio::sync::{mpsc, watch};

use crate::accept::accept_loop;
use crate::{CancelledStatements, CommitTicketIssuer};
use admission::{AdmissionControl, AdmittedSessionKind};
use demotion::Demotion;
use dependencies::GateDependencies;
use hosts::MysqldConnector;
use service::GateConnectionHandler;
use session_counts::SessionCounts;
use silent_peers::SilentPeerDetector;

/// Buffer size, per direction, of an in-process connection between this node's proxy and its gate.
const IN_PROCESS_BUFFER_BYTES: usize = 16 * 1024;
/// Maximum number of in-process connections waiting for the gate to accept them.
const IN_PROCESS_BACKLOG: usize = 64;

/// The listener through which cluster members reach this node's mysqld.
///
/// A client's bytes are written to mysqld only if `RoleWatch::may_serve`, called after they were
/// received, allows it. When the node stops serving the epoch, forwarding stops in both directions
/// at once.
pub struct Gate {
    service: Arc<GateConnectionHandler>,
    in_process: mpsc::Receiver<BoxIo>,
}

impl Gate {
    #[must_use]
    pub fn new(parts: GateDependencies) -> (Self, GateHandle) {
        let (to_gate, in_process) = mpsc::channel(IN_PROCESS_BACKLOG);
        let parts = Arc::new(parts);
        let admission = AdmissionControl::new(Arc::clone(&parts));
        let mut handle = GateHandle {
            service: Weak::new(),
            open: admission.open.clone(),
            paused_epoch: admission.paused_epoch.clone(),
            serving: parts.role.serving_epoch(),
            to_gate,
        };
        let service = Arc::new(GateConnectionHandler {
            metrics: parts.metrics.port("gate"),
            demotion: Demotion::new(parts.server_sessions.clone()),
            mysqld: MysqldConnector::new(Arc::clone(&parts)),
            silent_peers: SilentPeerDetector::new(Arc::clone(&parts)),
            parts,
            admission,
        });
        handle.service = Arc::downgrade(&service);
        (
            Self {
                service,
                in_process,
            },
            handle,
        )
    }

    /// Serves connections until the future is dropped, which closes every session.
    pub async fn run(self, listener: Listener) {
        let Self {
            service,
            mut in_process,
        } = self;
        let in_process = stream::poll_fn(move |cx| in_process.poll_recv(cx).map(|io| io.map(Ok)));
        // If all handles are dropped, no more in-process connections arrive, but the gate keeps
        // serving.
        let in_process = Box::pin(in_process.chain(stream::pending()));
        let serve = |incoming, tls: Option<ClusterTls>| {
            let service = &service;
            accept_loop(incoming, "gate", move |io| {
                let (service, tls) = (Arc::clone(service), tls.clone());
                async move { service.handle_connection(io, tls).await }
            })
        };
        let sessions = serve(listener.incoming, service.parts.tls.clone());
        let in_process_sessions = serve(in_process, None);
        tokio::select! {
            () = sessions => {}
            () = in_process_sessions => {}
            () = service.admission.poll_read_health() => {}
            () = service.mysqld.poll_accounts() => {}
            () = service.silent_peers.run() => {}
        }
    }
}

/// A handle for pausing new sessions at a [`Gate`] and for waiting until the gate has closed.
#[derive(Clone)]
pub struct GateHandle {
    service: Weak<GateConnectionHandler>,
    open: SessionCounts<AdmittedSessionKind>,
    paused_epoch: watch::Sender<Option<Epoch>>,
    serving: watch::Receiver<Option<Epoch>>,
    to_gate: mpsc::Sender<BoxIo>,
}

impl GateHandle {
    /// Serves the authenticated connections of standalone proxies until the future is dropped.
    pub async fn serve_standalone(
        self,
        incoming: IncomingConnections,
        tickets: Arc<dyn CommitTicketIssuer>,
    ) {
        let Some(service) = self.service.upgrade() else {
            return;
        };
        accept_loop(incoming, "proxies", move |io| {
            let (service, tickets) = (Arc::clone(&service), Arc::clone(&tickets));
            async move { service.handle_standalone(io, &*tickets).await }
        })
        .await;
    }

    /// Waits until no session of an epoch that is no longer served can write to its client.
    ///
    /// The caller must first set `RoleWatch::serving_epoch` to `None`. After this returns, nothing
    /// that mysqld writes reaches the clients of those sessions, so mysqld can be killed safely
    /// (protocol 4.5, A2).
    pub async fn wait_until_closed(&self) {
        let is_drained = |open: &BTreeMap<AdmittedSessionKind, u64>| {
            let served = *self.serving.borrow();
            let mut epochs = open.keys().filter_map(AdmittedSessionKind::epoch);
            epochs.all(|epoch| Some(epoch) == served)
        };
        // This handle owns a sender, so the wait cannot fail.
        let _ = self.open.subscribe().wait_for(is_drained).await;
    }

    /// Returns the statements that users had cancelled when this node's server was demoted from the primary of `epoch`,
    /// or `None` if that is unknown. Only the last such epoch is remembered.
    pub async fn cancelled_statements(&self, epoch: Epoch) -> Option<CancelledStatements> {
        let service = self.service.upgrade()?;
        service.demotion.cancelled_statements(epoch).await
    }

    /// Stops admitting new sessions in this epoch, or resumes admission if `None`.
    ///
    /// Open sessions continue. A new connection waits for as long as its handshake request allows.
    pub fn pause_new_sessions(&self, epoch: Option<Epoch>) {
        self.paused_epoch.send_replace(epoch);
    }

    /// Returns the number of open sessions that read from this node as a replica.
    #[must_use]
    pub fn read_only_sessions(&self) -> u64 {
        self.open
            .count(|grant| *grant == AdmittedSessionKind::Replica)
    }

    /// Returns the number of open sessions that only read, whether this node is a replica or the
    /// primary.
    #[must_use]
    pub fn reading_sessions(&self) -> u64 {
        self.open.count(|grant| match grant {
            AdmittedSessionKind::Primary { read_only, .. } => *read_only,
            AdmittedSessionKind::Replica => true,
            AdmittedSessionKind::Clone(_) => false,
        })
    }

    #[cfg(test)]
    pub(crate) fn primary_sessions(&self) -> u64 {
        self.open.count(|grant| grant.epoch().is_some())
    }

    /// Opens an in-process connection to the gate, which needs neither the network nor TLS.
    ///
    /// # Errors
    /// Fails if the gate has been dropped.
    pub(crate) async fn connect(&self) -> std::io::Result<BoxIo> {
        let (proxy_end, gate_end) = tokio::io::duplex(IN_PROCESS_BUFFER_BYTES);
        match self.to_gate.send(BoxIo::new(gate_end)).await {
            Ok(()) => Ok(BoxIo::new(proxy_end)),
            Err(_) => Err(std::io::ErrorKind::ConnectionRefused.into()),
        }
    }
}

#[cfg(test)]
mod tests;
