//! The cluster's certificate authority (CA): issues certificates and writes them as PEM files.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, bail};
use quorate_net::{certificate_has_key, node_server_name};
use quorate_types::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};

/// Base name of the certificate and key files for the application ports, and their name in
/// `quorate certs --add`.
pub const APPLICATIONS_CERT_NAME: &str = "applications";
pub(super) const CA_NAME: &str = "Quorate cluster";
const SERVER_AUTH: ExtendedKeyUsagePurpose = ExtendedKeyUsagePurpose::ServerAuth;
const CLIENT_AUTH: ExtendedKeyUsagePurpose = ExtendedKeyUsagePurpose::ClientAuth;

/// The certificate authority that signs the certificates of one cluster.
pub struct CertificateAuthority(Issuer<'static, KeyPair>);

impl CertificateAuthority {
    /// Generates a new CA. Also returns the `ca.pem` and `ca-key.pem` files that store it.
    pub fn generate() -> anyhow::Result<(Self, Vec<GeneratedFile>)> {
        let key = KeyPair::generate().context("failed to generate the CA key")?;
        let params = ca_params();
        let certificate = params.self_signed(&key);
        let certificate = certificate.context("failed to sign the CA certificate")?;
        let files = vec![
            ("ca.pem".to_owned(), certificate.pem(), 0o644),
            ("ca-key.pem".to_owned(), key.serialize_pem(), 0o600),
        ];
        Ok((Self(Issuer::new(params, key)), files))
    }

    /// Loads the CA from `ca-key.pem` in `dir`, and checks that the key matches `ca.pem`.
    pub fn load(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join("ca-key.pem");
        let text = std::fs::read_to_string(&path);
        let text = text.with_context(|| {
            format!(
                "failed to read CA key {} (created by `quorate certs`)",
                path.display()
            )
        })?;
        let key = KeyPair::from_pem(&text).context("failed to parse the CA key in ca-key.pem")?;
        // Signing needs only the CA's name and key, so the issuer is rebuilt instead of parsed from
        // ca.pem.
        if !certificate_has_key(&dir.join("ca.pem"), key.public_key_raw())? {
            bail!(
                "ca.pem and ca-key.pem in {} do not match: the key belongs to a different CA",
                dir.display()
            );
        }
        Ok(Self(Issuer::new(ca_params(), key)))
    }

    /// Issues a node certificate, valid for both server and client authentication. Besides `host`,
    /// it names `node-N.quorate`, which identifies the node wherever it runs.
    pub fn issue_node(&self, id: u64, host: &str) -> anyhow::Result<[GeneratedFile; 2]> {
        let name = node_server_name(NodeId(id));
        let names = vec![name.clone(), host.to_owned()];
        self.sign(
            &format!("node-{id}"),
            &name,
            names,
            &[SERVER_AUTH, CLIENT_AUTH],
        )
        .with_context(|| format!("failed to issue a certificate for `{host}`"))
    }

    /// Issues the server certificate that the application ports of all nodes share.
    pub fn issue_applications(&self, hosts: Vec<String>) -> anyhow::Result<[GeneratedFile; 2]> {
        self.sign(APPLICATIONS_CERT_NAME, "Quorate", hosts, &[SERVER_AUTH])
    }

    /// Issues the certificate of a standalone proxy, for its clients and for the nodes. This must be the proxy CA.
    pub fn issue_proxy(&self, name: &str) -> anyhow::Result<[GeneratedFile; 2]> {
        let names = [name, "localhost", "127.0.0.1", "::1"].map(str::to_owned);
        self.sign("proxy", name, names.into(), &[SERVER_AUTH, CLIENT_AUTH])
    }

    /// Issues a client certificate that grants read-only access to the nodes' APIs.
    pub fn issue_read_only(&self, name: &str) -> anyhow::Result<[GeneratedFile; 2]> {
        self.sign(
            validate_client_name(name)?,
            name,
            Vec::new(),
            &[CLIENT_AUTH],
        )
    }

    /// Issues an administrator's client certificate. It names node 0, which never exists, so it
    /// authorizes the same admin requests as a node certificate but cannot act as a cluster member.
    pub fn issue_admin(&self, name: &str) -> anyhow::Result<[GeneratedFile; 2]> {
        let names = vec![node_server_name(NodeId(0))];
        self.sign(validate_client_name(name)?, name, names, &[CLIENT_AUTH])
    }

    fn sign(
        &self,
        file: &str,
        common_name: &str,
        names: Vec<String>,
        purposes: &[ExtendedKeyUsagePurpose],
    ) -> anyhow::Result<[GeneratedFile; 2]> {
        let mut params = CertificateParams::new(names)?;
        params
            .distinguished_name
            .push(DnType::CommonName, common_name);
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = purposes.to_vec();
        let key = KeyPair::generate().context("failed to generate a private key")?;
        let certificate = params.signed_by(&key, &self.0)?;
        Ok([
            (format!("{file}.pem"), certificate.pem(), 0o644),
            (format!("{file}-key.pem"), key.serialize_pem(), 0o600),
        ])
    }
}

/// A file to be written: its name, contents and permission mode.
pub type GeneratedFile = (String, String, u32);

/// Writes `files` into the directory `out`. Fails if one of them already exists.
pub fn write_files(out: &Path, files: &[GeneratedFile]) -> anyhow::Result<()> {
    for (name, text, mode) in files {
        let path = out.join(name);
        OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(*mode)
            .open(&path)
            .and_then(|mut file| file.write_all(text.as_bytes()))
            .with_context(|| format!("failed to write {}", path.display()))?;
    }
    Ok(())
}

fn ca_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.distinguished_name.push(DnType::CommonName, CA_NAME);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Validates the name of a client that is not a node, since it is used as a file name.
fn validate_client_name(name: &str) -> anyhow::Result<&str> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if name.is_empty() || !name.chars().all(is_allowed) || name.starts_with("node-") || name == "ca"
    {
        bail!(
            "invalid name `{name}`: expected NUMBER=HOST, or a name of letters, digits, hyphens \
             and underscores that is not `ca` and does not start with `node-`"
        );
    }
    Ok(name)
}
