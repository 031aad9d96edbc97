//! The parts of the protocol between a standalone proxy and a node that are not gRPC (decision 13).

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use quorate_net::{BoxIo, ClusterTls, Endpoint};
use quorate_types::NodeId;

use crate::StreamConnector;
use crate::node_stream::open_node_stream;
use crate::packets::frames::write;

/// The node ID of a proxy that runs beside an application. No node has it.
pub const STANDALONE: NodeId = NodeId::ZERO;
/// The gate closes the sessions of a proxy that is frozen for this long, as TCP does for one whose machine is gone.
pub const PROXY_SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// Distinguishes the instance ID of a proxy from the ID of a node.
const INSTANCE_BIT: u64 = 1 << 63;
/// The preferred source address of connections to mysqld. It is not 127.0.0.1, which has Quorate's own accounts.
pub(crate) const LOOPBACK_SUBSTITUTE: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 254, 254, 254));

/// The first byte of a connection to a node's port for proxies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ProxyPortService {
    Gate = b'G',
    Rpc = b'R',
    /// An ordinary session on the node's read-write port, for an online schema change.
    Session = b'S',
}

impl ProxyPortService {
    /// Connects to this service of `node`. The caller must apply a timeout.
    ///
    /// # Errors
    /// If the connection or its TLS handshake fails.
    pub async fn connect(
        self,
        net: &dyn StreamConnector,
        tls: Option<&ClusterTls>,
        node: NodeId,
        address: &Endpoint,
    ) -> std::io::Result<BoxIo> {
        let mut io = open_node_stream(net, tls, node, address).await?;
        write(&mut io, &[self as u8]).await?;
        Ok(io)
    }
}

/// Returns the address by which accounts are matched for the clients of a proxy at `peer`.
#[must_use]
pub fn address_of_proxy(peer: Option<IpAddr>) -> Option<IpAddr> {
    peer.map(|peer| {
        if peer.to_canonical().is_loopback() {
            LOOPBACK_SUBSTITUTE
        } else {
            peer
        }
    })
}

/// Returns the ID by which a gate relates a standalone proxy's sessions to its signs of life.
#[must_use]
pub fn proxy_instance(random: u32) -> NodeId {
    NodeId(INSTANCE_BIT | u64::from(random))
}

#[must_use]
pub fn is_proxy_instance(id: NodeId) -> bool {
    id.0 & INSTANCE_BIT != 0
}

/// Names the process with the ID `node` in a message for clients.
pub(crate) fn process_name(node: NodeId) -> String {
    match node == STANDALONE {
        true => "the proxy".to_owned(),
        false => format!("node {node}"),
    }
}
