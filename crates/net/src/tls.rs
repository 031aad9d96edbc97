//! Mutual TLS between nodes, and between the CLI and nodes, based on the cluster CA.

#[cfg(test)]
mod tests;
mod validation;

pub use validation::{
    certificate_expiry, certificate_has_key, certificate_problems, port_certificate_problems,
};

use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_types::NodeId;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{Acceptor, WebPkiClientVerifier};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, ServerConfig, WantsVerifier};
use tokio::sync::watch;
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, TlsConnector};

use crate::caller::CallerIdentity;
use crate::certificate::PeerCertificate;
use crate::{BoxIo, Endpoint};

/// The ALPN protocol name by which the CLI identifies itself. Nodes and older CLI versions send no
/// ALPN name.
const CLI_ALPN_PROTOCOL: &[u8] = b"quorate-command";

/// An error in loading the configured TLS certificates and keys.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("failed to read certificates from {}", path.display())]
    ReadCertificates {
        path: PathBuf,
        #[source]
        source: rustls::pki_types::pem::Error,
    },
    #[error("{} contains no PEM certificate (-----BEGIN CERTIFICATE-----)", path.display())]
    NoCertificate { path: PathBuf },
    #[error("failed to read a private key from {} (expected PKCS#8, SEC1 or PKCS#1 in PEM format)", path.display())]
    ReadKey {
        path: PathBuf,
        #[source]
        source: rustls::pki_types::pem::Error,
    },
    #[error("{} contains a certificate that cannot be used as a CA", path.display())]
    InvalidCa {
        path: PathBuf,
        #[source]
        source: rustls::Error,
    },
    #[error("failed to build a client certificate verifier from {}", path.display())]
    Verifier {
        path: PathBuf,
        #[source]
        source: rustls::server::VerifierBuilderError,
    },
    #[error("certificate {} does not match private key {}", certificate.display(), key.display())]
    KeyMismatch {
        certificate: PathBuf,
        key: PathBuf,
        #[source]
        source: rustls::Error,
    },
    #[error("other nodes would reject this node's certificate: {}", problems.join("; "))]
    InvalidCertificate { problems: Vec<String> },
    #[error("{} has a CA that `tls.ca` also trusts, so a proxy could act as a node; use a separate CA", path.display())]
    SharedCa { path: PathBuf },
}

/// Mutual TLS configuration of a node: its own certificate and the cluster CA.
///
/// Both sides present a certificate and verify the other's, so the handshake fails for any peer
/// without a certificate signed by the CA. Handshakes have no timeout, so callers must apply one.
///
/// Clones share their state: after [`Self::reload`], all of them use the new files.
#[derive(Clone)]
pub struct ClusterTls {
    /// Path of the PEM file with the CA certificates. The next two fields are the paths of this
    /// node's certificate chain and private key.
    ca: Arc<Path>,
    certificate: Arc<Path>,
    key: Arc<Path>,
    handshakers: watch::Sender<TlsAcceptorAndConnector>,
    certificate_expiry: watch::Sender<Option<u64>>,
}

/// The TLS acceptor and connector built from the most recently loaded PEM files.
#[derive(Clone)]
struct TlsAcceptorAndConnector {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl std::fmt::Debug for ClusterTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tls")
    }
}

impl ClusterTls {
    /// Loads one or more CA certificates, this node's certificate chain and its private key from
    /// PEM files.
    ///
    /// # Errors
    /// Fails if a file is missing, is not valid PEM or does not match the others. The error names
    /// the file.
    pub fn load(ca: &Path, certificate: &Path, key: &Path) -> std::result::Result<Self, TlsError> {
        let handshakers = TlsAcceptorAndConnector::load(ca, certificate, key)?;
        Ok(Self {
            certificate_expiry: watch::Sender::new(certificate_expiry(ca, certificate)),
            ca: ca.into(),
            certificate: certificate.into(),
            key: key.into(),
            handshakers: watch::Sender::new(handshakers),
        })
    }

    /// Reloads the PEM files for all future handshakes. Open connections are not affected. On
    /// error, the previous certificates stay in use.
    ///
    /// # Errors
    /// The same as for [`Self::load`]. Also fails if other nodes would not accept the new
    /// certificate as that of `node`.
    pub fn reload(&self, node: NodeId) -> std::result::Result<(), TlsError> {
        let (ca, certificate, key) = (&*self.ca, &*self.certificate, &*self.key);
        let handshakers = TlsAcceptorAndConnector::load(ca, certificate, key)?;
        let problems = certificate_problems(ca, certificate, key, node);
        if !problems.is_empty() {
            return Err(TlsError::InvalidCertificate { problems });
        }
        self.handshakers.send_replace(handshakers);
        self.certificate_expiry
            .send_replace(certificate_expiry(ca, certificate));
        Ok(())
    }

