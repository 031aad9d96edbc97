//! `quorate init`: generates the config files, certificates and passwords for a new cluster, or for
//! nodes that join it later.
//!
//! Everything is written to one *cluster directory*, with a subdirectory for each machine. The
//! command contacts no other machine; it prints the shell commands that install the files.

mod add;
pub(crate) mod add_node;
mod instructions;
mod node_config;
mod operations;
mod report;

use std::io::{ErrorKind, IsTerminal, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_client::files::access::create_private_dir;
use quorate_client::files::ca::{self, CertificateAuthority, GeneratedFile};
use quorate_client::files::hosts::{self, NodeIdHostAndRole};
use quorate_client::files::password::DRILL_PASSWORD_FILE;
use quorate_client::output::json::OutputArgs;
use quorate_config::Secrets;
use report::GeneratedClusterFilesReport;

/// Generate the config files, certificates and passwords for a new cluster, and print the setup
/// steps.
///
/// Each node gets a directory with its config file, certificates and passwords. The backup host
/// gets a directory too. The top-level directory holds client certificates for administrators and
/// for monitoring, and the key of the certificate authority (CA), which signs further certificates.
///
/// With --add, generates the files for machines that join an existing cluster. All nodes then get a
/// new certificate for their application ports that includes the new machines. The old certificate
/// is kept next to it. For a running cluster, `quorate add-node` takes fewer steps.
#[derive(Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// Comma-separated host names or IP addresses at which the nodes reach each other. The first
    /// one is node 1. If omitted, they are prompted for on a terminal.
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    hosts: Vec<String>,
    /// Comma-separated hosts to add to the existing cluster whose files are in the --out directory.
    #[arg(long, value_name = "HOSTS", value_delimiter = ',', conflicts_with_all = ["hosts", "witness", "prometheus"])]
    add: Vec<String>,
    /// Host to add to the existing cluster as a witness, which votes but runs no MySQL server.
    #[arg(long, value_name = "HOST", conflicts_with_all = ["hosts", "witness", "prometheus"])]
    add_witness: Option<String>,
    /// Additional host for a witness, which votes but runs no MySQL server. It can be a small
    /// machine, and lets a cluster with two servers keep a majority.
    #[arg(long, value_name = "HOST")]
    witness: Option<String>,
    /// Allow a Prometheus server on another machine to scrape the nodes, and write its
    /// configuration and alert rules to the `prometheus` directory. The dashboard and metrics are
    /// then served on the network over HTTPS with client certificates, instead of over HTTP on
    /// loopback.
    #[arg(long)]
    prometheus: bool,
    /// Output directory, which must be new or empty. With --add, the directory that was generated
    /// for the cluster.
    #[arg(long, value_name = "DIR", default_value = "cluster")]
    out: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) fn run(args: &InitArgs) -> anyhow::Result<()> {
    if !args.add.is_empty() || args.add_witness.is_some() {
        return add::run(args);
    }
    ensure_empty(&args.out)?;
    let (hosts, witness) = match std::io::stdin().is_terminal() {
        true => prompt_for_missing(args, prompt)?,
        false => (args.hosts.clone(), args.witness.clone()),
    };
    let machines = hosts::parse_new_cluster(&hosts, witness.as_deref())?;
    let files = generate(&args.out, &machines, args.prometheus)?;
    let instructions = instructions::render(&args.out, &machines, args.prometheus);
    let report = GeneratedClusterFilesReport::new(&args.out, &machines, files, instructions);
    args.output
        .print(&report, GeneratedClusterFilesReport::format)
}

fn prompt_for_missing(
    args: &InitArgs,
    prompt: impl Fn(&str) -> anyhow::Result<String>,
) -> anyhow::Result<(Vec<String>, Option<String>)> {
    let (mut hosts, mut witness) = (args.hosts.clone(), args.witness.clone());
    if hosts.is_empty() {
        let answer = prompt("Host names or IP addresses of the nodes, separated by commas")?;
        let names = answer.split([',', ' ']).filter(|name| !name.is_empty());
        hosts = names.map(str::to_owned).collect();
    }
    if hosts.len() == 2 && witness.is_none() {
        let answer = prompt(
            "Two nodes cannot survive a failure. Host for a witness (a small third \
             machine that only votes)",
        )?;
        witness = Some(answer).filter(|answer| !answer.is_empty());
    }
    Ok((hosts, witness))
}

fn prompt(question: &str) -> anyhow::Result<String> {
    eprint!("{question}: ");
    std::io::stderr().flush()?;
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    Ok(line.trim().to_owned())
}

