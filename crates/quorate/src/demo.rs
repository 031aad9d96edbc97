//! `quorate demo`: a whole cluster on this machine, in the foreground.

mod folder;
mod nodes;
mod report;
mod tools;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_mysql_wire::{ConnectOptions, Connection};
use quorate_mysqld::{FindOptions, default_cache, find_or_fetch};
use quorate_net::{Endpoint, Net, TokioNet};

use crate::say::interrupt::interrupted;
use folder::Folder;
use nodes::Nodes;
use report::Progress;

/// How long the cluster may take to come up: a slow machine makes data folders first.
const START_WAIT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Where node `id` has its ports. The order is what scripts rely on.
#[derive(Clone, Copy, Debug)]
struct Ports(u16);

impl Ports {
    fn of(base: u16, id: u16) -> Self {
        Self(base + 10 * id)
    }

    fn at(self, purpose: Port) -> String {
        format!("127.0.0.1:{}", self.number(purpose))
    }

    fn number(self, purpose: Port) -> u16 {
        self.0 + purpose as u16
    }
}

/// What a port is for, as an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Port {
    ReadWrite = 0,
    ReadOnly = 1,
    Feed = 2,
    Grpc = 3,
    Http = 4,
    Mysqld = 5,
    Gate = 6,
}

impl Port {
    /// All ports, with their names in a configuration.
    const ALL: [(Self, &str); 7] = [
        (Self::ReadWrite, "read_write"),
        (Self::ReadOnly, "read_only"),
        (Self::Feed, "feed"),
        (Self::Grpc, "grpc"),
        (Self::Http, "http"),
        (Self::Mysqld, "mysqld"),
        (Self::Gate, "gate"),
    ];
}

/// Run a whole cluster on this machine, until Ctrl-C.
///
/// Finds a MySQL server, or fetches one into the cache folder the first time. Then starts the nodes,
/// each as a process of its own, and prints where to connect. The data stays for the next time.
#[derive(Debug, clap::Args)]
pub(crate) struct DemoArgs {
    /// How many nodes; a majority of them must run. Odd numbers make sense.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub(crate) nodes: u16,
    /// Where everything is kept [default: quorate/demo in $XDG_STATE_HOME or ~/.local/state].
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    /// Node i uses the ports from BASE_PORT + 10*i: +0 read-write, +1 read-only, +2 feed, +3 gRPC,
    /// +4 HTTP, +5 mysqld, +6 gate.
    #[arg(long, default_value_t = 7000, value_parser = clap::value_parser!(u16).range(1..=65000))]
    pub(crate) base_port: u16,
    /// The mysqld to run [default: the first in PATH, the cache folder; else one is fetched].
    #[arg(long, env = "QUORATE_MYSQLD", value_name = "PATH")]
    pub(crate) mysqld: Option<PathBuf>,
    /// Delete the data of an earlier demo in this folder first.
    #[arg(long)]
    pub(crate) fresh: bool,
}

pub(crate) async fn run(args: DemoArgs) -> anyhow::Result<()> {
    let ids: Vec<u16> = (1..=args.nodes).collect();
    let folder = Folder::open(args.dir.as_deref(), args.fresh)?;
    let new = folder.is_new();
    ports_are_free(args.base_port, &ids, &folder).await?;
    let mut progress = Progress::new();

    let options = FindOptions {
        explicit: args.mysqld.clone(),
        cache: default_cache(),
    };
    let installation = find_or_fetch(&options, &|line| println!("  {line}"))
        .await
        .context("get a MySQL server")?;
    println!(
        "MySQL {} in {}",
        installation.version,
        installation.program().display()
    );
    folder.write_configs(args.base_port, &ids, args.mysqld.as_deref())?;
    let has_client = tools::write(folder.path(), args.base_port, &installation)?;

    println!(
        "Starting {} nodes in {}",
        ids.len(),
        folder.path().display()
    );
    let mut nodes = Nodes::start(&folder, &ids, new)?;
    let ended = tokio::select! {
        biased;
        stopped = interrupted() => stopped,
        ended = bring_up_and_watch(&args, &folder, &mut nodes, &mut progress, has_client) => ended,
    };
    println!("\nStopping the cluster …");
    nodes.stop().await;
    // Kills those that did not stop.
    drop(nodes);
    for id in &ids {
        if let Some(process) = folder.node_runs(*id) {
            println!(
                "  node {id} runs, since the demo did not start it. To stop it: kill {process}"
            );
        } else if let Some(process) = folder.server_runs(*id) {
            println!(
                "  mysqld of node {id} runs on, since its node was killed. The next start takes care of it; to end it \
                 now: kill -9 {process}"
            );
        }
    }
    ended
}

