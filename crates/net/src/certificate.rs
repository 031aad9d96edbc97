//! Node identities in X.509 certificates.

use quorate_types::NodeId;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;

/// Returns the DNS name that a node's certificate must contain and that its peers verify.
#[must_use]
pub fn node_server_name(node: NodeId) -> String {
    format!("node-{node}.quorate")
}

/// A TLS client certificate that was verified against the cluster CA.
#[derive(Clone, Debug)]
pub struct PeerCertificate(pub(crate) CertificateDer<'static>);

impl PeerCertificate {
    /// Returns whether the certificate was issued to `node`. Used to verify the node id that a peer
    /// claims.
    #[must_use]
    pub fn is_node(&self, node: NodeId) -> bool {
        let Ok(name) = ServerName::try_from(node_server_name(node)) else {
            return false;
        };
        ParsedCertificate::try_from(&self.0)
            .is_ok_and(|certificate| verify_server_name(&certificate, &name).is_ok())
    }

    /// Returns the common name of the certificate's subject, or an empty string if it is missing or
    /// unreadable.
    pub(crate) fn common_name(&self) -> String {
        let parsed = x509_parser::parse_x509_certificate(&self.0);
        let names = parsed.iter().flat_map(|(_, certificate)| {
            let names = certificate.subject().iter_common_name();
            names.filter_map(|name| name.as_str().ok())
        });
        names.take(1).collect()
    }

    /// Returns whether the certificate was issued to any node, that is, whether it is valid for a
    /// name of the form `node-N.quorate`.
    pub(crate) fn is_any_node(&self) -> bool {
        const NAME_PREFIX: &[u8] = b"node-";
        let bytes: &[u8] = &self.0;
        let names = bytes.windows(NAME_PREFIX.len()).enumerate();
        let mut numbers = names
            .filter(|(_, window)| *window == NAME_PREFIX)
            .filter_map(|(offset, _)| {
                let digits = bytes[offset + NAME_PREFIX.len()..].iter();
                let digits: String = digits
                    .take_while(|byte| byte.is_ascii_digit())
                    .map(|byte| char::from(*byte))
                    .collect();
                digits.parse().ok()
            });
        // The byte search only finds candidate ids. `is_node` rejects text that merely resembles a
        // node name.
        numbers.any(|number| self.is_node(NodeId(number)))
    }
}