/// Fails if `out` is not empty: files could be overwritten, or mixed up with the keys of another
/// cluster.
fn ensure_empty(out: &Path) -> anyhow::Result<()> {
    match out.read_dir() {
        Ok(mut entries) => ensure!(
            entries.next().is_none(),
            "{} is not empty; choose a new directory with --out, or use --add to add a machine to \
             the existing cluster",
            out.display()
        ),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => {
            let context = format!(
                "failed to read directory {} (choose a new directory with --out)",
                out.display()
            );
            return Err(error).context(context);
        }
    }
    Ok(())
}

/// The name of a subdirectory to generate, and its files.
type GeneratedDir = (String, Vec<GeneratedFile>);

/// Writes the cluster directory. Returns the paths of its files, relative to `out`.
fn generate(
    out: &Path,
    machines: &[NodeIdHostAndRole],
    prometheus: bool,
) -> anyhow::Result<Vec<PathBuf>> {
    // Generate all keys and certificates before writing anything.
    let (authority, mut shared) = CertificateAuthority::generate()?;
    let monitoring_cert = authority.issue_read_only("monitoring")?;
    let mut dirs = node_dirs(&authority, &shared[0], machines, prometheus)?;
    let mut extra_dirs = vec![(
        "backup".to_owned(),
        operations::backup_files(&authority, machines)?,
    )];
    if prometheus {
        let mut files = operations::prometheus_files(machines);
        files.extend(monitoring_cert.clone());
        extra_dirs.push(("prometheus".to_owned(), files));
    }
    for (_, files) in &mut extra_dirs {
        files.push(shared[0].clone());
    }
    dirs.append(&mut extra_dirs);
    shared.extend(authority.issue_admin("admin")?);
    shared.extend(monitoring_cert);
    shared.push(operations::client_config(machines));
    let secrets = Secrets::generate()?;

    let is_new = !out.exists();
    let written = write(out, &shared, &dirs).and_then(|()| {
        for machine in machines {
            secrets.save(&out.join(machine.dir_name()).join("secrets.toml"))?;
        }
        Ok(())
    });
    if written.is_err() {
        // Remove the partial output, which would only block the next attempt.
        for (name, ..) in &shared {
            let _ = std::fs::remove_file(out.join(name));
        }
        for (name, _) in &dirs {
            let _ = std::fs::remove_dir_all(out.join(name));
        }
        if is_new {
            let _ = std::fs::remove_dir(out);
        }
    }
    written.map(|()| relative_paths(&shared, &dirs, machines))
}

/// Returns the paths of the generated files and of the new nodes' secrets files, relative to the
/// cluster directory.
fn relative_paths(
    shared: &[GeneratedFile],
    dirs: &[GeneratedDir],
    machines: &[NodeIdHostAndRole],
) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = shared.iter().map(|(name, ..)| name.into()).collect();
    for (dir, files) in dirs {
        paths.extend(files.iter().map(|(name, ..)| Path::new(dir).join(name)));
    }
    for machine in machines {
        paths.push(Path::new(&machine.dir_name()).join("secrets.toml"));
    }
    paths
}

fn node_dirs(
    authority: &CertificateAuthority,
    ca: &GeneratedFile,
    machines: &[NodeIdHostAndRole],
    prometheus: bool,
) -> anyhow::Result<Vec<GeneratedDir>> {
    let hosts = machines.iter().map(|machine| machine.host.to_string());
    let app_cert = authority.issue_applications(hosts.collect())?;
    // Reuse the secrets generator to get a strong password for the drill account.
    let drill_password = Secrets::generate()?.control.expose().to_owned() + "\n";
    let mut dirs = Vec::new();
    for machine in machines {
        let config = node_config::render(machine, machines, prometheus);
        let mut files = vec![
            ("node.toml".to_owned(), config, 0o644),
            (
                DRILL_PASSWORD_FILE.to_owned(),
                drill_password.clone(),
                0o600,
            ),
            ca.clone(),
        ];
        files.extend(authority.issue_node(machine.id, &machine.host.to_string())?);
        files.extend(app_cert.clone());
        dirs.push((machine.dir_name(), files));
    }
    Ok(dirs)
}

fn write(out: &Path, shared: &[GeneratedFile], dirs: &[GeneratedDir]) -> anyhow::Result<()> {
    create_private_dir(out)?;
    ca::write_files(out, shared)?;
    for (name, files) in dirs {
        let dir = out.join(name);
        create_private_dir(&dir)?;
        ca::write_files(&dir, files)?;
    }
    Ok(())
}

/// Generates a cluster directory, for tests of the code that reads one.
#[cfg(test)]
pub(crate) fn test_cluster(out: &Path, hosts: &[&str]) {
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    generate(out, &hosts::parse_new_cluster(&hosts, None).unwrap(), false).unwrap();
}

#[cfg(test)]
mod tests;
