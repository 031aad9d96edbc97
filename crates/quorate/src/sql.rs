//! `quorate sql`: runs the `mysql` client against the cluster or the local server.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use quorate_backup::with_restored_server;
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::credentials::load_node_config;
use quorate_client::cluster::discovery::ClusterDiscoverySources;
use quorate_migration::{SessionFactory, zone_dependent_indexes};
use quorate_net::Endpoint;
use quorate_sql::quote;
use tokio::signal::unix::{SignalKind, signal};

use crate::machine::client_options::{cluster_options, merge, path_option};
use crate::machine::mysql_client::client_command;
use crate::machine::sessions::restored_sessions;

/// Open a MySQL shell to the cluster, or as root to the local server.
///
/// Runs the `mysql` client, which is downloaded if it is not installed. It connects to the
/// read-write port of a node, and verifies the node's certificate with the cluster's CA. For a node
/// on another machine, the port comes from the directory of `quorate init`, or is 7010. Options after `--` go to the client, and
/// override these choices.
#[derive(Debug, clap::Args)]
#[command(mut_arg("addr", |addr| addr.required(false).required_unless_present_any(["local", "config", "restored"])))]
pub(crate) struct SqlArgs {
    #[command(flatten)]
    node: Option<NodeAddressArgs>,
    /// Connect as root to the socket of this machine's server, even if the cluster is down. Use this
    /// only for administration: the socket has none of the guarantees of the ports.
    #[arg(long, conflicts_with_all = ["addr", "certs"])]
    local: bool,
    /// With --local: the node's config file [default: that of this machine's only node].
    #[arg(long, value_name = "FILE", conflicts_with = "addr", requires = "local")]
    config: Option<PathBuf>,
    /// Query the result of `quorate restore`, on a temporary read-only server whose time zone is UTC or --time-zone.
    #[arg(long, value_name = "DATADIR", conflicts_with_all = ["addr", "certs", "local"])]
    restored: Option<PathBuf>,
    /// With --restored: the time zone of the application's sessions, such as +09:00 or SYSTEM.
    #[arg(
        long,
        value_name = "ZONE",
        requires = "restored",
        allow_hyphen_values = true
    )]
    time_zone: Option<String>,
    /// Options for the `mysql` client, after `--`: -u USER -p DATABASE
    #[arg(last = true, value_name = "OPTIONS")]
    client: Vec<OsString>,
}

pub(crate) async fn run(args: &SqlArgs) -> anyhow::Result<()> {
    if let Some(datadir) = &args.restored {
        return Box::pin(query_restored(datadir, args)).await;
    }
    let connection = match &args.node {
        Some(node) => cluster_options(node).await?,
        None => local_options(args.config.as_deref())?,
    };
    let mut client = client_command("mysql").await?;
    Err(client.args(merge(&connection, &args.client)).exec())
        .context("failed to run the mysql client")
}

async fn query_restored(datadir: &Path, args: &SqlArgs) -> anyhow::Result<()> {
    let mut client = tokio::process::Command::from(client_command("mysql").await?);
    let query = async |socket: Endpoint| {
        prepare_time_zone(
            &restored_sessions(socket.clone()),
            args.time_zone.as_deref(),
        )
        .await?;
        let Endpoint::Unix(socket) = socket else {
            bail!("the server has no socket")
        };
        client.args(merge(&socket_options(&socket), &args.client));
        // Ctrl-C is meant for the client, which cancels its statement.
        let mut terminate = signal(SignalKind::terminate())?;
        let status = tokio::select! {
            biased;
            _ = terminate.recv() => bail!("interrupted"),
            status = client.kill_on_drop(true).status() => status,
        };
        let status = status.context("failed to run the mysql client")?;
        ensure!(status.success(), "the mysql client has failed");
        Ok(())
    };
    with_restored_server(datadir, query).await
}

/// Gives the server on restored data the requested zone, or warns of the indexes for which UTC may be wrong.
async fn prepare_time_zone(open: &SessionFactory, zone: Option<&str>) -> anyhow::Result<()> {
    if let Some(zone) = zone {
        let sql = format!("SET GLOBAL time_zone = {}", quote(zone));
        open().await?.run("set the time zone", &sql).await?;
        return Ok(());
    }
    for index in zone_dependent_indexes(open).await? {
        eprintln!(
            "warning: index {index} depends on the time zone, so queries can miss rows; pass --time-zone with \
             the application's zone"
        );
    }
    Ok(())
}

fn local_options(file: Option<&Path>) -> anyhow::Result<Vec<OsString>> {
    let found = ClusterDiscoverySources::from_environment().local_node_configs(true);
    let file = match (file, &found[..]) {
        (Some(file), _) => file,
        (None, [only]) => only,
        (None, []) => bail!(
            "found no node on this machine: pass --config FILE, or run the command as the node's user or in the demo's directory"
        ),
        (None, [first, ..]) => bail!(
            "this machine has several nodes: choose one, as in --config {}",
            first.display()
        ),
    };
    let config = load_node_config(file)?;
    ensure!(
        !config.witness,
        "node {} is a witness, and has no server",
        config.node
    );
    Ok(socket_options(&config.mysqld.socket))
}

fn socket_options(socket: &Path) -> Vec<OsString> {
    vec![
        "--host=localhost".into(),
        "--protocol=SOCKET".into(),
        path_option("--socket=", socket),
        "--user=root".into(),
    ]
}
