use std::net::IpAddr;

use quorate_types::NodeId;
use tonic::Request;

use crate::certificate::PeerCertificate;

/// Who opened a connection, as far as a certificate says it. A server without TLS is reached from its own
/// machine only, and asks for none.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    pub(crate) certificate: Option<PeerCertificate>,
    pub(crate) address: Option<IpAddr>,
    pub(crate) is_command: bool,
}

impl Caller {
    /// Who sent a request.
    #[must_use]
    pub fn of<T>(request: &Request<T>) -> Self {
        let caller = request.extensions().get::<Self>();
        caller.cloned().unwrap_or_default()
    }

    /// The common name of its certificate; none without TLS.
    #[must_use]
    pub fn common_name(&self) -> Option<String> {
        self.certificate.as_ref().map(PeerCertificate::common_name)
    }

    /// The address of its machine, or of what stands between.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.address
    }

    /// Whether what is said in the name of this node counts.
    #[must_use]
    pub fn speaks_for(&self, node: NodeId) -> bool {
        let certificate = self.certificate.as_ref();
        certificate.is_none_or(|certificate| certificate.is_node(node))
    }

    /// Whether it is a command, as far as that can be told: by its handshake, or by a certificate that is no node's.
    #[must_use]
    pub fn is_command(&self) -> bool {
        // Administrators speak for node 0.
        let is_somebodys = |certificate: &PeerCertificate| {
            certificate.is_node(NodeId::ZERO) || !certificate.is_any_node()
        };
        self.is_command || self.certificate.as_ref().is_some_and(is_somebodys)
    }

    /// Whether it is some node, and not monitoring or a consumer, which have certificates of the cluster too.
    #[must_use]
    pub fn is_a_node(&self) -> bool {
        let certificate = self.certificate.as_ref();
        certificate.is_none_or(PeerCertificate::is_any_node)
    }
}
