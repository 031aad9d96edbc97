//! `quorate init`: generates the config files, certificates and passwords for a new cluster, or for
//! nodes that join it later.
//!
//! Everything is written to one *cluster directory*, with a subdirectory for each machine. The
//! command changes no other machine; it prints the shell commands that install the files.

mod add;
pub(crate) mod add_node;
pub(crate) mod add_proxy;
mod instructions;
mod node_config;
mod operations;
mod report;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, IsTerminal, Write};
use std::path::{Path, PathBuf};

use add_proxy::ProxySpec;
use anyhow::{Context, ensure};
use quorate_client::files::access::create_private_dir;
use quorate_client::files::ca::{self, CertificateAuthority, GeneratedFile};
use quorate_client::files::hosts::{self, NodeIdHostAndRole};
use quorate_client::files::password::DRILL_PASSWORD_FILE;
use quorate_client::output::json::OutputArgs;
use quorate_config::Secrets;
use quorate_types::Priority;
use report::GeneratedClusterFilesReport;
use source::SourceServer;
use source::instructions::{ACCOUNTS_FILE, FOLLOWER_FILE, LOCAL_PROXY};
use source::record::RECORD_FILE;
pub(crate) use source::record::SourceRecord;

/// Generate the config files, certificates and passwords for a new cluster, and print the setup
/// steps.
///
/// Each node gets a directory with its config file, certificates and passwords. The backup host
/// gets a directory too. The top-level directory holds client certificates for administrators and
/// for monitoring, and the key of the certificate authority (CA), which signs further certificates.
///
/// With --from, also reads the options of a running MySQL server, lists what will not work in a cluster, and prints the steps
/// that move its data. The server is not changed.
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
    /// The cluster's name in the status, the metrics and the alerts [default: from the hosts, such as db1-db2-db3.example].
    #[arg(long, value_parser = add_proxy::parse_name, conflicts_with_all = ["add", "add_witness"])]
    name: Option<String>,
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
    /// The priority with which a host becomes the primary, from 0 (only if no other can take over promptly) to 100. Can be repeated [default: 50].
    #[arg(long, value_name = "HOST=NUMBER", value_delimiter = ',', conflicts_with_all = ["add", "add_witness"])]
    priority: Vec<String>,
    /// Allow a Prometheus server on another machine to scrape the nodes, and write its
    /// configuration and alert rules to the `prometheus` directory. The dashboard and metrics are
    /// then served on the network over HTTPS with client certificates, instead of over HTTP on
    /// loopback.
    #[arg(long)]
    prometheus: bool,
    /// Also generate the files of a standalone proxy with this name, for an application. Can be repeated.
    #[arg(long, value_name = "NAME", value_parser = add_proxy::parse_name, conflicts_with_all = ["add", "add_witness"])]
    proxy: Vec<String>,
    /// Take over the configuration of the server that this file describes, as for `quorate follow`: a [sql] section with address,
    /// user and password. The address may be the path of a socket.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["add", "add_witness"])]
    from: Option<PathBuf>,
    /// The system time zone of that server, such as Europe/Berlin [default: the zone that has the same offsets].
    #[arg(long, value_name = "ZONE", requires = "from")]
    time_zone: Option<String>,
    /// Output directory, which must be new or empty. With --add, the directory that was generated
    /// for the cluster.
    #[arg(long, value_name = "DIR", default_value = "cluster")]
    out: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

/// The description of a new cluster.
#[derive(Default)]
struct ClusterPlan<'a> {
    name: Option<&'a str>,
    machines: &'a [NodeIdHostAndRole],
    priorities: BTreeMap<u64, Priority>,
    prometheus: bool,
    proxies: &'a [String],
    /// The server whose configuration it takes over, and the file that describes that server.
    source: Option<(&'a SourceServer, &'a Path)>,
}

impl ClusterPlan<'_> {
    /// By default, this is the hosts of the servers, with their common domain only once.
    fn name(&self) -> String {
        let servers = self.machines.iter().filter(|machine| !machine.witness);
        let hosts: Vec<_> = servers.map(|machine| machine.host.to_string()).collect();
        let domain = hosts.last().and_then(|host| Some(&host[host.find('.')?..]));
        let domain = domain.filter(|domain| hosts.iter().all(|host| host.ends_with(domain)));
        let domain = domain.unwrap_or_default();
        let names = hosts.iter().filter_map(|host| host.strip_suffix(domain));
        let default = || (Vec::from_iter(names).join("-") + domain).replace(':', "_");
        self.name.map_or_else(default, str::to_owned)
    }
}

