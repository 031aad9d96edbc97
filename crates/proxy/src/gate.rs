//! The gate, and the order in which it closes: first [`RoleWatch::serving`] leaves the epoch, then
//! every session of it ends, then [`GateHandle::closed`] returns.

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

/// Capacity of a connection between this node's own proxy and its gate, in each direction.
const IN_PROCESS_BYTES: usize = 16 * 1024;
/// Connections from this process that the gate has not taken yet.
const CONNECTING_MAX: usize = 64;
/// Interval of questions whose answer no channel announces.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// Whether a node is a member of the cluster, learners included.
pub type IsMember = Arc<dyn Fn(NodeId) -> bool + Send + Sync>;

/// Whether a permit is open by which the node may clone this gate's server.
pub type MayClone = Arc<dyn Fn(NodeId) -> bool + Send + Sync>;

/// What a gate is made of.
pub struct GateParts {
    pub net: Arc<dyn Connect>,
    pub role: Arc<dyn RoleWatch>,
    pub tls: Option<Tls>,
    /// This node. The cluster's id is taken from the view, since a node may learn it late.
    pub node: NodeId,
    pub is_member: IsMember,
    pub may_clone: MayClone,
    /// This node's mysqld: its unix socket, or a loopback port.
    pub server: Endpoint,
    pub server_sessions: Arc<dyn ServerSessions>,
    pub throttle: Throttle,
    pub metrics: Metrics,
}

/// The member-only way to this node's mysqld.
///
/// Bytes of a client are written to mysqld only while [`RoleWatch::may_serve`] allows it, asked
/// after they were received. When the epoch is no longer served both directions stop at once.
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

    /// Serves until dropped, which ends every session.
    pub async fn run(self, listener: Listener) {
        let Self {
            service,
            mut from_here,
        } = self;
        let from_here = stream::poll_fn(move |cx| from_here.poll_recv(cx).map(|io| io.map(Ok)));
        // Without a handle no connection comes from here, and the gate serves on.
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

/// Steers a gate, and tells how far it is closed.
#[derive(Clone)]
pub struct GateHandle {
    open: Sessions<Grant>,
    held: watch::Sender<Option<Epoch>>,
    serving: watch::Receiver<Option<Epoch>>,
    to_gate: mpsc::Sender<BoxIo>,
}

impl GateHandle {
    /// Resolves when no session of an epoch that is not served now can write to its client any
    /// more. The caller has made [`RoleWatch::serving`] none before: then every byte that mysqld
    /// writes after this goes nowhere, and mysqld may be killed (protocol 4.5, A2).
    pub async fn closed(&self) {
        let over = |open: &BTreeMap<Grant, u64>| {
            let served = *self.serving.borrow();
            let mut epochs = open.keys().filter_map(Grant::epoch);
            epochs.all(|epoch| Some(epoch) == served)
        };
        // This handle has a sender, so the wait cannot fail.
        let _ = self.open.numbers().wait_for(over).await;
    }

    /// From now on no session begins under this epoch; open ones go on. None: they begin again.
    /// New connections wait as long as their hello says.
    pub fn hold(&self, epoch: Option<Epoch>) {
        self.held.send_replace(epoch);
    }

    /// Number of open sessions that read from this node as a replica.
    #[must_use]
    pub fn read_only_sessions(&self) -> u64 {
        self.open.count(|grant| *grant == Grant::Replica)
    }

    #[cfg(test)]
    pub(crate) fn primary_sessions(&self) -> u64 {
        self.open.count(|grant| grant.epoch().is_some())
    }

    /// A connection from inside this process, which needs no network and no TLS.
    ///
    /// # Errors
    /// If the gate is gone.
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
