//! The identity of a gRPC client, used to authorize requests.

use std::net::IpAddr;

use quorate_types::NodeId;
use tonic::Request;

use crate::certificate::PeerCertificate;

/// The identity of the client that opened a connection, taken from its TLS certificate. A listener
/// without TLS accepts only local connections and requests no certificate.
#[derive(Clone, Debug, Default)]
pub struct CallerIdentity {
    pub(crate) certificate: Option<PeerCertificate>,
    pub(crate) address: Option<IpAddr>,
    pub(crate) port: u16,
    pub(crate) is_cli: bool,
    /// Whether a client without a certificate is neither root nor the user of this process.
    pub(crate) is_other_user: bool,
}

impl CallerIdentity {
    /// Returns the identity of the client that sent a gRPC request.
    #[must_use]
    pub fn from_request<T>(request: &Request<T>) -> Self {
        let caller = request.extensions().get::<Self>();
        caller.cloned().unwrap_or_default()
    }

    /// Returns the common name of the client certificate, or `None` without TLS.
    #[must_use]
    pub fn common_name(&self) -> Option<String> {
        self.certificate.as_ref().map(PeerCertificate::common_name)
    }

    /// Returns the IP address of the client, or of a proxy or load balancer in front of it.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.address
    }

    /// Returns whether the client may act as `node`: either its certificate was issued to that
    /// node, or it is the local user without TLS.
    #[must_use]
    pub fn may_act_as(&self, node: NodeId) -> bool {
        let certificate = self.certificate.as_ref();
        certificate.map_or(!self.is_other_user, |certificate| certificate.is_node(node))
    }

    /// Returns whether the client is known to be the `quorate` CLI and not a node. The CLI is
    /// recognized by its ALPN protocol name, or by a certificate that belongs to no node.
    #[must_use]
    pub fn is_cli(&self) -> bool {
        // Administrator certificates are issued to node 0.
        let is_user_certificate = |certificate: &PeerCertificate| {
            certificate.is_node(NodeId::ZERO) || !certificate.is_any_node()
        };
        self.is_cli || self.certificate.as_ref().is_some_and(is_user_certificate)
    }

    /// Returns whether the client has a node certificate, as opposed to a monitoring or feed
    /// consumer certificate from the same CA. Without TLS, whether it is root or the node's user.
    #[must_use]
    pub fn is_any_node(&self) -> bool {
        let certificate = self.certificate.as_ref();
        certificate.map_or(!self.is_other_user, PeerCertificate::is_any_node)
    }
}
