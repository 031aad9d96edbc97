//! Connects to a node's gate and performs the gate handshake.

use std::sync::Arc;
use std::time::Duration;

use quorate_net::{BoxIo, Endpoint, Tls, node_server_name};
use quorate_types::{ClusterId, Epoch, NodeId};
use tokio::time::timeout;

use crate::Connect;
use crate::gate::GateHandle;
use crate::gate::protocol::{HandshakeError, Hello, Purpose, Refusal, Reply};

/// Timeout for connecting to a gate, including TLS. It is short so that the caller can soon try
/// again or try another node.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// Time allowed for the gate to connect to its mysqld and reply, in addition to the wait that the
/// request permits.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// A function that returns the address of a node's gate: the configured override if there is one,
/// otherwise the address in the cluster view.
pub type GateDialer = Arc<dyn Fn(NodeId) -> Option<Endpoint> + Send + Sync>;

/// An error while opening a connection through a node's gate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenGateError {
    #[error("the gate address of node {0} is unknown")]
    NoAddress(NodeId),
    #[error("failed to connect to node {node} at {endpoint}: {source}")]
    Connect {
        node: NodeId,
        endpoint: Endpoint,
        source: std::io::Error,
    },
    #[error("timed out waiting for node {node} at {endpoint}")]
    NoAnswer { node: NodeId, endpoint: Endpoint },
    #[error("handshake with the gate of node {node} failed: {source}")]
    Handshake {
        node: NodeId,
        source: HandshakeError,
    },
    #[error("{}", .0.text)]
    Refused(Refusal),
}

/// The parameters for opening one connection through a node's gate.
pub(crate) struct OpenGate<'a> {
    pub(crate) net: &'a dyn Connect,
    pub(crate) tls: Option<&'a Tls>,
    /// The handle of this process's gate, set if the target is this node.
    pub(crate) own: Option<&'a GateHandle>,
    pub(crate) endpoint: Option<Endpoint>,
    pub(crate) cluster: ClusterId,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) purpose: Purpose,
    pub(crate) wait: Duration,
}

impl OpenGate<'_> {
    /// Connects to the gate and performs the handshake. Returns the connection to the node's mysqld
    /// and, if the node is the primary, its epoch.
    pub(crate) async fn open(self) -> Result<(BoxIo, Option<Epoch>), OpenGateError> {
        let node = self.to;
        let endpoint = self.endpoint.ok_or(OpenGateError::NoAddress(node))?;
        let no_answer = |_| OpenGateError::NoAnswer {
            node,
            endpoint: endpoint.clone(),
        };
        let failed = |source| OpenGateError::Connect {
            node,
            endpoint: endpoint.clone(),
            source,
        };
        let connect = async {
            if let Some(own) = self.own {
                return own.connect().await;
            }
            let io = self.net.open_stream(&endpoint).await?;
            match self.tls {
                Some(tls) => tls.connect(io, &node_server_name(node)).await,
                None => Ok(io),
            }
        };
        let mut io = timeout(CONNECT_MAX, connect)
            .await
            .map_err(no_answer)?
            .map_err(failed)?;
        let hello = Hello {
            cluster: self.cluster,
            from: self.from,
            to: node,
            purpose: self.purpose,
            wait_ms: u32::try_from(self.wait.as_millis()).unwrap_or(u32::MAX),
        };
        let exchange = async {
            hello.write(&mut io).await?;
            Reply::read(&mut io).await
        };
        let answer = timeout(self.wait + ANSWER_MAX, exchange)
            .await
            .map_err(no_answer)?
            .map_err(|source| OpenGateError::Handshake { node, source })?;
        match answer {
            Reply::Open { epoch } => Ok((io, epoch)),
            Reply::Refused(refusal) => Err(OpenGateError::Refused(refusal)),
        }
    }
}
