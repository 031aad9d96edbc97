//! Connects to a node's gate and performs the gate handshake.

use std::net::IpAddr;
use std::time::Duration;

use quorate_net::{BoxIo, ClusterTls, Endpoint};
use quorate_types::{ClusterId, Epoch, NodeId, error_chain};
use tokio::time::timeout;

use crate::StreamConnector;
use crate::gate::GateHandle;
use crate::gate::protocol::{
    GateConnectionRejection, GateHandshakeError, GateHandshakeReply, GateHandshakeRequest,
    RequestedSessionKind,
};
use crate::node_stream::open_node_stream;
use crate::standalone::{ProxyPortService, is_proxy_instance};

/// Timeout for connecting to a gate, including TLS. It is short so that the caller can soon try
/// again or try another node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Time allowed for the gate to connect to its mysqld and reply, in addition to the wait that the
/// request permits.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// Finds the address of a node's gate: the configured override if there is one,
/// otherwise the address in the cluster view.
pub trait GateAddressResolver: Send + Sync + 'static {
    fn gate_address(&self, node: NodeId) -> Option<Endpoint>;
}

/// An error while opening a connection through a node's gate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GateConnectError {
    #[error("the gate address of node {0} is unknown")]
    NoAddress(NodeId),
    #[error(
        "node {0} has never responded to this proxy: check its listen.proxies and the firewall"
    )]
    NoProxyPort(NodeId),
    #[error("failed to connect to node {node} at {endpoint}: {source}")]
    Connect {
        node: NodeId,
        endpoint: Endpoint,
        source: std::io::Error,
    },
    #[error("timed out waiting for node {node} at {endpoint}")]
    Timeout { node: NodeId, endpoint: Endpoint },
    #[error("handshake with the gate of node {node} failed: {}", error_chain(.cause))]
    Handshake {
        node: NodeId,
        cause: GateHandshakeError,
    },
    #[error("{}", .0.text)]
    Refused(GateConnectionRejection),
}

/// The parameters for opening one connection through a node's gate.
pub(crate) struct GateConnector<'a> {
    pub(crate) net: &'a dyn StreamConnector,
    pub(crate) tls: Option<&'a ClusterTls>,
    /// The handle of this process's gate, set if the target is this node.
    pub(crate) local_gate: Option<&'a GateHandle>,
    pub(crate) endpoint: Option<Endpoint>,
    pub(crate) cluster: ClusterId,
    /// The ID of this node, or the instance ID of a standalone proxy.
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) purpose: RequestedSessionKind,
    pub(crate) wait: Duration,
    /// The address of the client, if it is known.
    pub(crate) client: Option<IpAddr>,
    /// Whether the gate must enforce host restrictions for `client`.
    pub(crate) enforces_hosts: bool,
}

impl GateConnector<'_> {
    /// Connects to the gate and performs the handshake. Returns the connection to the node's mysqld
    /// and, if the node is the primary, its epoch.
    pub(crate) async fn open(self) -> Result<(BoxIo, Option<Epoch>), GateConnectError> {
        let node = self.to;
        let endpoint = self.endpoint.ok_or(match is_proxy_instance(self.from) {
            true => GateConnectError::NoProxyPort(node),
            false => GateConnectError::NoAddress(node),
        })?;
        let timed_out = |_| GateConnectError::Timeout {
            node,
            endpoint: endpoint.clone(),
        };
        let failed = |source| GateConnectError::Connect {
            node,
            endpoint: endpoint.clone(),
            source,
        };
        let connect = async {
            if let Some(local_gate) = self.local_gate {
                return local_gate.connect().await;
            }
            if is_proxy_instance(self.from) {
                return ProxyPortService::Gate
                    .connect(self.net, self.tls, node, &endpoint)
                    .await;
            }
            open_node_stream(self.net, self.tls, node, &endpoint).await
        };
        let mut io = timeout(CONNECT_TIMEOUT, connect)
            .await
            .map_err(timed_out)?
            .map_err(failed)?;
        let hello = GateHandshakeRequest {
            cluster: self.cluster,
            from: self.from,
            to: node,
            purpose: self.purpose,
            wait_ms: u32::try_from(self.wait.as_millis()).unwrap_or(u32::MAX),
            client: self.client,
            enforces_hosts: self.enforces_hosts,
        };
        let exchange = async {
            hello.write(&mut io).await?;
            GateHandshakeReply::read(&mut io).await
        };
        let reply = timeout(self.wait + REPLY_TIMEOUT, exchange)
            .await
            .map_err(timed_out)?
            .map_err(|cause| GateConnectError::Handshake { node, cause })?;
        match reply {
            GateHandshakeReply::Open { epoch } => Ok((io, epoch)),
            GateHandshakeReply::Refused(refusal) => Err(GateConnectError::Refused(refusal)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handshake_error_prints_io_cause_once() {
        let error = GateConnectError::Handshake {
            node: NodeId(2),
            cause: std::io::Error::other("test cause").into(),
        };
        for text in [error.to_string(), error_chain(&error)] {
            assert_eq!(text.matches("test cause").count(), 1, "{text}");
        }
    }
}
