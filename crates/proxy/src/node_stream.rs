//! Opens a proxy's connections to the nodes, of which each client login needs one.

use std::io::Result;

use quorate_net::{BoxIo, ClusterTls, Endpoint, node_server_name};
use quorate_types::NodeId;

use crate::StreamConnector;

/// Connects to `node`, and authenticates both sides if the cluster has TLS. The caller must apply a timeout.
pub(crate) async fn open_node_stream(
    net: &dyn StreamConnector,
    tls: Option<&ClusterTls>,
    node: NodeId,
    address: &Endpoint,
) -> Result<BoxIo> {
    let Some(tls) = tls else {
        // A cluster without TLS is confined to loopback, where Linux reuses a source port after a second.
        return net.open_stream(address).await;
    };
    let io = net.open_stream_without_time_wait(address).await?;
    tls.connect(io, &node_server_name(node)).await
}
