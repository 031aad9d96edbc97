use std::io::Result;
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use crate::tls::{
    TlsError, any_name, client_builder, not_a_pair, provider, read_certificates, read_key,
    server_builder,
};

/// TLS in the place of a server of this machine, by its own certificate: clients notice nothing, and what
/// they say can be read between them and the server.
#[derive(Clone)]
pub struct StandIn {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl StandIn {
    /// Reads the server's PEM files.
    ///
    /// # Errors
    /// Names the file that is missing or of no use.
    pub fn load(certificate: &Path, key: &Path) -> std::result::Result<Self, TlsError> {
        let chain = read_certificates(certificate)?;
        let private = read_key(key)?;
        let provider = provider();
        let private = provider.key_provider.load_private_key(private);
        let private = private.map_err(not_a_pair(certificate, key))?;
        let only = Only {
            certificate: chain[0].clone(),
            key: private
                .public_key()
                .map(SubjectPublicKeyInfoDer::into_owned),
            provider,
        };
        let client = client_builder()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(only))
            .with_no_client_auth();
        // Not looked into: servers use certificates of version 1 too, which rustls does not parse.
        let own = SingleCertAndKey::from(CertifiedKey::new(chain, private));
        let server = server_builder()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(own));
        Ok(Self {
            acceptor: Arc::new(server).into(),
            connector: Arc::new(client).into(),
        })
    }

    /// The server's side of a client's handshake.
    ///
    /// # Errors
    /// If the client refuses the certificate, or speaks no TLS.
    pub async fn accept<I: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: I,
    ) -> Result<server::TlsStream<I>> {
        self.acceptor.accept(io).await
    }

    /// The client's side of a handshake with the server itself.
    ///
    /// # Errors
    /// If it shows another certificate than its file.
    pub async fn connect<I: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: I,
    ) -> Result<client::TlsStream<I>> {
        self.connector.connect(any_name(), io).await
    }
}

/// Trusts one certificate, whatever its name and authority.
#[derive(Debug)]
struct Only {
    certificate: CertificateDer<'static>,
    key: Option<SubjectPublicKeyInfoDer<'static>>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Only {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> std::result::Result<ServerCertVerified, Error> {
        if *end_entity == self.certificate {
            return Ok(ServerCertVerified::assertion());
        }
        Err(Error::General("another server's certificate".to_owned()))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        _: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        let key = self.key.as_ref();
        let key = key.ok_or_else(|| Error::General("a key of an unknown kind".to_owned()))?;
        verify_tls13_signature_with_raw_key(message, key, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}
