//! `quorate certs`: generates a certificate authority (CA), one certificate per node, and the
//! secrets file.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use quorate_client::files::ca::{
    APPLICATIONS_CERT_NAME, CertificateAuthority, GeneratedFile, write_files,
};
use quorate_client::output::json::OutputArgs;
use quorate_config::Secrets;
use serde::Serialize;

/// Generate TLS certificates and passwords for a new cluster, or issue more certificates.
///
/// Writes ca.pem, ca-key.pem, secrets.toml, and node-N.pem and node-N-key.pem for each node. Copy
/// ca.pem, secrets.toml and the node's own certificate and key to each node. Store ca-key.pem
/// elsewhere.
///
/// With --add, issues another certificate signed by the CA in the directory: for a node that joins
/// later, or for monitoring and feed consumers, which get read-only access.
#[derive(Debug, clap::Args)]
pub(crate) struct CertsArgs {
    /// Output directory, which must not already contain these files. With --add, the directory that
    /// holds ca.pem and ca-key.pem.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: PathBuf,
    /// Comma-separated host names or IP addresses of the nodes. The first one is node 1.
    #[arg(
        long,
        value_name = "HOSTS",
        value_delimiter = ',',
        required_unless_present = "add",
        conflicts_with = "add"
    )]
    pub(crate) nodes: Vec<String>,
    /// Issue a certificate for a node (NUMBER=HOST), an administrator (admin=NAME), the application
    /// ports of all nodes (applications=HOST,HOST), or a read-only client (a name such as
    /// `monitoring`). May be repeated.
    #[arg(long, value_name = "WHO")]
    pub(crate) add: Vec<String>,
    #[command(flatten)]
    output: OutputArgs,
}

/// The files that `quorate certs` wrote.
#[derive(Serialize)]
struct GeneratedCertFilesReport {
    dir: PathBuf,
    /// File names, relative to `dir`.
    files: Vec<String>,
}

pub(crate) fn run(args: &CertsArgs) -> anyhow::Result<()> {
    let is_new_cluster = args.add.is_empty();
    let report = GeneratedCertFilesReport {
        dir: args.out.clone(),
        files: match is_new_cluster {
            true => generate(&args.out, &args.nodes)?,
            false => add(&args.out, &args.add)?,
        },
    };
    args.output.print(
        &report,
        |GeneratedCertFilesReport { dir, files }| match is_new_cluster {
            true => format!(
                "Wrote the files for {} nodes to {}.\n\
             Each node needs ca.pem, secrets.toml, its node-N.pem and node-N-key.pem, and\n\
             applications.pem with its key, which the node presents to applications.\n\
             Do not store ca-key.pem on the nodes: it can sign certificates for new nodes.\n",
                args.nodes.len(),
                dir.display()
            ),
            false => format!("Wrote {} to {}.\n", files.join(", "), dir.display()),
        },
    )
}

/// Generates the CA, the certificates and the secrets of a new cluster. Returns the names of the
/// written files.
fn generate(out: &Path, hosts: &[String]) -> anyhow::Result<Vec<String>> {
    if hosts.iter().any(|host| host.trim().is_empty()) {
        bail!("--nodes contains an empty host name");
    }
    std::fs::create_dir_all(out)
        .with_context(|| format!("failed to create directory {}", out.display()))?;
    // Generate all certificates before writing any, so that a failure does not leave a partial set.
    let (authority, mut files) = CertificateAuthority::generate()?;
    for (id, host) in (1..).zip(hosts) {
        files.extend(authority.issue_node(id, host.trim())?);
    }
    let hosts = hosts.iter().map(|host| host.trim().to_owned());
    files.extend(authority.issue_applications(hosts.collect())?);
    ensure_no_overwrite(out, &files, &["secrets.toml"])?;
    write_files(out, &files)?;
    Secrets::generate()?.save(&out.join("secrets.toml"))?;
    let names = files.into_iter().map(|(name, ..)| name);
    Ok(names.chain(["secrets.toml".to_owned()]).collect())
}

fn ensure_no_overwrite(
    out: &Path,
    files: &[GeneratedFile],
    other_names: &[&str],
) -> anyhow::Result<()> {
    let names = files.iter().map(|(name, ..)| name.as_str());
    let mut names = names.chain(other_names.iter().copied());
    if let Some(name) = names.find(|name| out.join(name).exists()) {
        bail!(
            "{} already exists; refusing to overwrite it, because nodes may be using it",
            out.join(name).display()
        );
    }
    Ok(())
}

