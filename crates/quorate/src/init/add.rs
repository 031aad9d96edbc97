//! `quorate init --add`: generates the files for new nodes, based on the cluster directory that
//! `quorate init` wrote.

mod instructions;
mod node_config;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_client::files::ca::{CertificateAuthority, GeneratedFile};
use quorate_client::files::hosts::{self, NodeIdHostAndRole};
use quorate_client::files::init_dir::{self, ClusterConfigDirectory};
use quorate_client::files::password::DRILL_PASSWORD_FILE;
use quorate_client::files::replace::{FileReplacement, replace_files};
use quorate_config::Config;

use super::{GeneratedClusterFilesReport, GeneratedDir, InitArgs, relative_paths, write};

pub(super) fn run(args: &InitArgs) -> anyhow::Result<()> {
    let cluster = ClusterConfigDirectory::read(&args.out)?;
    let witness = args.add_witness.as_deref();
    let machines =
        hosts::parse_joining_nodes(&args.add, witness, cluster.next_id, &cluster.hosts())?;
    let files = add(&args.out, &cluster, &machines)?;
    let instructions = instructions::render(&args.out, &cluster, &machines);
    let report = GeneratedClusterFilesReport::new(&args.out, &machines, files, instructions);
    args.output
        .print(&report, GeneratedClusterFilesReport::format)
}

/// Writes the new nodes' directories and replaces the other nodes' application certificates.
/// Returns the paths of all these files, relative to `out`.
fn add(
    out: &Path,
    cluster: &ClusterConfigDirectory,
    machines: &[NodeIdHostAndRole],
) -> anyhow::Result<Vec<PathBuf>> {
    for dir in machines.iter().map(|machine| out.join(machine.dir_name())) {
        ensure!(!dir.exists(), "{} already exists", dir.display());
    }
    let authority = CertificateAuthority::load(out)?;
    let secrets = cluster.secrets()?;
    let app_cert = authority.issue_applications(cluster.port_cert_names(machines)?)?;
    let dirs = new_node_dirs(out, cluster, machines, &authority, &app_cert)?;
    let replacements = new_certificates(cluster, &app_cert);
    let written = write(out, &[], &dirs).and_then(|()| {
        for machine in machines {
            secrets.save(&out.join(machine.dir_name()).join("secrets.toml"))?;
        }
        // Replace the existing nodes' certificates last, so that they are unchanged if an earlier
        // step fails.
        replace_files(&replacements)
    });
    if written.is_err() {
        // These directories did not exist before, so removing them loses nothing.
        for (name, _) in &dirs {
            let _ = std::fs::remove_dir_all(out.join(name));
        }
    }
    written?;
    let mut paths = relative_paths(&[], &dirs, machines);
    for (path, ..) in &replacements {
        paths.push(path.strip_prefix(out).unwrap_or(path).to_owned());
    }
    Ok(paths)
}

pub(super) fn new_node_dirs(
    out: &Path,
    cluster: &ClusterConfigDirectory,
    machines: &[NodeIdHostAndRole],
    authority: &CertificateAuthority,
    app_cert: &[GeneratedFile; 2],
) -> anyhow::Result<Vec<GeneratedDir>> {
    let ca = out.join("ca.pem");
    let ca =
        std::fs::read_to_string(&ca).with_context(|| format!("failed to read {}", ca.display()))?;
    let mut dirs = Vec::new();
    for machine in machines {
        let dir = out.join(machine.dir_name());
        let template = cluster.template_for(machine);
        let text = node_config::render(template, machine, &cluster.addresses(machines))?;
        let config = Config::parse(&text, &dir).map_err(|findings| {
            let findings: Vec<String> = findings.iter().map(ToString::to_string).collect();
            anyhow::anyhow!(
                "the config derived from {} is not valid for {}: {}",
                template.dir.join("node.toml").display(),
                machine.host,
                findings.join("; ")
            )
        })?;
        let mut files = vec![
            ("node.toml".to_owned(), text, 0o644),
            ("ca.pem".to_owned(), ca.clone(), 0o644),
        ];
        if let Ok(password) = std::fs::read_to_string(template.dir.join(DRILL_PASSWORD_FILE)) {
            files.push((DRILL_PASSWORD_FILE.to_owned(), password, 0o600));
        }
        if let Some(name) = config
            .tls
            .as_ref()
            .and_then(|tls| tls.proxy_ca.as_ref()?.file_name())
        {
            let file = out.join("proxy-ca/ca.pem");
            let text = std::fs::read_to_string(&file)
                .with_context(|| format!("failed to read the proxies' CA {}", file.display()))?;
            files.push((name.to_string_lossy().into_owned(), text, 0o644));
        }
        files.extend(authority.issue_node(machine.id, &machine.host.to_string())?);
        if let Some(names) = init_dir::port_cert_files(&config) {
            files.extend(with_file_names(&names, app_cert));
        }
        dirs.push((machine.dir_name(), files));
    }
    Ok(dirs)
}

/// Returns the file replacements that give the existing nodes the new application certificate.
fn new_certificates(
    cluster: &ClusterConfigDirectory,
    app_cert: &[GeneratedFile; 2],
) -> Vec<FileReplacement> {
    let nodes = cluster.nodes_with_port_certs();
    let files = nodes.flat_map(|(node, names)| {
        let files = with_file_names(&names, app_cert);
        files.map(|(name, text, mode)| (node.dir.join(name), text, mode))
    });
    files.collect()
}

/// Returns the certificate and the key under the file names that a node's config uses.
fn with_file_names(
    names: &init_dir::ApplicationTlsFileNames,
    [certificate, key]: &[GeneratedFile; 2],
) -> [GeneratedFile; 2] {
    [
        (
            names.certificate.clone(),
            certificate.1.clone(),
            certificate.2,
        ),
        (names.key.clone(), key.1.clone(), key.2),
    ]
}

#[cfg(test)]
mod tests;
