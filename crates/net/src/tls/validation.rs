//! Validation of a node's own certificates, to report problems before peers or clients reject them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::{NodeId, error_chain};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, Error, RootCertStore};

use super::{TlsError, crypto_provider, read_certificates, read_key};
use crate::certificate::{PeerCertificate, node_server_name};

const SECONDS_PER_DAY: u64 = 86_400;
/// The end of the year 9999. A certificate that is still valid then is treated as never expiring.
const FAR_FUTURE: Duration = Duration::from_secs(253_402_300_799);

/// Returns the expiry time of a node's certificate as a Unix timestamp in seconds, or `None` if it
/// cannot be determined.
#[must_use]
pub fn certificate_expiry(ca: &Path, certificate: &Path) -> Option<u64> {
    let ca_certificates = read_certificates(ca).ok()?;
    let certificates = read_certificates(certificate).ok()?;
    let (leaf, intermediates) = certificates.split_first()?;
    let (client, _) = build_verifiers(ca_certificates)?;
    // Verify at a time in the far future: the resulting error contains the expiry time.
    let far_future = UnixTime::since_unix_epoch(FAR_FUTURE);
    match client.verify_client_cert(leaf, intermediates, far_future) {
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Some(not_after.as_secs())
        }
        _ => None,
    }
}

/// Returns every reason why peers would currently reject these TLS files as the identity of `node`.
/// Each message names the affected file.
#[must_use]
pub fn certificate_problems(
    ca: &Path,
    certificate: &Path,
    key: &Path,
    node: NodeId,
) -> Vec<String> {
    let mut problems = Vec::new();
    let mut read = |path| {
        let read = read_certificates(path);
        read.map_err(|error| problems.push(error_chain(&error)))
            .ok()
    };
    let (ca_certificates, certificates) = (read(ca), read(certificate));
    problems.extend(read_key(key).err().map(|error| error_chain(&error)));
    if let (Some(ca_certificates), Some(certificates)) = (ca_certificates, certificates) {
        let found = check_node_certificate(ca_certificates, &certificates, node, UnixTime::now());
        let name = certificate.display();
        problems.extend(found.into_iter().map(|problem| format!("{name} {problem}")));
    }
    problems
}

/// Returns the reasons why verifying clients would reject this application port certificate,
/// regardless of its issuer. An unreadable file yields an empty list.
#[must_use]
pub fn port_certificate_problems(certificate: &Path) -> Vec<String> {
    let certificates = read_certificates(certificate).unwrap_or_default();
    let (Some((leaf, intermediates)), Ok(invalid_name)) =
        (certificates.split_first(), ServerName::try_from("invalid"))
    else {
        return Vec::new();
    };
    let mut problems = Vec::new();
    let name_check =
        ParsedCertificate::try_from(leaf).and_then(|leaf| verify_server_name(&leaf, &invalid_name));
    if let Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
        presented,
        ..
    })) = name_check
        && presented.is_empty()
    {
        problems.push("names no host: it has no subject alternative name".to_owned());
    }
    // The verifier checks key usage and validity period before the signature, so the real CA is not
    // needed.
    if let Some((_, server)) = build_verifiers(certificates.clone())
        && let Err(error) =
            server.verify_server_cert(leaf, intermediates, &invalid_name, &[], UnixTime::now())
    {
        let is_wrong_usage = matches!(
            error,
            Error::InvalidCertificate(
                CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. }
            )
        );
        problems.extend(is_wrong_usage.then(|| {
            "is not for servers: its extended key usage does not \
             allow TLS server authentication"
                .to_owned()
        }));
        problems.extend(validity_period_problem(&error).map(|(problem, _)| problem));
    }
    let name = certificate.display();
    problems
        .iter()
        .map(|problem| format!("{name} {problem}"))
        .collect()
}

/// Returns whether the first certificate in a PEM file contains `public_key`, given in the encoding
/// that certificates use.
///
/// # Errors
/// Fails if the file cannot be read or is not valid PEM.
pub fn certificate_has_key(certificate: &Path, public_key: &[u8]) -> Result<bool, TlsError> {
    let certificates = read_certificates(certificate)?;
    let bytes: &[u8] = &certificates[0];
    Ok(bytes
        .windows(public_key.len())
        .any(|window| window == public_key))
}

/// Builds the client and server certificate verifiers that peers use. Returns `None` if none of the
/// CA certificates can be parsed.
fn build_verifiers(
    ca_certificates: Vec<CertificateDer<'static>>,
) -> Option<(Arc<dyn ClientCertVerifier>, Arc<WebPkiServerVerifier>)> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(ca_certificates);
    let (roots, provider) = (Arc::new(roots), crypto_provider());
    let client = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let server = WebPkiServerVerifier::builder_with_provider(roots, provider);
    Some((client.build().ok()?, server.build().ok()?))
}

fn check_node_certificate(
    ca_certificates: Vec<CertificateDer<'static>>,
    certificates: &[CertificateDer<'static>],
    node: NodeId,
    now: UnixTime,
) -> Vec<String> {
    let mut problems = Vec::new();
    let name = node_server_name(node);
    let Some((leaf, intermediates)) = certificates.split_first() else {
        return problems;
    };
    if !PeerCertificate(leaf.clone()).is_node(node) {
        problems.push(format!(
            "is not valid for {name}: it was not issued to this node"
        ));
    }
    let (Some((client, server)), Ok(name)) =
        (build_verifiers(ca_certificates), ServerName::try_from(name))
    else {
        problems.push("cannot be verified: ca.pem contains no usable CA certificate".to_owned());
        return problems;
    };
    // A node uses its certificate both as a client and as a server. If the certificate is expired
    // or not yet valid, verify it at a time within its validity period, so that all problems are
    // reported at once.
    let mut time = now;
    let as_client = |time| {
        client
            .verify_client_cert(leaf, intermediates, time)
            .map(drop)
    };
    let as_server = |time| {
        let verified = server.verify_server_cert(leaf, intermediates, &name, &[], time);
        verified.map(drop)
    };
    if let Some((problem, valid_time)) = as_client(time)
        .err()
        .and_then(|error| validity_period_problem(&error))
    {
        problems.push(problem);
        time = valid_time;
    }
    for (side, result) in [("clients", as_client(time)), ("servers", as_server(time))] {
        let Err(Error::InvalidCertificate(error)) = result else {
            continue;
        };
        let problem = match error {
            // The name mismatch was already reported above.
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                continue;
            }
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                format!(
                    "is not valid for TLS {side} (extended key usage), but a node acts as both \
                     client and server"
                )
            }
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "is not signed by tls.ca".to_owned()
            }
            error => format!("failed verification: {error}"),
        };
        if !problems.contains(&problem) {
            problems.push(problem);
        }
    }
    problems
}

/// If `error` is about the validity period, returns a description of the problem and a time at
/// which the certificate is valid.
fn validity_period_problem(error: &Error) -> Option<(String, UnixTime)> {
    let days = |from: UnixTime, to: UnixTime| {
        to.as_secs().saturating_sub(from.as_secs()) / SECONDS_PER_DAY
    };
    match error {
        Error::InvalidCertificate(CertificateError::ExpiredContext { time, not_after }) => Some((
            format!("expired {} days ago", days(*not_after, *time)),
            *not_after,
        )),
        Error::InvalidCertificate(CertificateError::NotValidYetContext { time, not_before }) => {
            let problem = format!(
                "is not valid yet: it becomes valid in {} days",
                days(*time, *not_before)
            );
            Some((problem, *not_before))
        }
        _ => None,
    }
}