async fn bring_up_and_watch(
    args: &DemoArgs,
    folder: &Folder,
    nodes: &mut Nodes,
    progress: &mut Progress,
    has_client: bool,
) -> anyhow::Result<()> {
    let deadline = tokio::time::Instant::now() + START_WAIT;
    let primary = loop {
        if let Some((id, status)) = nodes.newly_ended().first().copied() {
            let log = folder.node(id).join("quorate.log");
            bail!(
                "node {id} ended ({status}) while the cluster came up: see {}",
                log.display()
            );
        }
        let views = report::ask_all(args.base_port, args.nodes).await;
        progress.show(&views);
        if let Some(primary) = report::all_up(&views) {
            break primary;
        }
        if tokio::time::Instant::now() > deadline {
            let wait = START_WAIT.as_secs();
            bail!(
                "the cluster did not come up in {wait} s: see {}",
                folder.path().display()
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    progress.done();
    create_app(&folder.node(primary).join("mysql.sock")).await?;
    let ports = (args.base_port, args.nodes);
    report::print_endpoints(ports, primary, folder.path(), has_client);
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        for (id, status) in nodes.newly_ended() {
            println!("Node {id} ended ({status}). The demo does not restart it; to do so:");
            println!("  ./quorate node --config n{id}/node.toml");
        }
        progress.show_changes(&report::ask_all(args.base_port, args.nodes).await);
    }
}

/// The demo's databases and users, made on the primary so that they are replicated. In a demo that
/// was started before they are there already.
async fn create_app(socket: &std::path::Path) -> anyhow::Result<()> {
    let work = async {
        let io = TokioNet.connect(&Endpoint::Unix(socket.to_owned())).await?;
        let options = ConnectOptions {
            user: "root".to_owned(),
            secure_transport: true,
            ..ConnectOptions::default()
        };
        let mut connection = Connection::connect(io, &options).await?;
        for (name, password) in [("app", "app"), ("drill", tools::DRILL_PASSWORD)] {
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
    tokio::time::timeout(Duration::from_secs(30), work)
        .await
        .context("no majority took the demo's users within 30 s")?
        .context("make the databases and users `app` and `drill`")
}

/// Every port is tried before anything is started: half a cluster would be worse than none.
async fn ports_are_free(base: u16, ids: &[u16], folder: &Folder) -> anyhow::Result<()> {
    let mut taken = Vec::new();
    for id in ids {
        for (purpose, name) in Port::ALL {
            // A server outlives a node that was killed; the node adopts or ends it.
            if purpose == Port::Mysqld && folder.server_runs(*id).is_some() {
                continue;
            }
            let address = Ports::of(base, *id).at(purpose);
            if let Err(error) = TokioNet.listen(&Endpoint::Tcp(address)).await {
                taken.push(format!("  node {id}, {name}: {error}"));
            }
        }
    }
    if !taken.is_empty() {
        bail!(
            "these ports cannot be used:\n{}\nIs another demo running? Else choose others with \
             --base-port.",
            taken.join("\n")
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_net::{Net, TokioNet};

    use super::{Folder, Port, Ports, ports_are_free};

    #[test]
    fn ports_are_where_scripts_expect_them() {
        let node_2 = Ports::of(7000, 2);
        let numbers = Port::ALL.map(|(purpose, _)| node_2.number(purpose));
        assert_eq!(numbers, [7020, 7021, 7022, 7023, 7024, 7025, 7026]);
    }

    #[tokio::test]
    async fn a_taken_port_is_named() {
        let held = TokioNet
            .listen(&"127.0.0.1:0".parse().unwrap())
            .await
            .unwrap();
        let port = held.local.port().unwrap();
        // The held port is then node 1's read-write port.
        let home = tempfile::tempdir().unwrap();
        let folder = Folder::open(Some(home.path()), false).unwrap();
        let error = ports_are_free(port - 10, &[1], &folder)
            .await
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(&format!("127.0.0.1:{port} is in use")),
            "{error}"
        );
    }
}
