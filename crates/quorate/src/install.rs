//! `quorate install`: installs the generated directory of a node or a proxy on this machine, and starts its service.

mod files;
mod service;

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use files::ServiceUser;
use quorate_config::Config;
use quorate_standalone_proxy::ProxyConfig;
use service::Service;
use tokio::time::{Instant, sleep};

use crate::machine::NODE_CONFIG;
use crate::machine::local_node::LocalNodeClient;

const PROXY_CONFIG: &str = "/etc/quorate/proxy/proxy.toml";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A proxy that cannot open its ports exits within this time.
const PROXY_START_TIME: Duration = Duration::from_secs(2);
/// A node that has no cluster after this time is waiting for its peers.
const CONFIRMATION_TIME: Duration = Duration::from_secs(5);
/// The wait for the first primary, on which the next command may create an account.
const PROMOTION_TIME: Duration = Duration::from_secs(120);

/// Install the generated directory of a node or a proxy, check it, and start its service.
///
/// Run it as root on the machine, which needs the package and systemd. It can be repeated, and replaces no installed file
/// that differs. If only the config file differs, it continues with the installed one.
#[derive(Debug, clap::Args)]
pub(crate) struct InstallArgs {
    /// A directory from `quorate init`, `add-node` or `add-proxy`, such as node-1.
    dir: PathBuf,
    /// Create the cluster from this node, which must be the first one. It waits until all other nodes confirm that they are
    /// empty, and joins their cluster if they have one.
    #[arg(long)]
    bootstrap: bool,
    /// Only install and check the files.
    #[arg(long, conflicts_with = "bootstrap")]
    no_start: bool,
}

pub(crate) async fn run(args: &InstallArgs) -> anyhow::Result<()> {
    let is_generated = |config: &&Path| {
        config
            .file_name()
            .is_some_and(|it| args.dir.join(it).is_file())
    };
    let Some(config) = [NODE_CONFIG, PROXY_CONFIG]
        .map(Path::new)
        .into_iter()
        .find(is_generated)
    else {
        bail!(
            "{} has no readable node.toml or proxy.toml; pass the directory of one machine, such as node-1",
            args.dir.display()
        );
    };
    let is_node = config == Path::new(NODE_CONFIG);
    if args.bootstrap {
        ensure!(is_node, "--bootstrap is only for the first node");
        ensure_may_bootstrap(&Config::load(&args.dir.join("node.toml"))?)?;
    }
    ensure!(
        rustix::process::geteuid().is_root(),
        "run this command with sudo"
    );
    let service = Service::find(if is_node { "quorate" } else { "quorate-proxy" })?;
    let user = ServiceUser::find()?;
    files::install(&args.dir, config, user)?;
    if !is_node {
        prepare_proxy_dirs(config, &service, user)?;
    }
    check(config, user)?;
    match (args.no_start, is_node) {
        (true, _) => {}
        (false, true) => start_node(&service, args.bootstrap).await?,
        (false, false) => {
            let started = service.start()?;
            sleep(PROXY_START_TIME).await;
            service.ensure_still_running(&started)?;
            println!("The proxy is running.");
        }
    }
    println!(
        "{} has private keys. Delete it once you no longer need it here.",
        args.dir.display()
    );
    Ok(())
}

fn ensure_may_bootstrap(config: &Config) -> anyhow::Result<()> {
    ensure!(
        !config.join_only && config.peers.keys().all(|peer| *peer > config.node),
        "only the first node of a new cluster can bootstrap it; install node {} without --bootstrap",
        config.node
    );
    Ok(())
}

/// The directory of an old server's socket disappears with its service, or with its data.
fn prepare_proxy_dirs(file: &Path, service: &Service, user: ServiceUser) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(file)?;
    let config = ProxyConfig::parse(&text, file.parent().unwrap_or(file))
        .with_context(|| format!("{} is invalid", file.display()))?;
    let dirs: Vec<_> = config.listen.sockets().filter_map(Path::parent).collect();
    for dir in dirs.iter().copied().chain(config.dir.as_deref()) {
        user.create_dir(dir)?;
    }
    service.create_at_boot(&dirs)
}

fn check(config: &Path, user: ServiceUser) -> anyhow::Result<()> {
    let status = Command::new(std::env::current_exe()?)
        .args(["check".as_ref(), "--config".as_ref(), config])
        // The service has the same cache.
        .env("XDG_CACHE_HOME", "/var/cache")
        .current_dir("/")
        .stdin(Stdio::null())
        .uid(user.uid)
        .gid(user.gid)
        .status()
        .context("failed to run `quorate check` as the user mysql")?;
    ensure!(
        status.success(),
        "nothing was started; fix the errors, in {} if they concern it, and run this command again",
        config.display()
    );
    Ok(())
}

async fn start_node(service: &Service, bootstrap: bool) -> anyhow::Result<()> {
    let config = Config::load(Path::new(NODE_CONFIG))?;
    let (node, client) = (config.node, LocalNodeClient::new(&config)?);
    let is_member = client.status().await.is_ok_and(|it| !it.cluster.is_empty());
    let started = match bootstrap && !is_member {
        true => service.restart_to_bootstrap()?,
        false => service.start()?,
    };
    let mut waiting_since = Instant::now();
    // The node does not respond while it prepares existing data, which has no time limit.
    let state = loop {
        service.ensure_still_running(&started)?;
        match client.status().await {
            Ok(status) if !status.cluster.is_empty() => {
                let has_primary = status.nodes.iter().any(|it| it.role == "primary");
                if has_primary || !bootstrap || waiting_since.elapsed() >= PROMOTION_TIME {
                    break "is in the cluster. `quorate status --wait 60m` waits until all nodes are healthy";
                }
            }
            Ok(_) if !bootstrap => {
                break "is running, and joins the cluster once that is bootstrapped";
            }
            Ok(_) if waiting_since.elapsed() >= CONFIRMATION_TIME => {
                break "is running, and bootstraps the cluster once all other nodes are running and empty. \
                       `journalctl -u quorate` names those that it waits for";
            }
            Ok(_) => {}
            Err(_) => waiting_since = Instant::now(),
        }
        sleep(POLL_INTERVAL).await;
    };
    println!("Node {node} {state}.");
    Ok(())
}
