//! `quorate demo`: runs a complete cluster on this machine, in the foreground.
//!
//! The demo writes a config file for each node and starts the nodes as child processes on loopback
//! ports. It then polls their HTTP status and reports changes until it is interrupted.

mod dir;
mod nodes;
mod report;
mod scripts;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use dir::DemoDir;
use nodes::DemoNodes;
use quorate_client::output::interrupt::wait_for_interrupt;
use quorate_mysql_wire::{ConnectOptions, Connection};
use quorate_mysqld::{InstallationSearchOptions, default_cache, find_or_fetch};
use quorate_net::{Endpoint, Net, TokioNet};
use report::StartupProgress;

/// How long the cluster may take to start. Initializing the data directories takes a while on a
/// slow machine.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(180);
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
}

impl PortKind {
    /// All ports, with their names in the config file.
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

/// Run a complete demo cluster on this machine until Ctrl-C.
///
/// Finds a MySQL installation, or downloads one into the cache directory on first use. Then starts
/// each node as a separate process and prints the addresses to connect to. The data is kept for the
/// next run.
#[derive(Debug, clap::Args)]
pub(crate) struct DemoArgs {
    /// Number of nodes. A majority must be running, so an odd number is recommended.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub(crate) nodes: u16,
    /// Directory for the demo's data and config files [default: quorate/demo in $XDG_STATE_HOME or
    /// ~/.local/state].
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    /// Node i uses the ports from BASE_PORT + 10*i: +0 read-write, +1 read-only, +2 feed, +3 gRPC,
    /// +4 HTTP, +5 mysqld, +6 gate, +8 read/write split.
    #[arg(long, default_value_t = 7000, value_parser = clap::value_parser!(u16).range(1..=65000))]
    pub(crate) base_port: u16,
    /// Path to the mysqld binary [default: search PATH, then the cache directory, otherwise
    /// download it].
    #[arg(long, env = "QUORATE_MYSQLD", value_name = "PATH")]
    pub(crate) mysqld: Option<PathBuf>,
    /// Delete the data of a previous demo in the directory before starting.
    #[arg(long)]
    pub(crate) fresh: bool,
}

pub(crate) async fn run(args: DemoArgs) -> anyhow::Result<()> {
    let ids: Vec<u16> = (1..=args.nodes).collect();
    let demo_dir = DemoDir::open(args.dir.as_deref(), args.fresh)?;
    let is_new = demo_dir.is_new();
    ensure_ports_free(args.base_port, &ids, &demo_dir).await?;
    let mut progress = StartupProgress::new();

    let options = InstallationSearchOptions {
        explicit: args.mysqld.clone(),
        cache: default_cache(),
    };
    let installation = find_or_fetch(&options, &|line| println!("  {line}"))
        .await
        .context("failed to find or download MySQL")?;
    println!(
        "MySQL {} in {}",
        installation.version,
        installation.mysqld_path().display()
    );
    demo_dir.write_configs(args.base_port, &ids, args.mysqld.as_deref())?;
    let has_client = scripts::write(demo_dir.path(), args.base_port, &installation)?;

    println!(
        "Starting {} nodes in {}",
        ids.len(),
        demo_dir.path().display()
    );
    let mut nodes = DemoNodes::start(&demo_dir, &ids, is_new)?;
    let result = tokio::select! {
        biased;
        stopped = wait_for_interrupt() => stopped,
        result = await_startup_and_monitor(&args, &demo_dir, &mut nodes, &mut progress, has_client) => result,
    };
    println!("\nStopping the cluster …");
    nodes.stop().await;
    // Kills the nodes that did not stop in time.
    drop(nodes);
    for id in &ids {
        if let Some(pid) = demo_dir.running_node_pid(*id) {
            println!(
                "  node {id} is still running, because the demo did not start it. To stop it: kill \
                 {pid}"
            );
        } else if let Some(pid) = demo_dir.running_mysqld_pid(*id) {
            println!(
                "  mysqld of node {id} is still running, because its node was killed. The next \
                 start will handle it. To stop it now: kill -9 {pid}"
            );
        }
    }
    result
}

async fn await_startup_and_monitor(
    args: &DemoArgs,
    demo_dir: &DemoDir,
    nodes: &mut DemoNodes,
    progress: &mut StartupProgress,
    has_client: bool,
) -> anyhow::Result<()> {
    let deadline = tokio::time::Instant::now() + STARTUP_TIMEOUT;
    let primary = loop {
        if let Some((id, status)) = nodes.poll_exited().first().copied() {
            let log = demo_dir.node_dir(id).join("quorate.log");
            bail!(
                "node {id} exited ({status}) during cluster startup; see {}",
                log.display()
            );
        }
        let statuses = report::fetch_all(args.base_port, args.nodes).await;
        progress.show(&statuses);
        if let Some(primary) = report::primary_if_all_healthy(&statuses) {
            break primary;
        }
        if tokio::time::Instant::now() > deadline {
            let timeout_secs = STARTUP_TIMEOUT.as_secs();
            bail!(
                "the cluster did not start within {timeout_secs} s; see the logs in {}",
                demo_dir.path().display()
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    progress.finish();
    create_demo_accounts(&demo_dir.node_dir(primary).join("mysql.sock")).await?;
    report::print_endpoints(args, primary, demo_dir.path(), has_client);
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        for (id, status) in nodes.poll_exited() {
            println!(
                "Node {id} exited ({status}). The demo does not restart nodes. To restart it:"
            );
            println!("  ./quorate node --config n{id}/node.toml");
        }
        progress.show_changes(&report::fetch_all(args.base_port, args.nodes).await);
    }
}

/// Creates the demo's databases and users on the primary, from where they are replicated. They
/// already exist if the demo has run before.
async fn create_demo_accounts(socket: &std::path::Path) -> anyhow::Result<()> {
    let create = async {
        let io = TokioNet.connect(&Endpoint::Unix(socket.to_owned())).await?;
        let options = ConnectOptions {
            user: "root".to_owned(),
            secure_transport: true,
            ..ConnectOptions::default()
        };
        let mut connection = Connection::connect(io, &options).await?;
        for (name, password) in [("app", "app"), ("drill", scripts::DRILL_PASSWORD)] {
            for statement in [
                format!("CREATE DATABASE IF NOT EXISTS {name}"),
                format!("CREATE USER IF NOT EXISTS {name}@'%' IDENTIFIED BY '{password}'"),
                format!("GRANT ALL ON {name}.* TO {name}@'%'"),
            ] {
                connection.execute(&statement).await?;
            }
        }
        connection.close().await?;
        anyhow::Ok(())
    };
    tokio::time::timeout(Duration::from_secs(30), create)
        .await
        .context("timed out after 30 s waiting for a majority to commit the demo users")?
        .context("failed to create the `app` and `drill` databases and users")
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
            let address = NodePorts::for_node(base, *id).address(purpose);
            if let Err(error) = TokioNet.listen(&Endpoint::Tcp(address)).await {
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
