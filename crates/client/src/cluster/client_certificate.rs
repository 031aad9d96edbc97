//! Chooses the client certificate in a `--certs` directory, which may hold several certificates.

use std::fs::File;
use std::path::Path;

use anyhow::Context;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;

/// The access that a certificate gives to a command, in order of preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CertificateAccess {
    Node,
    Admin,
    ReadOnly,
    /// The certificate is missing, malformed or expired, or its key cannot be read. It is chosen
    /// only if there is no other, so that the command fails with an error that names the problem.
    Unusable,
}

/// Returns the NAME of the pair `NAME.pem` and `NAME-key.pem` in `dir` that gives the most access.
/// The name decides only between certificates of the same kind.
pub(super) fn choose_client_certificate(dir: &Path) -> anyhow::Result<String> {
    let files = dir.read_dir();
    let files =
        files.with_context(|| format!("failed to read certificate directory {}", dir.display()))?;
    let candidates = files.flatten().filter_map(|file| {
        let file_name = file.file_name().into_string().ok()?;
        let name = file_name
            .strip_suffix("-key.pem")
            .filter(|name| *name != "ca")?;
        Some((access_of_files(dir, name)?, name.to_owned()))
    });
    let (_, name) = candidates.min().with_context(|| {
        format!(
            "no client key found in {}: expected a file such as node-N-key.pem or admin-key.pem",
            dir.display()
        )
    })?;
    Ok(name)
}

/// Returns `None` if the certificate is not meant for clients, like those of the CA and of the
/// application ports.
fn access_of_files(dir: &Path, name: &str) -> Option<CertificateAccess> {
    let text = std::fs::read(dir.join(format!("{name}.pem"))).unwrap_or_default();
    let Ok((_, pem)) = parse_x509_pem(&text) else {
        return Some(CertificateAccess::Unusable);
    };
    let Ok(certificate) = pem.parse_x509() else {
        return Some(CertificateAccess::Unusable);
    };
    let usage = certificate.extended_key_usage().ok().flatten();
    if certificate.is_ca() || usage.is_some_and(|usage| !usage.value.client_auth) {
        return None;
    }
    let has_key = File::open(dir.join(format!("{name}-key.pem"))).is_ok();
    let access = match (
        has_key && certificate.validity().is_valid(),
        node_id(&certificate),
    ) {
        (false, _) => CertificateAccess::Unusable,
        // Administrator certificates are issued to node 0.
        (true, Some(0)) => CertificateAccess::Admin,
        (true, Some(_)) => CertificateAccess::Node,
        (true, None) => CertificateAccess::ReadOnly,
    };
    Some(access)
}

/// Returns N if the certificate has the name `node-N.quorate`.
fn node_id(certificate: &X509Certificate<'_>) -> Option<u64> {
    let names = certificate.subject_alternative_name().ok()??;
    names.value.general_names.iter().find_map(|name| {
        let GeneralName::DNSName(name) = name else {
            return None;
        };
        let id = name.strip_prefix("node-")?.strip_suffix(".quorate")?;
        id.parse::<u64>().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::ca::{CertificateAuthority, write_files};

    #[test]
    fn chooses_by_access_and_not_by_name() {
        let dir = tempfile::tempdir().unwrap();
        let chosen = || choose_client_certificate(dir.path());
        let (authority, ca_files) = CertificateAuthority::generate().unwrap();
        write_files(dir.path(), &ca_files).unwrap();
        let applications = authority.issue_applications(vec!["db1".to_owned()]);
        write_files(dir.path(), &applications.unwrap()).unwrap();
        assert!(chosen().is_err());

        std::fs::write(dir.path().join("abandoned-key.pem"), "").unwrap();
        assert_eq!(chosen().unwrap(), "abandoned");
        for (files, expected) in [
            (authority.issue_read_only("cdc"), "cdc"),
            (authority.issue_admin("zoe"), "zoe"),
            (authority.issue_admin("ada"), "ada"),
            (authority.issue_node(2, "db2"), "node-2"),
        ] {
            write_files(dir.path(), &files.unwrap()).unwrap();
            assert_eq!(chosen().unwrap(), expected);
        }
        std::fs::remove_file(dir.path().join("node-2.pem")).unwrap();
        assert_eq!(chosen().unwrap(), "ada");
    }
}
