//! Fetches a document from a node's HTTP port.

use quorate_net::{ClusterTls, Endpoint, Net, TokioNet, node_server_name};
use quorate_node::http::fetch_document;
use quorate_types::NodeId;

/// The HTTP port of one node.
pub(super) struct NodeHttpEndpoint<'a> {
    pub(super) node: NodeId,
    pub(super) address: Endpoint,
    /// The client certificate, if the port uses TLS.
    pub(super) tls: Option<&'a ClusterTls>,
}

impl NodeHttpEndpoint<'_> {
    /// Returns the body of the document at `path`. The caller must apply a timeout.
    pub(super) async fn get(&self, path: &str) -> anyhow::Result<String> {
        let mut io = TokioNet.connect(&self.address).await?;
        if let Some(tls) = self.tls {
            io = tls.connect(io, &node_server_name(self.node)).await?;
        }
        let body = fetch_document(io, &self.address, path).await?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }
}
