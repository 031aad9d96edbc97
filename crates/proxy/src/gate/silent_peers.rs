//! Detects nodes and standalone proxies that have stopped responding, so that their clients' sessions can be closed.
//!
//! A machine that loses power closes no connections, and its sessions would keep their locks. A
//! short TCP timeout on each connection would also close the sessions of slow clients, and under
//! packet loss some of a large pool. The gate therefore combines all signs of life of a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_net::BoxIo;
use quorate_types::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::dependencies::{GateDependencies, LastPeerContact};
use crate::MysqldSessionControl;
use crate::standalone::{PROXY_SILENCE_TIMEOUT, is_proxy_instance};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a session may take to exit by itself before it is killed, and between two attempts.
const KILL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum PeerState {
    #[default]
    Responding,
    /// A connection to the node has failed, but not for long enough to close its open sessions.
    Down,
    Silent,
}

/// The state that all sessions of one node share, until that node falls silent.
#[derive(Default)]
pub(super) struct PeerActivity {
    /// Whether the node has opened or used a session since the last poll.
    is_active: AtomicBool,
    state: watch::Sender<PeerState>,
}

impl PeerActivity {
    pub(super) fn record(&self) {
        self.is_active.store(true, Ordering::Relaxed);
    }

    pub(super) async fn wait_for_silence(&self) {
        // `self` owns the sender, so the wait cannot fail.
        let mut state = self.state.subscribe();
        let _ = state.wait_for(|state| *state == PeerState::Silent).await;
    }

    /// Passes on to mysqld that the node has closed a session, and returns whether the node turns
    /// out to be down within `limit`, while the session is still executing a statement.
    ///
    /// A sidecar that crashes closes its connections just as it does when a client leaves. In the
    /// second case the statement must continue, as it would on a plain server.
    pub(super) async fn fails_during_statement(&self, server: &mut BoxIo, limit: Duration) -> bool {
        let statement_ended = async {
            server.shutdown().await?;
            server.read_u8().await
        };
        let mut state = self.state.subscribe();
        tokio::select! {
            biased;
            _ = timeout(limit, statement_ended) => false,
            _ = state.wait_for(|state| *state != PeerState::Responding) => true,
        }
    }
}

/// Closes the mysqld session on this connection, and kills it unless it exits at once.
///
/// Killing only its statement would not do: a stored program or a pipelined `COMMIT` could continue
/// after the error, and commit part of a transaction.
pub(super) async fn close_session(
    mut server: BoxIo,
    id: Option<u32>,
    sessions: &dyn MysqldSessionControl,
) {
    // A session that never sent a greeting cannot be executing anything.
    let Some(id) = id else { return };
    let closed = async {
        server.shutdown().await?;
        tokio::io::copy(&mut server, &mut tokio::io::sink()).await
    };
    let killing = async {
        loop {
            sleep(KILL_INTERVAL).await;
            sessions.kill_session(id).await;
        }
    };
    // The open connection also shows that mysqld has not restarted and reused the ID.
    tokio::select! {
        biased;
        _ = closed => {}
        () = killing => {}
    }
}

#[derive(Default)]
struct WatchedPeer {
    activity: Arc<PeerActivity>,
    last_contact: LastPeerContact,
    /// Counted in polls, so that a pause of this process does not make other nodes look silent.
    silent_for: Duration,
}

/// Watches the nodes that have sessions at this gate.
pub(super) struct SilentPeerDetector {
    parts: Arc<GateDependencies>,
    peers: Mutex<BTreeMap<NodeId, WatchedPeer>>,
    new_session: Notify,
}

impl SilentPeerDetector {
    pub(super) fn new(parts: Arc<GateDependencies>) -> Self {
        Self {
            parts,
            peers: Mutex::default(),
            new_session: Notify::new(),
        }
    }

    /// Registers a new session of another node.
    pub(super) fn watch(&self, node: NodeId) -> Arc<PeerActivity> {
        let mut peers = self.peers.lock();
        let activity = &peers.entry(node).or_default().activity;
        activity.record();
        self.new_session.notify_one();
        Arc::clone(activity)
    }

    /// Polls the signs of life until the future is dropped.
    pub(super) async fn run(&self) {
        loop {
            if self.peers.lock().is_empty() {
                self.new_session.notified().await;
            }
            sleep(POLL_INTERVAL).await;
            self.peers
                .lock()
                .retain(|node, peer| self.poll(*node, peer));
        }
    }

    /// Notifies the sessions of a node that has been silent for too long. Returns whether the node
    /// must still be watched.
    fn poll(&self, node: NodeId, peer: &mut WatchedPeer) -> bool {
        let sessions = Arc::strong_count(&peer.activity) - 1;
        let contact = self.parts.peer_contacts.last_contact(node);
        let is_active = peer.activity.is_active.swap(false, Ordering::Relaxed);
        let has_new_contact = std::mem::replace(&mut peer.last_contact, contact) != contact;
        peer.silent_for = match is_active || has_new_contact {
            true => Duration::ZERO,
            false => peer.silent_for + POLL_INTERVAL,
        };
        let limit = match is_proxy_instance(node) {
            true => PROXY_SILENCE_TIMEOUT,
            false => self.parts.peer_silence_timeout,
        };
        if sessions == 0 || peer.silent_for < limit {
            let state = match self.parts.peer_contacts.is_down(node) {
                true => PeerState::Down,
                false => PeerState::Responding,
            };
            peer.activity
                .state
                .send_if_modified(|old| std::mem::replace(old, state) != state);
            return sessions > 0;
        }
        let silent_for = peer.silent_for;
        match is_proxy_instance(node) {
            true => tracing::info!(
                sessions,
                ?silent_for,
                "a standalone proxy is not responding, closing its sessions"
            ),
            false => tracing::info!(
                peer = %node,
                sessions,
                ?silent_for,
                "node is unreachable, closing the sessions of its clients"
            ),
        }
        peer.activity.state.send_replace(PeerState::Silent);
        false
    }
}