pub(crate) async fn run(args: &InitArgs) -> anyhow::Result<()> {
    if !args.add.is_empty() || args.add_witness.is_some() {
        return add::run(args);
    }
    ensure_empty(&args.out)?;
    let (hosts, witness) = match std::io::stdin().is_terminal() {
        true => prompt_for_missing(args, prompt)?,
        false => (args.hosts.clone(), args.witness.clone()),
    };
    let machines = hosts::parse_new_cluster(&hosts, witness.as_deref())?;
    let priorities = hosts::parse_priorities(&args.priority, &machines)?;
    let mut names = Vec::from_iter(args.proxy.iter().map(String::as_str));
    names.extend(args.from.as_ref().map(|_| LOCAL_PROXY));
    ensure!(
        BTreeSet::from_iter(&names).len() == names.len(),
        "each proxy needs another name, and with --from, `{LOCAL_PROXY}` is taken"
    );
    let source = match &args.from {
        Some(file) => Some(
            Box::pin(SourceServer::inspect(
                file,
                &machines,
                args.time_zone.as_deref(),
            ))
            .await?,
        ),
        None => None,
    };
    let plan = ClusterPlan {
        name: args.name.as_deref(),
        machines: &machines,
        priorities,
        prometheus: args.prometheus,
        proxies: &args.proxy,
        source: source.as_ref().zip(args.from.as_deref()),
    };
    generate(&args.out, &plan)?;
    let (files, instructions) = (
        list_files(&args.out)?,
        instructions::render(&args.out, &plan),
    );
    let report = GeneratedClusterFilesReport::new(&args.out, &machines, files, instructions)
        .with_source(source.as_ref());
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

/// Writes the cluster directory.
fn generate(out: &Path, plan: &ClusterPlan<'_>) -> anyhow::Result<()> {
    let (machines, prometheus) = (plan.machines, plan.prometheus);
    // Generate all keys and certificates before writing anything.
    let (authority, mut shared) = CertificateAuthority::generate()?;
    let monitoring_cert = authority.issue_read_only("monitoring")?;
    let mut dirs = node_dirs(&authority, &shared[0], plan)?;
    let mut extra_dirs = vec![(
        "backup".to_owned(),
        operations::backup_files(&authority, machines)?,
    )];
    if prometheus {
        let mut files = operations::prometheus_files(&plan.name(), machines);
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
    if let Some((source, _)) = plan.source {
        let follower = operations::follower_config(machines, &secrets);
        shared.push((FOLLOWER_FILE.to_owned(), follower, 0o600));
        if !source.account_sql.is_empty() {
            let sql = format!(
                "SET NAMES utf8mb4, SESSION sql_mode = '';\n{}",
                source.account_sql
            );
            shared.push((ACCOUNTS_FILE.to_owned(), sql, 0o600));
        }
    }

    let is_new = !out.exists();
    let written = write(out, &shared, &dirs).and_then(|()| {
        for machine in machines {
            secrets.save(&out.join(machine.dir_name()).join("secrets.toml"))?;
        }
        generate_proxies(out, plan)
    });
    if written.is_err() {
        // Remove the partial output, which would only block the next attempt.
        for (name, ..) in &shared {
            let _ = std::fs::remove_file(out.join(name));
        }
        let proxies = plan
            .proxies
            .iter()
            .map(String::as_str)
            .chain(["ca", LOCAL_PROXY]);
        let proxies = proxies.map(|name| format!("proxy-{name}"));
        for name in dirs.into_iter().map(|(name, _)| name).chain(proxies) {
            let _ = std::fs::remove_dir_all(out.join(name));
        }
        if is_new {
            let _ = std::fs::remove_dir(out);
        }
    }
    written
}

fn generate_proxies(out: &Path, plan: &ClusterPlan<'_>) -> anyhow::Result<()> {
    let for_application = plan.proxies.iter().map(|name| ProxySpec {
        name,
        ..ProxySpec::default()
    });
    let local = plan.source.map(|(source, _)| ProxySpec {
        name: LOCAL_PROXY,
        nodes: &[],
        read_write: source.local_addresses(),
    });
    let mut specs = for_application.chain(local);
    specs.try_for_each(|spec| add_proxy::generate(out, &spec).map(drop))
}

/// Returns the paths of all files in `out`, relative to it.
fn list_files(out: &Path) -> std::io::Result<Vec<PathBuf>> {
    let (mut files, mut dirs) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(dir) = dirs.pop() {
        for entry in out.join(&dir).read_dir()? {
            let path = dir.join(entry?.file_name());
            match out.join(&path).is_dir() {
                true => dirs.push(path),
                false => files.push(path),
            }
        }
    }
    Ok(files)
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
    plan: &ClusterPlan<'_>,
) -> anyhow::Result<Vec<GeneratedDir>> {
    let machines = plan.machines;
    let mut hosts: Vec<_> = machines.iter().map(|it| it.host.to_string()).collect();
    // The node on an existing server's machine listens on its address, and reports that to clients.
    let addresses = plan.source.map(|(source, _)| &source.addresses);
    let address = addresses.and_then(|it| Some(it.nodes.get(&it.source_node?)?.to_string()));
    hosts.extend(address.filter(|address| !hosts.contains(address)));
    let app_cert = authority.issue_applications(hosts)?;
    // Reuse the secrets generator to get a strong password for the drill account.
    let drill_password = Secrets::generate()?.control.expose().to_owned() + "\n";
    let mut dirs = Vec::new();
    for machine in machines {
        let config = node_config::render(machine, plan);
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
        if let Some((source, _)) = plan.source.filter(|_| dirs.is_empty()) {
            let record = serde_json::to_string_pretty(&source.record)?;
            files.push((RECORD_FILE.to_owned(), record, 0o600));
        }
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
    let plan = ClusterPlan {
        machines: &hosts::parse_new_cluster(&hosts, None).unwrap(),
        ..ClusterPlan::default()
    };
    generate(out, &plan).unwrap();
}

#[cfg(test)]
mod tests;
