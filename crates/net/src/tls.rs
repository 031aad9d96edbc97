mod own;
#[cfg(test)]
mod tests;

pub use own::{certificate_end, certificate_faults, is_certificate_of, port_certificate_faults};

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

use crate::caller::Caller;
use crate::certificate::PeerCertificate;
use crate::{BoxIo, Endpoint};

/// What a command names in its handshake (ALPN). Nodes name nothing, and neither do commands of earlier
/// versions.
const COMMAND: &[u8] = b"quorate-command";

/// Why the certificates of the configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("read certificates from {}", path.display())]
    ReadCertificates {
        path: PathBuf,
        #[source]
        source: rustls::pki_types::pem::Error,
    },
    #[error("{} holds no PEM certificate (-----BEGIN CERTIFICATE-----)", path.display())]
    NoCertificate { path: PathBuf },
    #[error("read a private key from {} (PKCS#8, SEC1 or PKCS#1 in PEM)", path.display())]
    ReadKey {
        path: PathBuf,
        #[source]
        source: rustls::pki_types::pem::Error,
    },
    #[error("{} holds a certificate that cannot be a certificate authority", path.display())]
    Authority {
        path: PathBuf,
        #[source]
        source: rustls::Error,
    },
    #[error("build a client verifier from {}", path.display())]
    Verifier {
        path: PathBuf,
        #[source]
        source: rustls::server::VerifierBuilderError,
    },
    #[error("certificate {} and private key {} do not go together", certificate.display(), key.display())]
    Pair {
        certificate: PathBuf,
        key: PathBuf,
        #[source]
        source: rustls::Error,
    },
    #[error("other nodes would refuse this one: {}", faults.join("; "))]
    Refused { faults: Vec<String> },
}

/// One node's certificate, and the authority that it and its peers are signed by.
///
/// Both ends show a certificate and check the other's: who holds none that the authority signed
/// gets no further than the handshake. A handshake has no time limit of its own.
///
/// Clones are one: after [`Self::reload`] all of them use the new files.
#[derive(Clone)]
pub struct Tls {
    /// PEM files: the authorities' certificates, the own chain, and its private key.
    ca: Arc<Path>,
    certificate: Arc<Path>,
    key: Arc<Path>,
    ends: watch::Sender<Ends>,
    certificate_end: watch::Sender<Option<u64>>,
}

/// What the files held when they were read.
#[derive(Clone)]
struct Ends {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tls")
    }
}

impl Tls {
    /// Reads PEM files: the authority's certificate, or several, this node's chain, and its private key.
    ///
    /// # Errors
    /// Names the file that is missing, is no PEM, or does not go with the others.
    pub fn load(ca: &Path, certificate: &Path, key: &Path) -> std::result::Result<Self, TlsError> {
        let ends = Ends::read(ca, certificate, key)?;
        Ok(Self {
            certificate_end: watch::Sender::new(certificate_end(ca, certificate)),
            ca: ca.into(),
            certificate: certificate.into(),
            key: key.into(),
            ends: watch::Sender::new(ends),
        })
    }

    /// Reads the files again, for every handshake from now on; connections that are open stay. After an
    /// error everything is as before.
    ///
    /// # Errors
    /// As for [`Self::load`], or if other nodes would not take the new certificate for `node`'s.
    pub fn reload(&self, node: NodeId) -> std::result::Result<(), TlsError> {
        let (ca, certificate, key) = (&*self.ca, &*self.certificate, &*self.key);
        let ends = Ends::read(ca, certificate, key)?;
        let faults = certificate_faults(ca, certificate, key, node);
        if !faults.is_empty() {
            return Err(TlsError::Refused { faults });
        }
        self.ends.send_replace(ends);
        self.certificate_end
            .send_replace(certificate_end(ca, certificate));
        Ok(())
    }

    /// When the certificate in use ends, in seconds since 1970; none if that cannot be told.
    #[must_use]
    pub fn certificate_end(&self) -> watch::Receiver<Option<u64>> {
        self.certificate_end.subscribe()
    }

