use std::io::Result;
use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::BoxIo;
use crate::any_certificate::AnyCertificate;
use crate::tls::{
    TlsError, any_name, client_builder, not_a_pair, read_certificates, read_key, server_builder,
};

/// TLS of the ports for applications: towards clients with one certificate for all nodes, towards servers
/// on a way whose other end has proved already which node it is.
///
/// Clones are one: after [`Self::reload`] all of them use the new files.
#[derive(Clone)]
pub struct PortTls {
    certificate: Arc<Path>,
    key: Arc<Path>,
    acceptor: watch::Sender<TlsAcceptor>,
    connector: TlsConnector,
}

impl std::fmt::Debug for PortTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PortTls")
    }
}

impl PortTls {
    /// Reads PEM files: the certificate with its chain, and its key.
    ///
    /// # Errors
    /// Names the file that is missing, is no PEM, or does not go with the other.
    pub fn load(certificate: &Path, key: &Path) -> std::result::Result<Self, TlsError> {
        let acceptor = read(certificate, key)?;
        // Who answers is known without its certificate.
        let client = client_builder()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyCertificate))
            .with_no_client_auth();
        Ok(Self {
            certificate: certificate.into(),
            key: key.into(),
            acceptor: watch::Sender::new(acceptor),
            connector: Arc::new(client).into(),
        })
    }

    /// Reads the files again, for every handshake from now on. After an error everything is as before.
    ///
    /// # Errors
    /// As for [`Self::load`].
    pub fn reload(&self) -> std::result::Result<(), TlsError> {
        self.acceptor
            .send_replace(read(&self.certificate, &self.key)?);
        Ok(())
    }

    /// The server's side of a client's handshake.
    ///
    /// # Errors
    /// If the client refuses the certificate, or speaks no TLS.
    pub async fn accept(&self, client: BoxIo) -> Result<BoxIo> {
        let peer = client.peer();
        let acceptor = self.acceptor.borrow().clone();
        let mut client = BoxIo::new(acceptor.accept(client).await?);
        client.caller.address = peer;
        Ok(client)
    }

    /// The client's side, for those who speak to the server before it: any name will do.
    #[must_use]
    pub fn towards_servers(&self) -> (Arc<ClientConfig>, ServerName<'static>) {
        (Arc::clone(self.connector.config()), any_name())
    }

    /// The client's side of a handshake with a server at the end of a proved way.
    ///
    /// # Errors
    /// If the server speaks no TLS.
    pub async fn connect(&self, server: BoxIo) -> Result<BoxIo> {
        Ok(BoxIo::new(
            self.connector.connect(any_name(), server).await?,
        ))
    }
}

fn read(certificate: &Path, key: &Path) -> std::result::Result<TlsAcceptor, TlsError> {
    let chain = read_certificates(certificate)?;
    let private = read_key(key)?;
    let server = server_builder()
        .with_no_client_auth()
        .with_single_cert(chain, private)
        .map_err(not_a_pair(certificate, key))?;
    Ok(Arc::new(server).into())
}
