//! TLS for the MySQL ports that applications connect to.

use std::io::Result;
use std::path::Path;
use std::sync::Arc;

use rustls::crypto::ring;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ConfigBuilder, NamedGroup, WantsVerifier};
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::BoxIo;
use crate::any_certificate::AcceptAnyCertificate;
use crate::tls::{
    TlsError, client_builder_with, key_mismatch_error, placeholder_server_name, read_certificates,
    read_key, server_builder,
};

/// TLS configuration of the application ports. Clients see one certificate that is shared by all
/// nodes. Backend connections to mysqld run over a route to an already authenticated node, so the
/// certificate of mysqld is not verified.
///
/// Clones share their state: after [`Self::reload`], all of them use the new files.
#[derive(Clone)]
pub struct ApplicationPortTls {
    certificate: Arc<Path>,
    key: Arc<Path>,
    acceptor: watch::Sender<TlsAcceptor>,
    certificate_expiry: watch::Sender<Option<u64>>,
    connector: TlsConnector,
}

impl std::fmt::Debug for ApplicationPortTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ApplicationPortTls")
    }
}

impl ApplicationPortTls {
    /// Loads the certificate chain and its private key from PEM files.
    ///
    /// # Errors
    /// Fails if a file is missing or is not valid PEM, or if the key does not match the
    /// certificate. The error names the file.
    pub fn load(certificate: &Path, key: &Path) -> std::result::Result<Self, TlsError> {
        let (acceptor, expiry) = load_acceptor(certificate, key)?;
        // The backend node is already authenticated, so the certificate of its mysqld needs no
        // verification.
        let client = backend_client_builder()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate))
            .with_no_client_auth();
        Ok(Self {
            certificate: certificate.into(),
            key: key.into(),
            acceptor: watch::Sender::new(acceptor),
            certificate_expiry: watch::Sender::new(expiry),
            connector: Arc::new(client).into(),
        })
    }

    /// Reloads the PEM files for all future handshakes. On error, the previous certificate stays in
    /// use.
    ///
    /// # Errors
    /// The same as for [`Self::load`].
    pub fn reload(&self) -> std::result::Result<(), TlsError> {
        let (acceptor, expiry) = load_acceptor(&self.certificate, &self.key)?;
        self.acceptor.send_replace(acceptor);
        self.certificate_expiry.send_replace(expiry);
        Ok(())
    }

    /// Subscribes to the expiry time of the current certificate, as a Unix timestamp in seconds.
    /// The value is `None` if the expiry time is unknown.
    #[must_use]
    pub fn certificate_expiry(&self) -> watch::Receiver<Option<u64>> {
        self.certificate_expiry.subscribe()
    }

    /// Performs the server side of a TLS handshake with an application client.
    ///
    /// # Errors
    /// Fails if the client rejects the certificate or does not speak TLS.
    pub async fn accept(&self, client: BoxIo) -> Result<BoxIo> {
        let peer = client.peer();
        let acceptor = self.acceptor.borrow().clone();
        let mut client = BoxIo::new(acceptor.accept(client).await?);
        client.caller.address = peer;
        Ok(client)
    }

    /// Returns the TLS client configuration and a placeholder server name for a backend connection,
    /// for callers that start the handshake themselves within the MySQL protocol.
    #[must_use]
    pub fn backend_client_config(&self) -> (Arc<ClientConfig>, ServerName<'static>) {
        (
            Arc::clone(self.connector.config()),
            placeholder_server_name(),
        )
    }

    /// Performs the client side of a TLS handshake with mysqld, over a route to an already
    /// authenticated node.
    ///
    /// # Errors
    /// Fails if the server does not speak TLS.
    pub async fn connect(&self, server: BoxIo) -> Result<BoxIo> {
        Ok(BoxIo::new(
            self.connector
                .connect(placeholder_server_name(), server)
                .await?,
        ))
    }
}

/// Returns the acceptor, and the expiry time of the certificate that it presents.
fn load_acceptor(
    certificate: &Path,
    key: &Path,
) -> std::result::Result<(TlsAcceptor, Option<u64>), TlsError> {
    let chain = read_certificates(certificate)?;
    let expiry = chain.first().and_then(|leaf| {
        let (_, leaf) = x509_parser::parse_x509_certificate(leaf).ok()?;
        u64::try_from(leaf.validity().not_after.timestamp()).ok()
    });
    let private_key = read_key(key)?;
    let server = server_builder()
        .with_no_client_auth()
        .with_single_cert(chain, private_key)
        .map_err(key_mismatch_error(certificate, key))?;
    Ok((Arc::new(server).into(), expiry))
}

/// Starts the configuration for backend connections, which prefers the key exchange group that
/// mysqld uses.
///
/// The other end is either mysqld or a gate that intercepts TLS, and both share one session cache
/// here. If the gate asked for another group than mysqld did, the client would withdraw the ticket
/// that it had offered, and the gate would abort the handshake.
fn backend_client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let mut provider = ring::default_provider();
    let groups = &mut provider.kx_groups;
    groups.sort_by_key(|group| group.name() != NamedGroup::secp256r1);
    client_builder_with(Arc::new(provider))
}
