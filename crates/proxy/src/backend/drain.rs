//! The stages in which a node that is shutting down takes its application ports out of service
//! (protocol 6). The node advances the stage, and each listener and session reacts to it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use quorate_net::IncomingConnections;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The `reason` label of sessions that are closed, and connections that are rejected, because a
/// node shuts down.
pub(crate) const SHUTDOWN_LABEL: &str = "shutdown";
/// How long a client may still take to get a server and log in once the ports are closed.
pub(crate) const LOGIN_GRACE: Duration = Duration::from_secs(2);

/// The progress of a shutdown at the application ports. Stages only advance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DrainStage {
    #[default]
    Serving,
    /// Sessions are closed between transactions. The ports still accept clients, because a load
    /// balancer has yet to notice the failed health checks.
    Notice,
    /// The listeners are closed, so that clients try another node.
    PortsClosed,
    /// The drain timeout has passed. Sessions are closed between commands, even in a transaction.
    Expired,
}

/// The drain stage of a proxy, and the connections that it still has. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct PortDrain {
    stage: watch::Sender<DrainStage>,
    /// Each open listener holds a receiver.
    listeners: watch::Sender<()>,
    /// Each client connection holds a receiver.
    connections: watch::Sender<()>,
    /// Each connection holds a receiver while it may still use a server.
    sessions: watch::Sender<()>,
    last_accepted_at: Arc<Mutex<Option<Instant>>>,
}

/// Counts a client connection or a session until it is dropped.
pub(crate) struct ConnectionGuard {
    _counted: watch::Receiver<()>,
}

impl PortDrain {
    #[must_use]
    pub fn stage(&self) -> DrainStage {
        *self.stage.borrow()
    }

    /// Moves to `stage`, unless that or a later one has been reached.
    pub fn advance(&self, stage: DrainStage) {
        self.stage.send_if_modified(|current| {
            let is_later = stage > *current;
            *current = stage.max(*current);
            is_later
        });
    }

    /// Waits until `stage` or a later one is reached.
    pub async fn wait_for(&self, stage: DrainStage) {
        // This value owns a sender, so the wait cannot fail.
        let _ = self.stage.subscribe().wait_for(|now| *now >= stage).await;
    }

    #[must_use]
    pub fn open_connections(&self) -> usize {
        self.connections.receiver_count()
    }

    /// Returns whether a client is connected, or has connected within this time.
    #[must_use]
    pub fn has_had_clients(&self, within: Duration) -> bool {
        let last_accepted_at = *self.last_accepted_at.lock();
        self.open_connections() > 0 || last_accepted_at.is_some_and(|at| at.elapsed() < within)
    }

    /// Waits until the listeners are closed, and no session remains. Clients may still be logging
    /// in, or reading their final error.
    pub async fn wait_for_sessions(&self) {
        self.listeners.closed().await;
        self.sessions.closed().await;
    }

    /// Waits until the listeners are closed, and the last client has received its final packet.
    pub async fn wait_until_drained(&self) {
        self.listeners.closed().await;
        self.connections.closed().await;
    }

    /// Resolves when a client that has not logged in yet must no longer delay the shutdown.
    pub(crate) async fn wait_for_login_deadline(&self) {
        self.wait_for(DrainStage::PortsClosed).await;
        sleep(LOGIN_GRACE).await;
    }

    /// Counts a connection. Must be called before the listener is polled again, so that the
    /// connection is counted by the time that the listener closes.
    pub(crate) fn track_connection(&self) -> ConnectionGuard {
        *self.last_accepted_at.lock() = Some(Instant::now());
        let _counted = self.connections.subscribe();
        ConnectionGuard { _counted }
    }

    pub(crate) fn track_session(&self) -> ConnectionGuard {
        let _counted = self.sessions.subscribe();
        ConnectionGuard { _counted }
    }

    /// Wraps a listener so that its socket closes at [`DrainStage::PortsClosed`]. The stream does not
    /// end then, because the accept loop would abort its sessions.
    pub(crate) fn wrap_listener(&self, incoming: IncomingConnections) -> IncomingConnections {
        let state = (incoming, self.clone(), self.listeners.subscribe());
        let open = stream::unfold(state, |(mut incoming, drain, counted)| async move {
            // Accept the queued connections first, because closing the socket resets them.
            let next = tokio::select! {
                biased;
                next = incoming.next() => next,
                () = drain.wait_for(DrainStage::PortsClosed) => None,
            };
            Some((next?, (incoming, drain, counted)))
        });
        Box::pin(open.chain(stream::pending()))
    }
}
