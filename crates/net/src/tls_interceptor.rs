//! TLS termination on behalf of the local mysqld, so that the node can inspect client traffic.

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
    TlsError, client_builder, crypto_provider, key_mismatch_error, placeholder_server_name,
    read_certificates, read_key, server_builder,
};

/// Terminates a client's TLS session with the certificate of the local mysqld, and opens a second
/// TLS session to that mysqld. This is transparent to the client, and lets the node read the
/// traffic in between.
#[derive(Clone)]
pub struct TlsInterceptor {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl TlsInterceptor {
    /// Loads the certificate and the private key of mysqld from PEM files.
    ///
    /// # Errors
    /// Fails if a file is missing or invalid. The error names the file.
    pub fn load(certificate: &Path, key: &Path) -> std::result::Result<Self, TlsError> {
        let chain = read_certificates(certificate)?;
        let private_key = read_key(key)?;
        let provider = crypto_provider();
        let private_key = provider.key_provider.load_private_key(private_key);
        let private_key = private_key.map_err(key_mismatch_error(certificate, key))?;
        let verifier = PinnedCertVerifier {
            certificate: chain[0].clone(),
            key: private_key
                .public_key()
                .map(SubjectPublicKeyInfoDer::into_owned),
            provider,
        };
        let client = client_builder()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        // Skip validation of the certificate: mysqld may use an X.509 version 1 certificate, which
        // rustls cannot parse.
        let resolver = SingleCertAndKey::from(CertifiedKey::new(chain, private_key));
        let server = server_builder()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(resolver));
        Ok(Self {
            acceptor: Arc::new(server).into(),
            connector: Arc::new(client).into(),
        })
    }

    /// Performs the server side of a TLS handshake with a client.
    ///
    /// # Errors
    /// Fails if the client rejects the certificate or does not speak TLS.
    pub async fn accept<I: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: I,
    ) -> Result<server::TlsStream<I>> {
        self.acceptor.accept(io).await
    }

    /// Performs the client side of a TLS handshake with mysqld.
    ///
    /// # Errors
    /// Fails if mysqld presents a certificate other than the one that was loaded from its file.
    pub async fn connect<I: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: I,
    ) -> Result<client::TlsStream<I>> {
        self.connector.connect(placeholder_server_name(), io).await
    }
}

/// A TLS verifier that trusts exactly one certificate, regardless of its name and issuer.
#[derive(Debug)]
struct PinnedCertVerifier {
    certificate: CertificateDer<'static>,
    key: Option<SubjectPublicKeyInfoDer<'static>>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinnedCertVerifier {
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
        Err(Error::General(
            "mysqld presented a certificate that differs from its certificate file".to_owned(),
        ))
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
        let key = key.ok_or_else(|| {
            Error::General("the private key of mysqld has an unsupported type".to_owned())
        })?;
        verify_tls13_signature_with_raw_key(message, key, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}
