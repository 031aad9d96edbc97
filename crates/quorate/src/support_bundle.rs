//! `quorate support-bundle`: collects the information that a bug report needs into one tar file.
//!
//! A failure to collect one item is recorded in the manifest and does not fail the command, because
//! a bundle is needed most when the cluster is down. The bundle contains only named items, never
//! the contents of a directory, and all text passes through the [`SecretRedactor`](redact::SecretRedactor).

mod bundle;
mod http;
mod local;
mod redact;
mod remote;

use std::fmt::Write as _;
use std::path::PathBuf;

use anyhow::{anyhow, ensure};
use quorate_client::cluster::credentials::{SUDO_ADVICE, load_node_config};
use quorate_client::cluster::discovery::{AddressSource, ClusterDiscoverySources, FoundCluster};
use quorate_client::cluster::nodes::NodeListArgs;
use quorate_client::output::json::OutputArgs;
use quorate_client::output::size::format_size;
use quorate_client::output::time::now;
use serde::Serialize;

use self::bundle::{SupportBundleContents, SupportBundleManifest};

/// Collect the status, metrics, config and recent logs into a tar file for a bug report.
///
/// Run this on a node to include its config and logs. It also works while the cluster is down:
/// manifest.json in the bundle lists what could not be collected, and why. Keys, password files and
/// data files are never included, and secrets in the config are redacted. Logs can still contain
/// the names of hosts, users and tables, so read them before you share the file.
#[derive(Debug, clap::Args)]
pub(crate) struct SupportBundleArgs {
    /// The tar file to create, which must not exist [default: quorate-support-DATE-TIME.tar].
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Config file of the node on this machine [default: /etc/quorate/node.toml, or the nodes of
    /// the demo].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    nodes: NodeListArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The command's result.
#[derive(Serialize)]
struct SupportBundleReport {
    path: String,
    bytes: u64,
    #[serde(flatten)]
    manifest: SupportBundleManifest,
}

pub(crate) async fn run(args: &SupportBundleArgs) -> anyhow::Result<()> {
    let created = now();
    let name = format!("quorate-support-{}", created.format("%Y%m%d-%H%M%S"));
    let out = args.out.clone();
    let out = out.unwrap_or_else(|| format!("{name}.tar").into());
    ensure!(
        out.symlink_metadata().is_err(),
        "{} already exists: choose another --out",
        out.display()
    );
    let (nodes, config_files) = find_sources(args);
    let mut bundle = SupportBundleContents::default();
    if config_files.is_empty() {
        let reason = anyhow!(
            "found no node on this machine that this user can read: pass --config, or {SUDO_ADVICE}"
        );
        bundle.record("config and logs", Err(reason));
    }
    for (index, file) in config_files.iter().enumerate() {
        local::collect(&mut bundle, file, index).await;
    }
    let mut versions = local::describe_versions();
    match nodes {
        Ok(nodes) => {
            let configs = config_files.iter().map(|file| load_node_config(file));
            let configs: Vec<_> = configs.flatten().collect();
            versions += &Box::pin(remote::collect(&mut bundle, &nodes, &configs)).await;
        }
        Err(error) => bundle.record("status, history and metrics", Err(error)),
    }
    bundle.record("versions.txt", Ok(versions));
    let (manifest, bytes) = bundle.write(&out, &name, created)?;
    let report = SupportBundleReport {
        path: out.display().to_string(),
        bytes,
        manifest,
    };
    args.output.print(&report, format_report)
}

/// Returns the nodes to query, and the config files of the nodes on this machine.
fn find_sources(args: &SupportBundleArgs) -> (anyhow::Result<NodeListArgs>, Vec<PathBuf>) {
    let search = ClusterDiscoverySources::from_environment();
    let local_configs = |include_default_demo| match &args.config {
        Some(file) => vec![file.clone()],
        None => search.local_node_configs(include_default_demo),
    };
    if !args.nodes.addr.is_empty() {
        return (Ok(args.nodes.clone()), local_configs(false));
    }
    let found = match &args.config {
        Some(file) => FoundCluster::from_node_config(file.clone()),
        None => search.find(),
    };
    // A stopped demo is of interest only if no other cluster was found.
    let is_other_cluster = |found: &FoundCluster| !matches!(found.source, AddressSource::Demo(_));
    let config_files = local_configs(!found.as_ref().is_ok_and(is_other_cluster));
    let nodes = found.map(|found| NodeListArgs {
        addr: found.addresses,
        certs: args.nodes.certs.clone().or(found.certs),
    });
    (nodes, config_files)
}

fn format_report(report: &SupportBundleReport) -> String {
    let SupportBundleManifest { files, missing, .. } = &report.manifest;
    let (path, size) = (&report.path, format_size(report.bytes));
    let mut text = format!("Wrote {path} ({} files, {size}).\n", files.len());
    if !missing.is_empty() {
        text.push_str("Not collected:\n");
    }
    for item in missing {
        let reason = item.reason.replace('\n', "\n    ");
        let _ = writeln!(text, "  {}: {reason}", item.name);
    }
    text + "Logs can contain host names, table names and SQL. Read them before you share the file.\n"
}
