//! The options with which the `mysql` client connects to the cluster.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::credentials::{connect_address, load_node_config};
use quorate_client::cluster::discovery::ClusterDiscoverySources;
use quorate_client::cluster::status;
use quorate_client::files::init_dir::ClusterConfigDirectory;
use quorate_config::Config;
use quorate_mysql_wire::ClientTls;
use quorate_net::{Endpoint, source_tls_config};
use quorate_types::SourceLogin;

/// The read-write port that `quorate init` configures.
const DEFAULT_PORT: u16 = 7010;

/// Combines the options so that the user's override those of the `connection`.
pub(crate) fn merge(connection: &[OsString], user: &[OsString]) -> Vec<OsString> {
    // The client accepts the options that select option files only before all others.
    let selects_files = |option: &&OsString| {
        let prefixes = [
            "--no-defaults",
            "--defaults-",
            "--login-path",
            "--no-login-paths",
        ];
        prefixes
            .iter()
            .any(|prefix| option.to_string_lossy().starts_with(prefix))
    };
    let (first, rest) = user.split_at(user.iter().take_while(selects_files).count());
    [first, connection, rest].concat()
}

/// Asks the node for the number of its port only if no file on this machine has it.
pub(crate) async fn read_write_address(node: &NodeAddressArgs) -> Endpoint {
    if let Some(config) = local_node_at(node) {
        return connect_address(&config.listen.read_write);
    }
    let host = node.addr.to_string();
    let host = host.rsplit_once(':').map_or("", |(host, _)| host);
    let port = match generated_port(node) {
        Some(port) => port,
        None => reported_port(node).await.unwrap_or(DEFAULT_PORT),
    };
    Endpoint::Tcp(format!("{host}:{port}"))
}

async fn reported_port(node: &NodeAddressArgs) -> Option<u16> {
    let status = status::fetch(node).await.ok()?;
    let own = status.nodes.iter().find(|it| Some(it.id) == status.node)?;
    own.read_write.parse::<Endpoint>().ok()?.port()
}

pub(crate) fn ca_file(node: &NodeAddressArgs) -> anyhow::Result<Option<PathBuf>> {
    let ca = match &node.certs {
        Some(file) if file.is_file() => load_node_config(file)?.tls.map(|tls| tls.ca),
        dir => dir.as_ref().map(|dir| dir.join("ca.pem")),
    };
    Ok(ca)
}

/// Returns the TLS settings that verify the application port at `address`.
pub(crate) fn port_tls(node: &NodeAddressArgs, address: &Endpoint) -> anyhow::Result<ClientTls> {
    let mut login = SourceLogin::default();
    // The certificate does not name loopback addresses.
    if !address.is_local() {
        let ca =
            ca_file(node)?.context("pass --certs with the directory of the cluster's ca.pem")?;
        login.ca = std::fs::read_to_string(&ca)
            .with_context(|| format!("failed to read {}", ca.display()))?;
        anyhow::ensure!(!login.ca.is_empty(), "{} is empty", ca.display());
    }
    let (config, server_name) = source_tls_config(&login, address.host().unwrap_or_default())?;
    Ok(ClientTls {
        config,
        server_name,
    })
}

pub(crate) async fn cluster_options(node: &NodeAddressArgs) -> anyhow::Result<Vec<OsString>> {
    let address = read_write_address(node).await;
    let (host, port) = address
        .host()
        .zip(address.port())
        .with_context(|| format!("{address} is not a TCP address"))?;
    let mut options = vec![
        "--protocol=TCP".into(),
        format!("--host={host}").into(),
        format!("--port={port}").into(),
    ];
    if let Some(ca) = ca_file(node)? {
        // The certificate does not name loopback addresses.
        let mode = if address.is_local() {
            "VERIFY_CA"
        } else {
            "VERIFY_IDENTITY"
        };
        options.extend([
            path_option("--ssl-ca=", &ca),
            format!("--ssl-mode={mode}").into(),
        ]);
    }
    Ok(options)
}

/// Returns the node's read-write port according to the directory of `quorate init`.
fn generated_port(node: &NodeAddressArgs) -> Option<u16> {
    let nodes = ClusterConfigDirectory::read(node.certs.as_ref()?)
        .ok()?
        .nodes;
    let generated = nodes
        .values()
        .find(|generated| generated.config.advertised.grpc == node.addr)?;
    generated.config.listen.read_write.port()
}

/// Returns the configuration of the node at this address, if that node is on this machine.
fn local_node_at(node: &NodeAddressArgs) -> Option<Config> {
    let found = ClusterDiscoverySources::from_environment().local_node_configs(true);
    let files = node
        .certs
        .iter()
        .filter(|file| file.is_file())
        .chain(&found);
    let mut configs = files.filter_map(|file| load_node_config(file).ok());
    configs.find(|config| connect_address(&config.listen.grpc) == node.addr)
}

pub(crate) fn path_option(prefix: &str, path: &Path) -> OsString {
    let mut option = OsString::from(prefix);
    option.push(path);
    option
}