    /// Configures the next handshake of a server that begins it in the middle of a protocol of its own.
    #[must_use]
    pub fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(self.ends.borrow().acceptor.config())
    }

    /// Configures a client that begins one so, with the server of that name ([`node_server_name`]).
    ///
    /// # Errors
    /// If it is no name.
    pub fn client_config(
        &self,
        server_name: &str,
    ) -> Result<(Arc<ClientConfig>, ServerName<'static>)> {
        let name = ServerName::try_from(server_name.to_owned())
            .map_err(|error| Error::new(ErrorKind::InvalidInput, error))?;
        Ok((Arc::clone(self.ends.borrow().connector.config()), name))
    }

    /// The server's side of a handshake.
    ///
    /// # Errors
    /// If the peer shows no certificate of the authority, or speaks no TLS.
    pub async fn accept(&self, io: BoxIo) -> Result<(BoxIo, PeerCertificate)> {
        let address = io.peer();
        let begun = LazyConfigAcceptor::new(Acceptor::default(), io).await?;
        let protocols = begun.client_hello().alpn();
        let is_command = protocols.is_some_and(|mut each| each.any(|name| name == COMMAND));
        let stream = begun.into_stream(self.server_config()).await?;
        let certificate = stream
            .get_ref()
            .1
            .peer_certificates()
            .and_then(<[_]>::first)
            .ok_or_else(|| Error::new(ErrorKind::PermissionDenied, "peer has no certificate"))?;
        let certificate = PeerCertificate(certificate.clone().into_owned());
        let mut io = BoxIo::new(stream);
        io.caller = Caller {
            certificate: Some(certificate.clone()),
            address,
            is_command,
        };
        Ok((io, certificate))
    }

    /// The client's side of a handshake with the server of that name ([`node_server_name`]).
    ///
    /// # Errors
    /// If the peer's certificate is not the authority's or not for this name, or the peer refuses.
    pub async fn connect(&self, io: BoxIo, server_name: &str) -> Result<BoxIo> {
        let (config, name) = self.client_config(server_name)?;
        Ok(BoxIo::new(
            TlsConnector::from(config).connect(name, io).await?,
        ))
    }

    /// The same for a command, which says that it is one: it may ask for much data.
    ///
    /// # Errors
    /// As for [`Self::connect`].
    pub async fn connect_as_command(&self, io: BoxIo, server_name: &str) -> Result<BoxIo> {
        let (mut config, name) = self.client_config(server_name)?;
        Arc::make_mut(&mut config).alpn_protocols = vec![COMMAND.to_vec()];
        Ok(BoxIo::new(
            TlsConnector::from(config).connect(name, io).await?,
        ))
    }
}

impl Ends {
    fn read(ca: &Path, certificate: &Path, key: &Path) -> std::result::Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for authority in read_certificates(ca)? {
            roots.add(authority).map_err(|source| TlsError::Authority {
                path: ca.to_owned(),
                source,
            })?;
        }
        let roots = Arc::new(roots);
        let chain = read_certificates(certificate)?;
        let private = read_key(key)?;
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider())
            .build()
            .map_err(|source| TlsError::Verifier {
                path: ca.to_owned(),
                source,
            })?;
        let server = server_builder()
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), private.clone_key())
            .map_err(not_a_pair(certificate, key))?;
        let client = client_builder()
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, private)
            .map_err(not_a_pair(certificate, key))?;
        Ok(Self {
            acceptor: Arc::new(server).into(),
            connector: Arc::new(client).into(),
        })
    }
}

/// Named, not the process default: a dependency may have installed another provider.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

pub(crate) fn server_builder() -> ConfigBuilder<ServerConfig, WantsVerifier> {
    ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring has the cipher suites of TLS 1.2 and 1.3")
}

pub(crate) fn client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring has the cipher suites of TLS 1.2 and 1.3")
}

/// Stands in for the name of a server where nobody checks it.
pub(crate) fn any_name() -> ServerName<'static> {
    ServerName::try_from("localhost").expect("it is a name")
}

pub(crate) fn not_a_pair(certificate: &Path, key: &Path) -> impl FnOnce(rustls::Error) -> TlsError {
    |source| TlsError::Pair {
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
    let failed = |source| TlsError::ReadCertificates {
        path: path.to_owned(),
        source,
    };
    let certificates = CertificateDer::pem_file_iter(path)
        .map_err(failed)?
        .collect::<std::result::Result<Vec<_>, _>>()
        .map_err(failed)?;
    if certificates.is_empty() {
        return Err(TlsError::NoCertificate {
            path: path.to_owned(),
        });
    }
    Ok(certificates)
}

/// A listener that others could reach without showing a certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} would be open to the network without TLS. Either listen on 127.0.0.1, or give every node \
     certificates (`quorate certs` makes a set) and name them in the configuration: \
     [tls] ca, cert, key",
    exposed.join(", ")
)]
pub struct ExposedListener {
    /// `NAME on ADDRESS`, each.
    pub exposed: Vec<String>,
}

/// Refuses listeners beyond this machine unless peers must show certificates.
///
/// # Errors
/// Names every listener that is too open.
pub fn require_tls_or_loopback(
    listeners: &[(&str, &Endpoint)],
    tls: Option<&Tls>,
) -> std::result::Result<(), ExposedListener> {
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
        Err(ExposedListener { exposed })
    }
}