    /// Like [`Self::reload`], for a standalone proxy, whose certificate comes from another CA.
    ///
    /// # Errors
    /// The same as for [`Self::load`].
    pub fn reload_in_proxy(&self) -> std::result::Result<(), TlsError> {
        self.handshakers.send_replace(TlsAcceptorAndConnector::load(
            &self.ca,
            &self.certificate,
            &self.key,
        )?);
        Ok(())
    }

    /// Loads this node's certificate with the CA of the standalone proxies in place of the cluster's.
    ///
    /// # Errors
    /// The same as for [`Self::load`]. Also fails if the cluster's CA is among those CAs, or has signed one.
    pub fn for_proxies(&self, proxy_ca: &Path) -> std::result::Result<Self, TlsError> {
        let files = [read_certificates(&self.ca)?, read_certificates(proxy_ca)?];
        let [cluster, proxies] = files.each_ref().map(|file| {
            file.iter()
                .filter_map(|der| Some(x509_parser::parse_x509_certificate(der).ok()?.1))
                .collect::<Vec<_>>()
        });
        for proxy in &proxies {
            let issuer = Some(proxy.issuer()).filter(|issuer| *issuer != proxy.subject());
            if cluster.iter().any(|ca| {
                ca.public_key().raw == proxy.public_key().raw || Some(ca.subject()) == issuer
            }) {
                return Err(TlsError::SharedCa {
                    path: proxy_ca.to_owned(),
                });
            }
        }
        Self::load(proxy_ca, &self.certificate, &self.key)
    }

    /// Subscribes to the expiry time of the current certificate, as a Unix timestamp in seconds.
    /// The value is `None` if the expiry time is unknown.
    #[must_use]
    pub fn certificate_expiry(&self) -> watch::Receiver<Option<u64>> {
        self.certificate_expiry.subscribe()
    }

    /// Returns the current TLS server configuration, for protocols such as MySQL's that upgrade to
    /// TLS in the middle of a connection.
    #[must_use]
    pub fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(self.handshakers.borrow().acceptor.config())
    }

    /// Returns the current TLS client configuration and the parsed `server_name` (see
    /// [`node_server_name`]), for protocols that upgrade to TLS in the middle of a connection.
    ///
    /// # Errors
    /// Fails if `server_name` is not a valid DNS name or IP address.
    pub fn client_config(
        &self,
        server_name: &str,
    ) -> Result<(Arc<ClientConfig>, ServerName<'static>)> {
        let name = ServerName::try_from(server_name.to_owned())
            .map_err(|error| Error::new(ErrorKind::InvalidInput, error))?;
        Ok((
            Arc::clone(self.handshakers.borrow().connector.config()),
            name,
        ))
    }

    /// Performs the server side of a mutual TLS handshake, and returns the stream and the client's
    /// certificate.
    ///
    /// # Errors
    /// Fails if the peer presents no certificate signed by the CA, or does not speak TLS.
    pub async fn accept(&self, io: BoxIo) -> Result<(BoxIo, PeerCertificate)> {
        let (address, pending) = (io.peer(), io.pending_slot());
        let handshake = LazyConfigAcceptor::new(Acceptor::default(), io).await?;
        let protocols = handshake.client_hello().alpn();
        let is_cli = protocols.is_some_and(|mut names| names.any(|name| name == CLI_ALPN_PROTOCOL));
        let stream = handshake.into_stream(self.server_config()).await?;
        let certificate = stream
            .get_ref()
            .1
            .peer_certificates()
            .and_then(<[_]>::first)
            .ok_or_else(|| {
                Error::new(
                    ErrorKind::PermissionDenied,
                    "TLS peer presented no certificate",
                )
            })?;
        let certificate = PeerCertificate(certificate.clone().into_owned());
        let mut io = BoxIo::new(stream);
        io.caller = CallerIdentity {
            certificate: Some(certificate.clone()),
            address,
            is_cli,
            ..CallerIdentity::default()
        };
        io.pending = pending;
        Ok((io, certificate))
    }

    /// Performs the client side of a mutual TLS handshake with the server named `server_name` (see
    /// [`node_server_name`]).
    ///
    /// # Errors
    /// Fails if the server's certificate is not signed by the CA or not valid for this name, or if
    /// the server rejects the handshake.
    pub async fn connect(&self, io: BoxIo, server_name: &str) -> Result<BoxIo> {
        let (config, name) = self.client_config(server_name)?;
        Ok(BoxIo::new(
            TlsConnector::from(config).connect(name, io).await?,
        ))
    }

    /// Connects like [`Self::connect`], but identifies the client as the CLI through ALPN. Nodes
    /// serve CLI connections separately from Raft traffic, because the CLI may request large
    /// amounts of data.
    ///
    /// # Errors
    /// The same as for [`Self::connect`].
    pub async fn connect_as_cli(&self, io: BoxIo, server_name: &str) -> Result<BoxIo> {
        let (mut config, name) = self.client_config(server_name)?;
        Arc::make_mut(&mut config).alpn_protocols = vec![CLI_ALPN_PROTOCOL.to_vec()];
        Ok(BoxIo::new(
            TlsConnector::from(config).connect(name, io).await?,
        ))
    }
}

