//! Clusters and clients for tests of the proxy.

use quorate_mysqld::MysqlInstallation;
use quorate_types::NodeId;
use tempfile::TempDir;

use crate::certificates::client_port_tls_config;
use crate::cluster::Cluster;
use crate::entry_point::EntryPoint;
use crate::options::ClusterOptions;
use crate::ports::free_ports;

/// Raises the connection limit to fit a pool of 1,000 connections plus those of the sidecars.
const MAX_CONNECTIONS: &str = "--max_connections=2000";
/// Sets a drain timeout above the pause that tests allow, so that they fail if other sessions have
/// to wait for an open transaction.
const LONG_DRAIN: &str = "switchover_drain_ms = 3000\n";

impl Cluster {
    /// Starts a cluster whose client ports have a certificate, which enables session migration.
    ///
    /// The certificate and its CA are in `certs/` below the returned directory.
    pub async fn start_with_session_migration(
        name: &str,
        binary: &str,
        config: &str,
    ) -> (Self, TempDir) {
        let dir = tempfile::tempdir().expect("create a directory");
        let options = ClusterOptions {
            config: config.to_owned() + &client_port_tls_config(&dir.path().join("certs"), binary),
            mysqld_extra: vec![MAX_CONNECTIONS.to_owned()],
            timing: ClusterOptions::default().timing + LONG_DRAIN,
            relays: false,
            entry: EntryPoint::for_test(name),
            ..ClusterOptions::default()
        };
        (Self::start(name, binary, options).await, dir)
    }

    /// Starts a cluster with a read/write split port on each node. Returns the ports in the order of the nodes.
    pub async fn start_with_split_ports(name: &str, binary: &str) -> (Self, Vec<u16>, TempDir) {
        let dir = tempfile::tempdir().expect("create a directory");
        let options = ClusterOptions {
            config: client_port_tls_config(&dir.path().join("certs"), binary),
            entry: EntryPoint::for_test(name),
            ..ClusterOptions::default()
        };
        let mut cluster = Self::prepare(name, binary, options).await;
        let ports = free_ports(cluster.nodes.len());
        for (node, port) in cluster.nodes.values().zip(&ports) {
            node.add_listener("read_write_split", *port);
        }
        cluster.start_all().await;
        cluster.create_app_account().await;
        cluster.wait_for_common_character_set().await;
        (cluster, ports, dir)
    }

    /// Counts the reads on a node's split port that could go to a replica: those that did, and those that did not.
    pub async fn split_port_reads(&self, node: NodeId) -> [f64; 2] {
        let served_by = async |server| {
            let name = format!("quorate_proxy_reads_total{{server=\"{server}\"}}");
            let count = match &self.entry_proxy {
                Some(proxy) => proxy.metric(&name).await,
                None => self.node(node).metric(&name).await,
            };
            count.unwrap_or_default()
        };
        [served_by("replica").await, served_by("primary").await]
    }
}

/// Returns true if the `mysql` client can log in with the given `--ssl-mode`.
///
/// Without TLS the client never sends the password, so it succeeds only if the server has cached the account.
#[must_use]
pub fn can_log_in(
    mysql: &MysqlInstallation,
    login: (&str, &str),
    port: u16,
    ssl_mode: &str,
) -> bool {
    let mut client = crate::client_tool(mysql, "mysql", login, port);
    client.arg(format!("--ssl-mode={ssl_mode}"));
    client.arg("--execute=SELECT 1");
    let output = client.output().expect("run mysql");
    print!("{}", String::from_utf8_lossy(&output.stderr));
    output.status.success()
}
