//! TLS client configuration for an external replication source, as used by `quorate follow`.

use std::sync::Arc;

use quorate_types::SourceLogin;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};

use crate::any_certificate::AcceptAnyCertificate;
use crate::tls::client_builder;

/// An error in the TLS settings for an external replication source.
#[derive(Debug, thiserror::Error)]
pub enum SourceTlsError {
    #[error("TLS setting `{0}` contains no valid PEM data of the expected type")]
    Pem(&'static str),
    #[error("failed to load the TLS certificates for the replication source")]
    Rustls(#[from] rustls::Error),
    #[error("`{0}` is not a valid host name or IP address")]
    Host(String),
}

/// Builds the TLS client configuration and the server name for connecting to `host`. Without a CA,
/// any server certificate is accepted, as in MySQL's own clients, because mysqld generates a
/// self-signed certificate at its first start.
pub fn source_tls_config(
    login: &SourceLogin,
    host: &str,
) -> Result<(Arc<ClientConfig>, ServerName<'static>), SourceTlsError> {
    let name = ServerName::try_from(host.to_owned());
    let name = name.map_err(|_| SourceTlsError::Host(host.to_owned()))?;
    let (builder, accept_any) = (client_builder(), Arc::new(AcceptAnyCertificate));
    let builder = if login.ca.is_empty() {
        builder
            .dangerous()
            .with_custom_certificate_verifier(accept_any)
    } else {
        let mut roots = RootCertStore::empty();
        for ca_certificate in parse_certificates("ca", &login.ca)? {
            roots.add(ca_certificate)?;
        }
        builder.with_root_certificates(roots)
    };
    let config = if login.certificate.is_empty() {
        builder.with_no_client_auth()
    } else {
        let key = PrivateKeyDer::from_pem_slice(login.key.expose().as_bytes());
        let key = key.map_err(|_| SourceTlsError::Pem("key"))?;
        builder.with_client_auth_cert(parse_certificates("cert", &login.certificate)?, key)?
    };
    Ok((Arc::new(config), name))
}

fn parse_certificates(
    setting: &'static str,
    pem: &str,
) -> Result<Vec<CertificateDer<'static>>, SourceTlsError> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let parsed = parsed.ok().filter(|parsed| !parsed.is_empty());
    parsed.ok_or(SourceTlsError::Pem(setting))
}