impl TlsAcceptorAndConnector {
    fn load(ca: &Path, certificate: &Path, key: &Path) -> std::result::Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for ca_certificate in read_certificates(ca)? {
            roots
                .add(ca_certificate)
                .map_err(|source| TlsError::InvalidCa {
                    path: ca.to_owned(),
                    source,
                })?;
        }
        let roots = Arc::new(roots);
        let chain = read_certificates(certificate)?;
        let private_key = read_key(key)?;
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), crypto_provider())
                .build()
                .map_err(|source| TlsError::Verifier {
                    path: ca.to_owned(),
                    source,
                })?;
        let server = server_builder()
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), private_key.clone_key())
            .map_err(key_mismatch_error(certificate, key))?;
        let client = client_builder()
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, private_key)
            .map_err(key_mismatch_error(certificate, key))?;
        Ok(Self {
            acceptor: Arc::new(server).into(),
            connector: Arc::new(client).into(),
        })
    }
}

/// Returns the `ring` crypto provider. The process default is not used, because a dependency may
/// have installed a different one.
pub(crate) fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

pub(crate) fn server_builder() -> ConfigBuilder<ServerConfig, WantsVerifier> {
    ServerConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the TLS 1.2 and 1.3 cipher suites")
}

pub(crate) fn client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    client_builder_with(crypto_provider())
}

pub(crate) fn client_builder_with(
    provider: Arc<CryptoProvider>,
) -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring supports the TLS 1.2 and 1.3 cipher suites")
}

/// Returns a placeholder server name for TLS handshakes in which the name is not verified.
pub(crate) fn placeholder_server_name() -> ServerName<'static> {
    ServerName::try_from("localhost").expect("localhost is a valid server name")
}

pub(crate) fn key_mismatch_error(
    certificate: &Path,
    key: &Path,
) -> impl FnOnce(rustls::Error) -> TlsError {
    |source| TlsError::KeyMismatch {
        certificate: certificate.to_owned(),
        key: key.to_owned(),
        source,
    }
}

pub(crate) fn read_key(path: &Path) -> std::result::Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_file(path).map_err(|source| TlsError::ReadKey {
        path: path.to_owned(),
        source,
    })
}

pub(crate) fn read_certificates(
    path: &Path,
) -> std::result::Result<Vec<CertificateDer<'static>>, TlsError> {
    let read_error = |source| TlsError::ReadCertificates {
        path: path.to_owned(),
        source,
    };
    let certificates = CertificateDer::pem_file_iter(path)
        .map_err(read_error)?
        .collect::<std::result::Result<Vec<_>, _>>()
        .map_err(read_error)?;
    if certificates.is_empty() {
        return Err(TlsError::NoCertificate {
            path: path.to_owned(),
        });
    }
    Ok(certificates)
}

/// The error for a listener that other machines could reach without presenting a certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} would be open to the network without TLS. Either listen on 127.0.0.1, or create \
     certificates for all nodes with `quorate certs` and set `ca`, `cert` and `key` in the [tls] \
     section of the config file",
    exposed.join(", ")
)]
pub struct InsecureListenerError {
    /// The exposed listeners, each formatted as `NAME on ADDRESS`.
    pub exposed: Vec<String>,
}

/// Checks that either mutual TLS is configured or every listener accepts only local connections.
///
/// # Errors
/// Fails with a list of all exposed listeners.
pub fn require_tls_or_loopback(
    listeners: &[(&str, &Endpoint)],
    tls: Option<&ClusterTls>,
) -> std::result::Result<(), InsecureListenerError> {
    if tls.is_some() {
        return Ok(());
    }
    let exposed: Vec<_> = listeners
        .iter()
        .filter(|(_, endpoint)| !endpoint.is_local())
        .map(|(name, endpoint)| format!("{name} on {endpoint}"))
        .collect();
    if exposed.is_empty() {
        Ok(())
    } else {
        Err(InsecureListenerError { exposed })
    }
}
