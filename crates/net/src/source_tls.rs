//! TLS to a MySQL server outside of the cluster.

use std::sync::Arc;

use quorate_types::SourceLogin;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};

use crate::any_certificate::AnyCertificate;
use crate::tls::client_builder;

/// Why the certificates of a login cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SourceTlsError {
    #[error("`{0}` holds nothing of its kind in PEM")]
    Pem(&'static str),
    #[error("use the certificates")]
    Refused(#[from] rustls::Error),
    #[error("`{0}` is no name or address of a host")]
    Host(String),
}

/// What a client needs for TLS with this host. Without an authority it takes any certificate, as MySQL's clients do: a
/// server makes its own at its first start.
pub fn source_tls(
    login: &SourceLogin,
    host: &str,
) -> Result<(Arc<ClientConfig>, ServerName<'static>), SourceTlsError> {
    let name = ServerName::try_from(host.to_owned());
    let name = name.map_err(|_| SourceTlsError::Host(host.to_owned()))?;
    let (builder, any) = (client_builder(), Arc::new(AnyCertificate));
    let builder = if login.ca.is_empty() {
        builder.dangerous().with_custom_certificate_verifier(any)
    } else {
        let mut roots = RootCertStore::empty();
        for authority in certificates("ca", &login.ca)? {
            roots.add(authority)?;
        }
        builder.with_root_certificates(roots)
    };
    let config = if login.certificate.is_empty() {
        builder.with_no_client_auth()
    } else {
        let key = PrivateKeyDer::from_pem_slice(login.key.expose().as_bytes());
        let key = key.map_err(|_| SourceTlsError::Pem("key"))?;
        builder.with_client_auth_cert(certificates("cert", &login.certificate)?, key)?
    };
    Ok((Arc::new(config), name))
}

fn certificates(
    what: &'static str,
    pem: &str,
) -> Result<Vec<CertificateDer<'static>>, SourceTlsError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let all = all.ok().filter(|all| !all.is_empty());
    all.ok_or(SourceTlsError::Pem(what))
}
