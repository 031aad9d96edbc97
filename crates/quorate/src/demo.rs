//! `quorate demo`: runs a complete cluster on this machine, in the foreground.
//!
//! The demo writes a config file for each node and starts the nodes as child processes on loopback
//! ports. They reach each other through relays in the demo's process, which can partition them.

mod balancer;
mod cleanup;
mod cluster;
mod commands;
mod dir;
mod interactive;
mod light_load;
mod network;
mod nodes;
mod packet;
mod proxy;
mod report;
mod scripts;
mod test_run;
mod traffic;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use dir::DemoDir;
use quorate_mysqld::{InstallationSearchOptions, MysqlInstallation, default_cache, find_or_fetch};
use quorate_net::{Endpoint, Listener, Net, TokioNet};
pub(crate) use test_run::RunFailure;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The block of consecutive ports of one demo node, stored as its first port. Scripts rely on this
/// layout.
#[derive(Clone, Copy, Debug)]
struct NodePorts(u16);

impl NodePorts {
    fn for_node(base: u16, id: u16) -> Self {
        Self(base + 10 * id)
    }

    fn address(self, purpose: PortKind) -> String {
        format!("127.0.0.1:{}", self.number(purpose))
    }

    fn endpoint(self, purpose: PortKind) -> Endpoint {
        Endpoint::Tcp(self.address(purpose))
    }

    fn number(self, purpose: PortKind) -> u16 {
        self.0 + purpose as u16
    }
}

/// The purpose of a port. The discriminant is its offset within the node's block of ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PortKind {
    ReadWrite = 0,
    ReadOnly = 1,
    Feed = 2,
    Grpc = 3,
    Http = 4,
    Mysqld = 5,
    Gate = 6,
    ReadWriteSplit = 8,
    /// Only with `--proxy`.
    Proxies = 9,
}

impl PortKind {
    /// The ports that every node has, with their names in the config file.
    const ALL: [(Self, &str); 8] = [
        (Self::ReadWrite, "read_write"),
        (Self::ReadOnly, "read_only"),
        (Self::Feed, "feed"),
        (Self::Grpc, "grpc"),
        (Self::Http, "http"),
        (Self::Mysqld, "mysqld"),
        (Self::Gate, "gate"),
        (Self::ReadWriteSplit, "read_write_split"),
    ];
}

/// Run a demo cluster on this machine, or test a program against its faults.
///
/// Finds a MySQL installation, or downloads one into the cache directory on first use. Then starts
/// each node as a separate process and prints the addresses to connect to. The data is kept for the
/// next run.
///
/// With a program after `--`, starts a throwaway cluster on free ports instead, and injects faults until the program
/// exits. The data is kept only with --dir. The exit code is 3 if the program failed, 4 if an invariant is broken, 5 if
/// the cluster failed, and 6 if a requested fault did not hit the primary while the program was working.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct DemoArgs {
    #[command(subcommand)]
    command: Option<commands::DemoCommand>,
    /// Number of nodes. A majority must be running, so an odd number is recommended.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub(crate) nodes: u16,
    /// Directory for the demo's data and config files [default: quorate/demo in $XDG_STATE_HOME or
    /// ~/.local/state].
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    /// Node i uses the ports from BASE_PORT + 10*i: +0 read-write, +1 read-only, +2 feed, +3 gRPC,
    /// +4 HTTP, +5 mysqld, +6 gate, +8 read/write split. BASE_PORT itself leads to any working node.
    #[arg(long, default_value_t = 7000, value_parser = clap::value_parser!(u16).range(1..=65000))]
    pub(crate) base_port: u16,
    /// Path to the mysqld binary [default: search PATH, then the cache directory, otherwise
    /// download it].
    #[arg(long, env = "QUORATE_MYSQLD", value_name = "PATH")]
    pub(crate) mysqld: Option<PathBuf>,
    /// Delete the data of a previous demo in the directory before starting.
    #[arg(long)]
    pub(crate) fresh: bool,
    /// Run a light load of writes and reads, so that the dashboard has something to show.
    #[arg(long)]
    load: bool,
    /// Let BASE_PORT lead to a standalone proxy, whose connections survive the loss of any node. Each node then also uses
    /// port +9.
    #[arg(long)]
    proxy: bool,
    #[command(flatten)]
    test: test_run::TestRunArgs,
}

impl DemoArgs {
    fn ids(&self) -> Vec<u16> {
        (1..=self.nodes).collect()
    }

    async fn find_mysql(&self) -> anyhow::Result<MysqlInstallation> {
        let options = InstallationSearchOptions {
            explicit: self.mysqld.clone(),
            cache: default_cache(),
        };
        let mysql = find_or_fetch(&options, &|line| println!("  {line}"))
            .await
            .context("failed to find or download MySQL")?;
        println!(
            "MySQL {} in {}",
            mysql.version,
            mysql.mysqld_path().display()
        );
        Ok(mysql)
    }
}

pub(crate) async fn run(mut args: DemoArgs) -> anyhow::Result<()> {
    match args.command.take() {
        Some(command) => commands::run(command).await,
        None if args.test.program.is_empty() => Box::pin(interactive::run(&args)).await,
        None => Box::pin(test_run::run(args)).await,
    }
}

/// Returns the path from which this binary was started, even if a build has replaced the file since.
fn own_binary() -> anyhow::Result<PathBuf> {
    let binary = std::env::current_exe().context("failed to locate the quorate binary")?;
    Ok(crate::machine::process::strip_deleted_suffix(binary))
}

async fn listen_on(port: u16) -> std::io::Result<Listener> {
    TokioNet
        .listen(&Endpoint::Tcp(format!("127.0.0.1:{port}")))
        .await
}

/// Checks that every port is free before any node is started, to avoid starting only part of a
/// cluster.
async fn ensure_ports_free(base: u16, ids: &[u16], demo_dir: &DemoDir) -> anyhow::Result<()> {
    let mut unavailable = Vec::new();
    for id in ids {
        for (purpose, name) in PortKind::ALL {
            // mysqld outlives a killed node and keeps its port. The restarted node adopts or kills
            // it.
            if purpose == PortKind::Mysqld && demo_dir.running_mysqld_pid(*id).is_some() {
                continue;
            }
            if let Err(error) = listen_on(NodePorts::for_node(base, *id).number(purpose)).await {
                unavailable.push(format!("  node {id}, {name}: {error}"));
            }
        }
    }
    if !unavailable.is_empty() {
        bail!(
            "failed to listen on these ports:\n{}\nIs another demo running? If not, choose other \
             ports with --base-port.",
            unavailable.join("\n")
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_net::{Net, TokioNet};

    use super::{DemoDir, NodePorts, PortKind, ensure_ports_free};

    #[test]
    fn port_layout_is_stable() {
        let node_2 = NodePorts::for_node(7000, 2);
        let numbers = PortKind::ALL.map(|(purpose, _)| node_2.number(purpose));
        assert_eq!(numbers, [7020, 7021, 7022, 7023, 7024, 7025, 7026, 7028]);
    }

    #[tokio::test]
    async fn reports_port_in_use() {
        let listener = TokioNet
            .listen(&"127.0.0.1:0".parse().unwrap())
            .await
            .unwrap();
        let port = listener.local.port().unwrap();
        // With this base port, the occupied port is node 1's read-write port.
        let home = tempfile::tempdir().unwrap();
        let demo_dir = DemoDir::open(Some(home.path()), false).unwrap();
        let error = ensure_ports_free(port - 10, &[1], &demo_dir)
            .await
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(&format!("127.0.0.1:{port}: the address is in use")),
            "{error}"
        );
    }
}
