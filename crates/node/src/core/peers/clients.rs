//! gRPC clients for the admin services of the other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_net::{BoxIo, ClusterTls, Endpoint, Net, node_server_name};
use quorate_proxy::StreamConnector;
use quorate_types::NodeId;
use quorate_wire::NodeStatusReport;
use quorate_wire::v1::NodeStatusRequest;
use quorate_wire::v1::admin_client::AdminClient;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::core::peers::addresses::AddressBook;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The HTTP/2 keep-alive interval and timeout. A silent connection is replaced after twice this
/// time, whereas TCP alone would keep retrying for 15 minutes.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);

/// A gRPC client for a node's admin service.
pub type AdminConnection = AdminClient<Channel>;

/// A cache of gRPC channels to the other nodes. Each is created on first use, because nodes can
/// join at any time.
#[derive(Clone)]
pub(crate) struct PeerClients {
    book: Arc<AddressBook>,
    net: Arc<dyn StreamConnector>,
    tls: Option<ClusterTls>,
    channels: Arc<Mutex<BTreeMap<NodeId, Channel>>>,
}

impl PeerClients {
    pub(crate) fn new<N: Net>(net: &N, tls: Option<&ClusterTls>, book: &Arc<AddressBook>) -> Self {
        Self {
            book: book.clone(),
            net: Arc::new(net.clone()),
            tls: tls.cloned(),
            channels: Arc::default(),
        }
    }

    /// Returns an admin client for `node`, or `None` if its address is unknown.
    pub(crate) fn admin(&self, node: NodeId) -> Option<AdminConnection> {
        self.channel(node).map(AdminClient::new)
    }

    /// Returns the shared channel to `node`, on which clients for its other gRPC services can be
    /// built.
    pub(crate) fn channel(&self, node: NodeId) -> Option<Channel> {
        self.book.grpc(node)?;
        let mut channels = self.channels.lock();
        let channel = channels.entry(node).or_insert_with(|| {
            let book = self.book.clone();
            resolving_channel(self.net.clone(), self.tls.clone(), node, move || {
                book.grpc_for_channel(node)
            })
        });
        Some(channel.clone())
    }
}

/// Creates a client for the admin service at a fixed endpoint. It connects on first use.
pub fn admin_client<N: Net>(
    net: &N,
    tls: Option<&ClusterTls>,
    node: NodeId,
    endpoint: &Endpoint,
) -> AdminConnection {
    let endpoint = endpoint.clone();
    let resolve = move || Some(endpoint.clone());
    AdminClient::new(resolving_channel(
        Arc::new(net.clone()),
        tls.cloned(),
        node,
        resolve,
    ))
}

/// Fetches a node's status report. Returns `None` unless a valid response arrives within `time_limit`.
pub async fn fetch_report(
    mut client: AdminConnection,
    time_limit: Duration,
) -> Option<NodeStatusReport> {
    let response = timeout(time_limit, client.node_status(NodeStatusRequest {})).await;
    NodeStatusReport::try_from(response.ok()?.ok()?.into_inner()).ok()
}

/// Creates a lazy gRPC channel that calls `endpoint` for the node's current address each time it
/// connects.
fn resolving_channel(
    net: Arc<dyn StreamConnector>,
    tls: Option<ClusterTls>,
    node: NodeId,
    endpoint: impl Fn() -> Option<Endpoint> + Clone + Send + Sync + 'static,
) -> Channel {
    let connect = tower::service_fn(move |_: http::Uri| {
        let (net, tls, endpoint) = (net.clone(), tls.clone(), endpoint());
        async move {
            let endpoint = endpoint.ok_or(std::io::ErrorKind::AddrNotAvailable)?;
            let io: BoxIo = net.open_stream(&endpoint).await?;
            let io = match tls {
                Some(tls) => tls.connect(io, &node_server_name(node)).await?,
                None => io,
            };
            Ok::<_, std::io::Error>(TokioIo::new(io))
        }
    });
    tonic::transport::Endpoint::from_static("http://quorate")
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_INTERVAL)
        .connect_with_connector_lazy(connect)
}
