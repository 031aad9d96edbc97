//! The gate: the only path from a proxy to this node's mysqld.
//!
//! The gate admits cluster members only. On the primary it forwards requests only while the node
//! holds the lease, so a proxy with an outdated view cannot write to a deposed primary (protocol
//! 4.3).
//!
//! The gate closes in three steps: [`RoleWatch::serving`] stops reporting the epoch, all sessions
//! of that epoch are closed, and [`GateHandle::closed`] returns.

pub(crate) mod protocol;
pub(crate) mod read_guard;
pub(crate) mod throttle;

mod admission;
mod lost;
mod service;
mod sessions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use quorate_net::{BoxIo, Endpoint, Listener, Tls};
use quorate_types::{Epoch, NodeId};
use tokio::sync::{mpsc, watch};

use crate::accept::serve_each;
use crate::metrics::Metrics;
use crate::{Connect, RoleWatch, ServerSessions};
use admission::{Admission, Grant};
use service::Service;
use sessions::Sessions;
use throttle::Throttle;

/// Buffer size, per direction, of an in-process connection between this node's proxy and its gate.
const IN_PROCESS_BYTES: usize = 16 * 1024;
/// Maximum number of in-process connections waiting for the gate to accept them.
const CONNECTING_MAX: usize = 64;
/// Polling interval for conditions that have no change notification.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// A predicate that returns whether a node is a cluster member, including learners.
pub type IsMember = Arc<dyn Fn(NodeId) -> bool + Send + Sync>;

/// A predicate that returns whether a node holds an open permit to clone this node's mysqld.
pub type MayClone = Arc<dyn Fn(NodeId) -> bool + Send + Sync>;

/// The dependencies and settings needed to construct a [`Gate`].
pub struct GateParts {
    pub net: Arc<dyn Connect>,
    pub role: Arc<dyn RoleWatch>,
    pub tls: Option<Tls>,
    /// This node's ID. The cluster ID is read from the view instead, because a node may learn it
    /// after startup.
    pub node: NodeId,
    pub is_member: IsMember,
    pub may_clone: MayClone,
    /// The address of this node's mysqld: a Unix socket or a loopback port.
    pub server: Endpoint,
    pub server_sessions: Arc<dyn ServerSessions>,
    pub throttle: Throttle,
    pub metrics: Metrics,
}

/// The listener through which cluster members reach this node's mysqld.
///
/// A client's bytes are written to mysqld only if [`RoleWatch::may_serve`], called after they were
/// received, allows it. When the node stops serving the epoch, forwarding stops in both directions
/// at once.
pub struct Gate {
    service: Service,
    from_here: mpsc::Receiver<BoxIo>,
}

impl Gate {
    #[must_use]
    pub fn new(parts: GateParts) -> (Self, GateHandle) {
        let (to_gate, from_here) = mpsc::channel(CONNECTING_MAX);
        let parts = Arc::new(parts);
        let admission = Admission::new(Arc::clone(&parts));
        let handle = GateHandle {
            open: admission.open.clone(),
            held: admission.held.clone(),
            serving: parts.role.serving(),
            to_gate,
        };
        let service = Service {
            metrics: parts.metrics.port("gate"),
            parts,
            admission,
        };
        (Self { service, from_here }, handle)
    }

    /// Serves connections until the future is dropped, which closes every session.
    pub async fn run(self, listener: Listener) {
        let Self {
            service,
            mut from_here,
        } = self;
        let from_here = stream::poll_fn(move |cx| from_here.poll_recv(cx).map(|io| io.map(Ok)));
        // If all handles are dropped, no more in-process connections arrive, but the gate keeps
        // serving.
        let from_here = Box::pin(from_here.chain(stream::pending()));
        let service = Arc::new(service);
        let serve = |incoming, tls: Option<Tls>| {
            let service = &service;
            serve_each(incoming, "gate", move |io| {
                let (service, tls) = (Arc::clone(service), tls.clone());
                async move { service.session(io, tls).await }
            })
        };
        let sessions = serve(listener.incoming, service.parts.tls.clone());
        let sessions_from_here = serve(from_here, None);
        tokio::select! {
            () = sessions => {}
            () = sessions_from_here => {}
            () = service.admission.watch_reads() => {}
        }
    }
}

/// A handle for pausing new sessions at a [`Gate`] and for waiting until the gate has closed.
#[derive(Clone)]
pub struct GateHandle {
    open: Sessions<Grant>,
    held: watch::Sender<Option<Epoch>>,
    serving: watch::Receiver<Option<Epoch>>,
    to_gate: mpsc::Sender<BoxIo>,
}

impl GateHandle {
    /// Waits until no session of an epoch that is no longer served can write to its client.
    ///
    /// The caller must first set [`RoleWatch::serving`] to `None`. After this returns, nothing that
    /// mysqld writes reaches the clients of those sessions, so mysqld can be killed safely
    /// (protocol 4.5, A2).
    pub async fn closed(&self) {
        let over = |open: &BTreeMap<Grant, u64>| {
            let served = *self.serving.borrow();
            let mut epochs = open.keys().filter_map(Grant::epoch);
            epochs.all(|epoch| Some(epoch) == served)
        };
        // This handle owns a sender, so the wait cannot fail.
        let _ = self.open.numbers().wait_for(over).await;
    }

    /// Stops admitting new sessions in this epoch, or resumes admission if `None`.
    ///
    /// Open sessions continue. A new connection waits for as long as its handshake request allows.
    pub fn hold(&self, epoch: Option<Epoch>) {
        self.held.send_replace(epoch);
    }

    /// Returns the number of open sessions that read from this node as a replica.
    #[must_use]
    pub fn read_only_sessions(&self) -> u64 {
        self.open.count(|grant| *grant == Grant::Replica)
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
        let (ours, theirs) = tokio::io::duplex(IN_PROCESS_BYTES);
        match self.to_gate.send(BoxIo::new(theirs)).await {
            Ok(()) => Ok(BoxIo::new(ours)),
            Err(_) => Err(std::io::ErrorKind::ConnectionRefused.into()),
        }
    }
}

#[cfg(test)]
mod tests;
