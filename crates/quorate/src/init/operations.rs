//! Generates the files for the machines that are not nodes: the backup host and the Prometheus
//! host.

use quorate_client::files::ca::{CertificateAuthority, GeneratedFile};
use quorate_client::files::hosts::NodeIdHostAndRole;
use quorate_config::Secrets;

/// Name of the environment file that the package's backup units read.
pub(super) const BACKUP_FILE: &str = "backup.env";
const ALERTS: &str = include_str!("../../../../docs/monitoring/alerts.yml");

/// Returns the files for `/etc/quorate` on the backup host.
pub(super) fn backup_files(
    authority: &CertificateAuthority,
    machines: &[NodeIdHostAndRole],
) -> anyhow::Result<Vec<GeneratedFile>> {
    let servers = machines.iter().filter(|machine| !machine.witness);
    let text = format!(
        "# Settings for quorate-archive.service and quorate-backup.service, on a machine that is not a node.\n\
         NODES={}\n\
         # Directory for the backups and the archive. It is created if it does not exist.\n\
         FOLDER=/var/backups/quorate\n\
         # Retention: a point-in-time recovery window (14d), a number of backups (7), or all.\n\
         KEEP=14d\n",
        addresses_with_port(servers, 7013).join(",")
    );
    let mut files = vec![(BACKUP_FILE.to_owned(), text, 0o644)];
    files.extend(authority.issue_admin("backup")?);
    Ok(files)
}

/// Returns the files for `/etc/prometheus` on the Prometheus host. For a further cluster, they go into a subdirectory, and
/// `jobs.yml` is appended to the installed configuration. That needs no `scrape_config_files`, which Prometheus 2.42 lacks.
pub(super) fn prometheus_files(name: &str, machines: &[NodeIdHostAndRole]) -> Vec<GeneratedFile> {
    let targets = addresses_with_port(machines.iter(), 7014).into_iter();
    let targets = String::from_iter(targets.map(|target| format!("          - \"{target}\"\n")));
    let jobs = |dir: &str| {
        format!(
            r#"  - job_name: quorate-{name}
    scheme: https
    tls_config: {{ ca_file: {dir}ca.pem, cert_file: {dir}monitoring.pem, key_file: {dir}monitoring-key.pem }}
    static_configs:
      - targets:
{targets}  # List the standalone proxies in that file, as [{{ targets: ["app1.example:7017"] }}].
  - job_name: proxies-{name}
    file_sd_configs: [{{ files: [proxies-{name}.yml] }}]
"#
        )
    };
    let config = format!(
        "# Install the other files of this directory next to this one, owned by the Prometheus user.\n\
         rule_files: [alerts.yml]\nscrape_configs:\n{}",
        jobs("")
    );
    vec![
        ("prometheus.yml".to_owned(), config, 0o644),
        (
            "jobs.yml".to_owned(),
            jobs(&format!("quorate-{name}/")),
            0o644,
        ),
        ("alerts.yml".to_owned(), ALERTS.to_owned(), 0o644),
    ]
}

fn addresses_with_port<'a>(
    machines: impl Iterator<Item = &'a NodeIdHostAndRole>,
    port: u16,
) -> Vec<String> {
    machines
        .map(|machine| format!("{}:{port}", machine.host.bracketed()))
        .collect()
}

/// Returns the file with which commands find the cluster from the directory of `quorate init`.
pub(super) fn client_config(machines: &[NodeIdHostAndRole]) -> GeneratedFile {
    let addresses: Vec<_> = machines
        .iter()
        .map(|machine| format!("{}:7013", machine.host.bracketed()))
        .collect();
    let text = format!(
        "# Commands that run in this directory use these nodes, unless they find a cluster in another way.\naddr = {}\ncerts = \".\"\n",
        toml::Value::from(addresses)
    );
    ("client.toml".to_owned(), text, 0o644)
}

/// Returns the description of the cluster for `quorate follow`.
pub(super) fn follower_config(machines: &[NodeIdHostAndRole], secrets: &Secrets) -> String {
    let servers = || machines.iter().filter(|machine| !machine.witness);
    let [grpc, feeds] =
        [7013, 7012].map(|port| toml::Value::from(addresses_with_port(servers(), port)));
    format!(
        "# This cluster, for `quorate follow`.\n[cluster]\naddress = {grpc}\ncerts = \".\"\n\n[binlog]\naddress = {feeds}\n\
         password = {}\nca = \"ca.pem\"\ncert = \"monitoring.pem\"\nkey = \"monitoring-key.pem\"\n",
        toml::Value::from(secrets.feed.expose())
    )
}
