//! Validation of a node's own certificates, to report problems before peers or clients reject them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::{NodeId, chain};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, Error, RootCertStore};

use super::{TlsError, provider, read_certificates, read_key};
use crate::certificate::{PeerCertificate, node_server_name};

const DAY: u64 = 86_400;
/// The end of the year 9999. A certificate that is still valid then is treated as never expiring.
const END_OF_TIME: Duration = Duration::from_secs(253_402_300_799);

/// Returns the expiry time of a node's certificate as a Unix timestamp in seconds, or `None` if it
/// cannot be determined.
#[must_use]
pub fn certificate_end(ca: &Path, certificate: &Path) -> Option<u64> {
    let authorities = read_certificates(ca).ok()?;
    let own = read_certificates(certificate).ok()?;
    let (first, others) = own.split_first()?;
    let (client, _) = verifiers(authorities)?;
    // Verify at a time in the far future: the resulting error contains the expiry time.
    let then = UnixTime::since_unix_epoch(END_OF_TIME);
    match client.verify_client_cert(first, others, then) {
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Some(not_after.as_secs())
        }
        _ => None,
    }
}

/// Returns every reason why peers would currently reject these TLS files as the identity of `node`.
/// Each message names the affected file.
#[must_use]
pub fn certificate_faults(ca: &Path, certificate: &Path, key: &Path, node: NodeId) -> Vec<String> {
    let mut faults = Vec::new();
    let mut read = |path| {
        let read = read_certificates(path);
        read.map_err(|error| faults.push(chain(&error))).ok()
    };
    let (authorities, own) = (read(ca), read(certificate));
    faults.extend(read_key(key).err().map(|error| chain(&error)));
    if let (Some(authorities), Some(own)) = (authorities, own) {
        let found = judge(authorities, &own, node, UnixTime::now());
        let name = certificate.display();
        faults.extend(found.into_iter().map(|fault| format!("{name} {fault}")));
    }
    faults
}

/// Returns the reasons why verifying clients would reject this application port certificate,
/// regardless of its issuer. An unreadable file yields an empty list.
#[must_use]
pub fn port_certificate_faults(certificate: &Path) -> Vec<String> {
    let shown = read_certificates(certificate).unwrap_or_default();
    let (Some((first, others)), Ok(nobody)) =
        (shown.split_first(), ServerName::try_from("invalid"))
    else {
        return Vec::new();
    };
    let mut faults = Vec::new();
    let named =
        ParsedCertificate::try_from(first).and_then(|first| verify_server_name(&first, &nobody));
    if let Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
        presented,
        ..
    })) = named
        && presented.is_empty()
    {
        faults.push("names no host: it has no subject alternative name".to_owned());
    }
    // The verifier checks key usage and validity period before the signature, so the real CA is not
    // needed.
    if let Some((_, server)) = verifiers(shown.clone())
        && let Err(error) = server.verify_server_cert(first, others, &nobody, &[], UnixTime::now())
    {
        let is_purpose = matches!(
            error,
            Error::InvalidCertificate(
                CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. }
            )
        );
        faults.extend(is_purpose.then(|| "is not for servers: its extended key usage does not \
             allow TLS server authentication".to_owned()));
        faults.extend(out_of_time(&error).map(|(fault, _)| fault));
    }
    let name = certificate.display();
    faults
        .iter()
        .map(|fault| format!("{name} {fault}"))
        .collect()
}

/// Returns whether the first certificate in a PEM file contains `public_key`, given in the encoding
/// that certificates use.
///
/// # Errors
/// Fails if the file cannot be read or is not valid PEM.
pub fn is_certificate_of(certificate: &Path, public_key: &[u8]) -> Result<bool, TlsError> {
    let own = read_certificates(certificate)?;
    let bytes: &[u8] = &own[0];
    Ok(bytes
        .windows(public_key.len())
        .any(|window| window == public_key))
}

/// Builds the client and server certificate verifiers that peers use. Returns `None` if none of the
/// CA certificates can be parsed.
fn verifiers(
    authorities: Vec<CertificateDer<'static>>,
) -> Option<(Arc<dyn ClientCertVerifier>, Arc<WebPkiServerVerifier>)> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities);
    let (roots, provider) = (Arc::new(roots), provider());
    let client = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let server = WebPkiServerVerifier::builder_with_provider(roots, provider);
    Some((client.build().ok()?, server.build().ok()?))
}

fn judge(
    authorities: Vec<CertificateDer<'static>>,
    own: &[CertificateDer<'static>],
    node: NodeId,
    now: UnixTime,
) -> Vec<String> {
    let mut faults = Vec::new();
    let name = node_server_name(node);
    let Some((first, others)) = own.split_first() else {
        return faults;
    };
    if !PeerCertificate(first.clone()).is_node(node) {
        faults.push(format!("is not valid for {name}: it was not issued to this node"));
    }
    let (Some((client, server)), Ok(name)) = (verifiers(authorities), ServerName::try_from(name))
    else {
        faults.push("cannot be verified: ca.pem contains no usable CA certificate".to_owned());
        return faults;
    };
    // A node uses its certificate both as a client and as a server. If the certificate is expired
    // or not yet valid, verify it at a time within its validity period, so that all problems are
    // reported at once.
    let mut time = now;
    let as_client = |time| client.verify_client_cert(first, others, time).map(drop);
    let as_server = |time| {
        let verified = server.verify_server_cert(first, others, &name, &[], time);
        verified.map(drop)
    };
    if let Some((fault, within)) = as_client(time).err().and_then(|error| out_of_time(&error)) {
        faults.push(fault);
        time = within;
    }
    for (end, result) in [("clients", as_client(time)), ("servers", as_server(time))] {
        let Err(Error::InvalidCertificate(error)) = result else {
            continue;
        };
        let fault = match error {
            // The name mismatch was already reported above.
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                continue;
            }
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                format!("is not valid for TLS {end} (extended key usage), but a node acts as both \
                     client and server")
            }
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "is not signed by tls.ca".to_owned()
            }
            error => format!("failed verification: {error}"),
        };
        if !faults.contains(&fault) {
            faults.push(fault);
        }
    }
    faults
}

/// If `error` is about the validity period, returns a description of the problem and a time at
/// which the certificate is valid.
fn out_of_time(error: &Error) -> Option<(String, UnixTime)> {
    let days = |from: UnixTime, to: UnixTime| to.as_secs().saturating_sub(from.as_secs()) / DAY;
    match error {
        Error::InvalidCertificate(CertificateError::ExpiredContext { time, not_after }) => Some((
            format!("expired {} days ago", days(*not_after, *time)),
            *not_after,
        )),
        Error::InvalidCertificate(CertificateError::NotValidYetContext { time, not_before }) => {
            let fault = format!("is not valid yet: it becomes valid in {} days", days(*time, *not_before));
            Some((fault, *not_before))
        }
        _ => None,
    }
}
