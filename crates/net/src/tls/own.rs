//! What other nodes will have against a node's own certificate.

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
/// The year 9999: what ends later has no end.
const END_OF_TIME: Duration = Duration::from_secs(253_402_300_799);

/// When a node's certificate ends, in seconds since 1970; none if that cannot be told.
#[must_use]
pub fn certificate_end(ca: &Path, certificate: &Path) -> Option<u64> {
    let authorities = read_certificates(ca).ok()?;
    let own = read_certificates(certificate).ok()?;
    let (first, others) = own.split_first()?;
    let (client, _) = verifiers(authorities)?;
    // Whoever judges a certificate says when it ended.
    let then = UnixTime::since_unix_epoch(END_OF_TIME);
    match client.verify_client_cert(first, others, then) {
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Some(not_after.as_secs())
        }
        _ => None,
    }
}

/// Everything that keeps peers from taking who shows these files for `node`, now. Each names the file.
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

/// Why clients that check certificates refuse this one at a port, whoever signed it. A file that cannot be
/// read has none.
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
        faults.push("names no host".to_owned());
    }
    // Purpose and time are judged before the signature.
    if let Some((_, server)) = verifiers(shown.clone())
        && let Err(error) = server.verify_server_cert(first, others, &nobody, &[], UnixTime::now())
    {
        let is_purpose = matches!(
            error,
            Error::InvalidCertificate(
                CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. }
            )
        );
        faults.extend(is_purpose.then(|| "is not for servers (extended key usage)".to_owned()));
        faults.extend(out_of_time(&error).map(|(fault, _)| fault));
    }
    let name = certificate.display();
    faults
        .iter()
        .map(|fault| format!("{name} {fault}"))
        .collect()
}

/// Whether the first certificate of a file is for this public key, as it stands in certificates.
///
/// # Errors
/// If the file cannot be read, or is no PEM.
pub fn is_certificate_of(certificate: &Path, public_key: &[u8]) -> Result<bool, TlsError> {
    let own = read_certificates(certificate)?;
    let bytes: &[u8] = &own[0];
    Ok(bytes
        .windows(public_key.len())
        .any(|window| window == public_key))
}

/// They judge as peers judge who connects to them, and whom they connect to; none if no authority can be read.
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
        faults.push(format!("is not for {name}: it is another node's"));
    }
    let (Some((client, server)), Ok(name)) = (verifiers(authorities), ServerName::try_from(name))
    else {
        faults.push("cannot be judged: ca.pem holds no authority".to_owned());
        return faults;
    };
    // A certificate is used at both ends. One that is out of its time is looked at as if it were not, to
    // name all at once.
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
            // Said already.
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                continue;
            }
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                format!("is not for {end} (extended key usage), and a node is both")
            }
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "is not signed by tls.ca".to_owned()
            }
            error => format!("is refused: {error}"),
        };
        if !faults.contains(&fault) {
            faults.push(fault);
        }
    }
    faults
}

/// How far a certificate is out of its time, and a moment when it is not.
fn out_of_time(error: &Error) -> Option<(String, UnixTime)> {
    let days = |from: UnixTime, to: UnixTime| to.as_secs().saturating_sub(from.as_secs()) / DAY;
    match error {
        Error::InvalidCertificate(CertificateError::ExpiredContext { time, not_after }) => Some((
            format!("has expired, {} days ago", days(*not_after, *time)),
            *not_after,
        )),
        Error::InvalidCertificate(CertificateError::NotValidYetContext { time, not_before }) => {
            let fault = format!("is not valid yet, for {} days", days(*time, *not_before));
            Some((fault, *not_before))
        }
        _ => None,
    }
}