/// Issues more certificates, signed by the CA in `out`. Returns the names of the written files.
fn add(out: &Path, subjects: &[String]) -> anyhow::Result<Vec<String>> {
    let authority = CertificateAuthority::load(out)?;
    let mut files = Vec::new();
    for subject in subjects {
        files.extend(match subject.split_once('=') {
            Some(("admin", name)) => authority.issue_admin(name)?,
            Some((APPLICATIONS_CERT_NAME, hosts)) => {
                let hosts: Vec<_> = hosts
                    .split(',')
                    .map(|host| host.trim().to_owned())
                    .collect();
                if hosts.contains(&String::new()) {
                    bail!("`{subject}` contains an empty host name");
                }
                authority.issue_applications(hosts)?
            }
            None if subject == APPLICATIONS_CERT_NAME => {
                bail!("specify the hosts that applications connect to: {subject}=HOST,HOST")
            }
            Some((id, host)) => {
                let id = id.trim().parse::<u64>().ok().filter(|id| *id > 0);
                let id =
                    id.with_context(|| format!("invalid value `{subject}`: expected NUMBER=HOST"))?;
                authority.issue_node(id, host.trim())?
            }
            None => authority.issue_read_only(subject)?,
        });
    }
    ensure_no_overwrite(out, &files, &[])?;
    write_files(out, &files)?;
    Ok(files.into_iter().map(|(name, ..)| name).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use quorate_net::{certificate_problems, port_certificate_problems};
    use quorate_types::NodeId;
    use serde_json::json;

    use super::{GeneratedCertFilesReport, Secrets, add, generate};

    #[test]
    fn added_certificates_are_signed_by_same_ca() {
        let dir = tempfile::tempdir().unwrap();
        generate(dir.path(), &["db1.example".to_owned()]).unwrap();
        std::fs::remove_file(dir.path().join("applications.pem")).unwrap();
        std::fs::remove_file(dir.path().join("applications-key.pem")).unwrap();
        let subjects = [
            "4=db4.example",
            "monitoring",
            "applications=db1.example,10.0.0.4",
        ];
        let subjects = subjects.map(str::to_owned);
        let names = add(dir.path(), &subjects).unwrap();
        let expected = [
            "node-4.pem",
            "node-4-key.pem",
            "monitoring.pem",
            "monitoring-key.pem",
            "applications.pem",
            "applications-key.pem",
        ];
        assert_eq!(names, expected);
        let file = |name: &str| dir.path().join(name);
        let faults = |name: &str, node| {
            let (certificate, key) = (format!("{name}.pem"), format!("{name}-key.pem"));
            certificate_problems(&file("ca.pem"), &file(&certificate), &file(&key), node)
        };
        assert_eq!(faults("node-4", NodeId(4)), [] as [String; 0]);
        let faults = faults("monitoring", NodeId(1));
        assert!(
            faults.iter().all(|fault| !fault.contains("signed")),
            "{faults:?}"
        );

        let port_faults = |name| port_certificate_problems(&file(name));
        assert_eq!(port_faults("applications.pem"), [] as [String; 0]);
        let not_for_ports = port_faults("monitoring.pem").join("; ");
        assert!(
            not_for_ports.contains("names no host") && not_for_ports.contains("not for servers"),
            "{not_for_ports}"
        );

        for (invalid, expected_error) in [
            ("4=db4.example", "exists"),
            ("x=db4.example", "NUMBER=HOST"),
            ("../x", "invalid name"),
            ("node-5", "invalid name"),
            ("applications", "applications=HOST,HOST"),
            ("applications=db1,", "empty host"),
        ] {
            let error = add(dir.path(), &[invalid.to_owned()]).unwrap_err();
            assert!(
                error.to_string().contains(expected_error),
                "{invalid}: {error}"
            );
        }
        let other = tempfile::tempdir().unwrap();
        generate(other.path(), &["db1.example".to_owned()]).unwrap();
        std::fs::copy(other.path().join("ca-key.pem"), file("ca-key.pem")).unwrap();
        let error = add(dir.path(), &["backup".to_owned()]).unwrap_err();
        assert!(error.to_string().contains("do not match"), "{error}");
    }

    #[test]
    fn secrets_are_owner_only_and_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name);
        let hosts = ["db1.example".to_owned(), "10.0.0.2".to_owned()];
        generate(dir.path(), &hosts).unwrap();
        for name in [
            "ca-key.pem",
            "node-1-key.pem",
            "node-2-key.pem",
            "secrets.toml",
        ] {
            let mode = file(name).metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{name}");
        }
        Secrets::load(&file("secrets.toml")).unwrap();
        let before = std::fs::read(file("node-1.pem")).unwrap();
        assert!(generate(dir.path(), &hosts).is_err());
        assert_eq!(std::fs::read(file("node-1.pem")).unwrap(), before);
    }

    #[test]
    fn json_lists_every_written_file() {
        let dir = tempfile::tempdir().unwrap();
        let report = GeneratedCertFilesReport {
            dir: "certs".into(),
            files: generate(dir.path(), &["db1.example".to_owned()]).unwrap(),
        };
        assert_eq!(report.files.len(), dir.path().read_dir().unwrap().count());
        let expected = json!({"dir": "certs", "files": [
            "ca.pem", "ca-key.pem", "node-1.pem", "node-1-key.pem",
            "applications.pem", "applications-key.pem", "secrets.toml",
        ]});
        assert_eq!(json!(report), expected);
    }
}
