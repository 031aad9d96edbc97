//! gRPC connections to peers. There is one connection of each kind per peer, opened on demand and
//! dropped after an error.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_net::{BoxIo, Endpoint, Net};
use quorate_types::NodeId;
use quorate_wire::v1::raft_client::RaftClient;
use tonic::transport::Channel;

/// Function that returns the endpoint to use for a node instead of its address in the Raft
/// membership, or `None` to use that address.
pub type EndpointOverride = Arc<dyn Fn(NodeId) -> Option<Endpoint> + Send + Sync>;

pub(super) type GrpcClient = RaftClient<Channel>;

type ConnectFuture = Pin<Box<dyn Future<Output = io::Result<BoxIo>> + Send>>;

/// Function that secures a new connection to a node (with TLS), and verifies the peer's identity in
/// doing so.
pub type SecureConnector = Arc<dyn Fn(NodeId, BoxIo) -> ConnectFuture + Send + Sync>;

/// Maximum size of a gRPC message. Leaves ample room for an append request or a snapshot chunk of 1
/// MiB.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// HTTP/2 flow control window. It bounds the unread bytes in flight, which any other message on the
/// same connection has to wait for.
const WINDOW_BYTES: u32 = 1 << 20;
/// Maximum size of an HTTP/2 frame, each of which costs a write. The receiver reopens the window only after a complete
/// frame, so several must fit into it.
const FRAME_BYTES_MAX: u32 = WINDOW_BYTES / 8;

/// Response timeout on the replication connection. It allows a full flow control window of entries
/// to be transferred at 4 Mbit/s.
pub(crate) const REPLICATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Keepalive timeout on the snapshot connection. It allows a full flow control window to be
/// transferred at 0.5 Mbit/s.
const SNAPSHOT_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Idle time after which the gRPC server sends a keepalive ping.
const SERVER_PING_INTERVAL: Duration = Duration::from_secs(5);
/// The same for a client's connections, other than those that carry votes and heartbeats.
const CLIENT_PING_INTERVAL: Duration = Duration::from_millis(500);

/// Returns a gRPC server builder whose keepalive and flow control settings also work over slow
/// links.
#[must_use]
pub fn grpc_server() -> tonic::transport::Server {
    tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(SERVER_PING_INTERVAL))
        .http2_keepalive_timeout(Some(SNAPSHOT_KEEPALIVE_TIMEOUT))
        .max_frame_size(FRAME_BYTES_MAX)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
}

/// The purpose of a connection to a peer. Each purpose has its own connection, so that small
/// messages never queue behind large entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PeerConnectionPurpose {
    Replication,
    Heartbeat,
    Snapshot,
    /// Votes, leadership transfers, read index requests and `GateRequest`.
    Control,
}

impl PeerConnectionPurpose {
    /// Returns whether this connection carries only small messages, whose response takes about one
    /// round trip.
    pub(crate) fn is_low_latency(self) -> bool {
        matches!(self, Self::Heartbeat | Self::Control)
    }
}

/// A gRPC client, and the endpoint that it connects to.
#[derive(Clone)]
pub(crate) struct PeerConnection {
    endpoint: Endpoint,
    pub(super) client: GrpcClient,
}

/// Opens gRPC connections to peers and caches them.
pub(crate) struct PeerDialer {
    connect: Arc<dyn Fn(NodeId, Endpoint) -> ConnectFuture + Send + Sync>,
    endpoint_override: EndpointOverride,
    /// Keepalive interval, half the election timeout. A dead heartbeat or control connection is
    /// detected within one election timeout while a request is pending on it. Idle connections are
    /// not pinged.
    keep_alive: Duration,
    connections: Mutex<BTreeMap<(NodeId, PeerConnectionPurpose), PeerConnection>>,
}

impl PeerDialer {
    pub(crate) fn new<N: Net>(
        net: N,
        endpoint_override: EndpointOverride,
        secure: Option<SecureConnector>,
        election_timeout: Duration,
    ) -> Self {
        let connect = move |node, endpoint: Endpoint| -> ConnectFuture {
            let (net, secure) = (net.clone(), secure.clone());
            Box::pin(async move {
                let connecting = async {
                    let plain = net.connect_to_peer(&endpoint).await?;
                    match secure {
                        Some(secure) => secure(node, plain).await,
                        None => Ok(plain),
                    }
                };
                tokio::time::timeout(election_timeout, connecting)
                    .await
                    .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            })
        };
        Self {
            connect: Arc::new(connect),
            endpoint_override,
            keep_alive: election_timeout / 2,
            connections: Mutex::default(),
        }
    }

    /// Returns the given kind of connection to `node`. `address` is the node's
    /// address in the Raft membership.
    pub(crate) fn connection(
        &self,
        node: NodeId,
        address: &str,
        kind: PeerConnectionPurpose,
    ) -> io::Result<PeerConnection> {
        let endpoint = match (self.endpoint_override)(node) {
            Some(endpoint) => endpoint,
            None => address
                .parse::<Endpoint>()
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?,
        };
        let mut connections = self.connections.lock();
        Ok(match connections.get(&(node, kind)) {
            Some(cached) if cached.endpoint == endpoint => cached.clone(),
            _ => {
                let client = RaftClient::new(self.channel(node, endpoint.clone(), kind))
                    .max_decoding_message_size(MESSAGE_BYTES_MAX)
                    .max_encoding_message_size(MESSAGE_BYTES_MAX);
                let connection = PeerConnection { endpoint, client };
                connections.insert((node, kind), connection.clone());
                connection
            }
        })
    }

    /// Replaces the cached connection with one on which the peer has just responded.
    pub(crate) fn replace(
        &self,
        node: NodeId,
        kind: PeerConnectionPurpose,
        connection: PeerConnection,
    ) {
        self.connections.lock().insert((node, kind), connection);
    }

    /// Drops the cached connection, so that the next request reconnects. A request may have failed
    /// because its connection is dead.
    pub(crate) fn disconnect(&self, node: NodeId, kind: PeerConnectionPurpose) {
        let mut connections = self.connections.lock();
        connections.remove(&(node, kind));
    }

    fn channel(&self, node: NodeId, endpoint: Endpoint, kind: PeerConnectionPurpose) -> Channel {
        let connect = self.connect.clone();
        let keepalive_timeout = match kind {
            PeerConnectionPurpose::Heartbeat | PeerConnectionPurpose::Control => self.keep_alive,
            PeerConnectionPurpose::Replication => REPLICATION_TIMEOUT,
            PeerConnectionPurpose::Snapshot => SNAPSHOT_KEEPALIVE_TIMEOUT,
        };
        let ping_interval = match kind.is_low_latency() {
            // A request's own timeout is not enough under packet loss, because it grows each time that it expires.
            true => self.keep_alive,
            false => self.keep_alive.max(CLIENT_PING_INTERVAL),
        };
        // The URI is only a placeholder: the connector below determines the endpoint.
        tonic::transport::Endpoint::from_static("http://peer.quorate")
            .http2_keep_alive_interval(ping_interval)
            .keep_alive_timeout(keepalive_timeout)
            .connect_with_connector_lazy(tower::service_fn(move |_: http::Uri| {
                let connecting = connect(node, endpoint.clone());
                async move { connecting.await.map(TokioIo::new) }
            }))
    }
}
