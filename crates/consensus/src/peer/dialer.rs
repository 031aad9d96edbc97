//! gRPC connections to peers. There is one connection of each kind per peer, opened on demand and
//! dropped after an error.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use quorate_net::{BoxIo, Endpoint, Net};
use quorate_types::NodeId;
use quorate_wire::v1::raft_client::RaftClient;
use tonic::transport::Channel;

/// Function that returns the endpoint to use for a node instead of its address in the Raft
/// membership, or `None` to use that address.
pub type Dial = Arc<dyn Fn(NodeId) -> Option<Endpoint> + Send + Sync>;

type Opening = Pin<Box<dyn Future<Output = io::Result<BoxIo>> + Send>>;

/// Function that secures a new connection to a node (with TLS), and verifies the peer's identity in
/// doing so.
pub type SecureConnect = Arc<dyn Fn(NodeId, BoxIo) -> Opening + Send + Sync>;

/// Maximum size of a gRPC message. Leaves ample room for an append request or a snapshot chunk of 1
/// MiB.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// HTTP/2 flow control window. It bounds the unread bytes in flight, which any other message on the
/// same connection has to wait for.
const WINDOW_BYTES: u32 = 1 << 20;

/// Response timeout on the replication connection. It allows a full flow control window of entries
/// to be transferred at 4 Mbit/s.
pub(crate) const LOG_WAIT: Duration = Duration::from_secs(2);
/// Keepalive timeout on the snapshot connection. It allows a full flow control window to be
/// transferred at 0.5 Mbit/s.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(20);

/// Idle time after which the gRPC server sends a keepalive ping.
const SERVER_PING: Duration = Duration::from_secs(1);

/// Returns a gRPC server builder whose keepalive and flow control settings also work over slow
/// links.
#[must_use]
pub fn grpc_server() -> tonic::transport::Server {
    tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(SERVER_PING))
        .http2_keepalive_timeout(Some(SNAPSHOT_WAIT))
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
}

/// The purpose of a connection to a peer. Each purpose has its own connection, so that small
/// messages never queue behind large entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Line {
    Log,
    Heartbeat,
    Snapshot,
    /// Votes, leadership transfers, read index requests and `Hello`.
    Control,
}

impl Line {
    /// Returns whether this connection carries only small messages, whose response takes about one
    /// round trip.
    pub(crate) fn is_for_small(self) -> bool {
        matches!(self, Self::Heartbeat | Self::Control)
    }
}

/// Opens gRPC connections to peers and caches them.
pub(crate) struct Dialer {
    connect: Arc<dyn Fn(NodeId, Endpoint) -> Opening + Send + Sync>,
    dial: Dial,
    /// Keepalive interval, half the election timeout. A dead heartbeat or control connection is
    /// detected within one election timeout while a request is pending on it. Idle connections are
    /// not pinged.
    keep_alive: Duration,
    open: Mutex<BTreeMap<(NodeId, Line), (Endpoint, Channel)>>,
}

impl Dialer {
    pub(crate) fn new<N: Net>(
        net: N,
        dial: Dial,
        secure: Option<SecureConnect>,
        election_timeout: Duration,
    ) -> Self {
        let connect = move |node, endpoint: Endpoint| -> Opening {
            let (net, secure) = (net.clone(), secure.clone());
            Box::pin(async move {
                let opening = async {
                    let plain = net.connect(&endpoint).await?;
                    match secure {
                        Some(secure) => secure(node, plain).await,
                        None => Ok(plain),
                    }
                };
                tokio::time::timeout(election_timeout, opening)
                    .await
                    .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            })
        };
        Self {
            connect: Arc::new(connect),
            dial,
            keep_alive: election_timeout / 2,
            open: Mutex::default(),
        }
    }

    /// Returns a gRPC client on the given kind of connection to `node`. `address` is the node's
    /// address in the Raft membership.
    pub(crate) fn client(
        &self,
        node: NodeId,
        address: &str,
        line: Line,
    ) -> io::Result<RaftClient<Channel>> {
        let endpoint = match (self.dial)(node) {
            Some(endpoint) => endpoint,
            None => address
                .parse()
                .map_err(|error: String| io::Error::new(io::ErrorKind::InvalidInput, error))?,
        };
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let channel = match open.get(&(node, line)) {
            Some((known, channel)) if *known == endpoint => channel.clone(),
            _ => {
                let channel = self.channel(node, endpoint.clone(), line);
                open.insert((node, line), (endpoint, channel.clone()));
                channel
            }
        };
        Ok(RaftClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Drops the cached connection, so that the next request reconnects. A request may have failed
    /// because its connection is dead.
    pub(crate) fn forget(&self, node: NodeId, line: Line) {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.remove(&(node, line));
    }

    fn channel(&self, node: NodeId, endpoint: Endpoint, line: Line) -> Channel {
        let connect = self.connect.clone();
        let wait = match line {
            Line::Heartbeat | Line::Control => self.keep_alive,
            Line::Log => LOG_WAIT,
            Line::Snapshot => SNAPSHOT_WAIT,
        };
        // The URI is only a placeholder: the connector below determines the endpoint.
        tonic::transport::Endpoint::from_static("http://peer.quorate")
            .http2_keep_alive_interval(self.keep_alive)
            .keep_alive_timeout(wait)
            .connect_with_connector_lazy(tower::service_fn(move |_: http::Uri| {
                let opening = connect(node, endpoint.clone());
                async move { opening.await.map(TokioIo::new) }
            }))
    }
}
