//! Everyday tools and drivers work with their default options, under writes, and leave the cluster as it was.

mod accounts;
mod cancel;
mod debezium;
mod filtered_replicas;
mod frameworks;
mod percona;
mod schema_changes;

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_config::Secrets;
use quorate_tests::{
    Cluster, ClusterOptions, EntryPoint, RowWriter, SqlClient, SqlError, assert_servers_equal,
    can_log_in, client_port_tls_config, free_ports, mysql,
};
use quorate_types::NodeId;
use tempfile::TempDir;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster with the `[applications]` section of `quorate init`, split ports, and a client that keeps writing.
struct ToolTestbed {
    cluster: Cluster,
    split_ports: Vec<u16>,
    writer: RowWriter,
    mysqld_pids: Vec<Option<u32>>,
    certs: TempDir,
}

impl ToolTestbed {
    /// `options.config` continues the `[applications]` section.
    async fn start(name: &str, options: ClusterOptions) -> Self {
        Self::start_with_entry(name, options, EntryPoint::for_test(name)).await
    }

    async fn start_with_entry(name: &str, options: ClusterOptions, entry: EntryPoint) -> Self {
        let certs = tempfile::tempdir().expect("failed to create a temporary directory");
        let ports = client_port_tls_config(&certs.path().join("ports"), BINARY);
        let options = ClusterOptions {
            config: format!(
                "{ports}alter_table = \"online_or_plain\"\n{}",
                options.config
            ),
            relays: false,
            entry,
            ..options
        };
        let mut cluster = Cluster::prepare(name, BINARY, options).await;
        let split_ports = free_ports(cluster.nodes.len());
        for (node, port) in cluster.nodes.values().zip(&split_ports) {
            node.add_listener("read_write_split", *port);
        }
        cluster.start_all().await;
        cluster.create_app_account().await;
        cluster.cache_app_password().await;
        cluster.wait_until_healthy(TIMEOUT).await;
        // The ports learn the password from a login over TLS, which `SqlClient` does not support.
        for port in cluster.read_write_ports() {
            assert!(can_log_in(&mysql().await, ("app", "app"), port, "REQUIRED"));
        }
        let mut sql = cluster.connect(NodeId(1)).await;
        sql.run_all(&[RowWriter::CREATE_TABLE]).await;
        Self {
            writer: RowWriter::start_throttled(cluster.read_write_ports(), 1),
            mysqld_pids: mysqld_pids(&cluster),
            cluster,
            split_ports,
            certs,
        }
    }

    async fn primary(&self) -> NodeId {
        self.cluster.wait_for_primary(TIMEOUT).await
    }

    async fn root(&self) -> SqlClient {
        self.cluster.node(self.primary().await).root().await
    }

    fn ca(&self) -> PathBuf {
        self.certs.path().join("ports/ca.pem")
    }

    async fn switch_over(&self) {
        self.cluster.wait_until_healthy(TIMEOUT).await;
        let next = self.cluster.others(self.primary().await)[0];
        self.cluster.switch_over(next).await;
        self.cluster.wait_until_healthy(TIMEOUT).await;
    }

    /// Checks that a switchover works, that the servers are equal, and that none was restarted.
    async fn finish(self) {
        self.switch_over().await;
        self.writer.finish().await;
        assert_servers_equal(&self.cluster.sockets(), TIMEOUT).await;
        assert_eq!(mysqld_pids(&self.cluster), self.mysqld_pids);
        self.cluster.stop();
    }
}

fn mysqld_pids(cluster: &Cluster) -> Vec<Option<u32>> {
    let nodes = cluster.nodes.values();
    nodes.map(quorate_tests::NodeProcess::mysqld_pid).collect()
}

fn client_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("clients/tools")
        .join(name)
}

fn feed_password(secrets: &Path) -> String {
    let secrets = Secrets::load(secrets).expect("failed to read the secrets file");
    secrets.feed.expose().to_owned()
}

fn error_code<T>(result: &Result<T, SqlError>) -> Option<u16> {
    match result {
        Err(SqlError::Server { code, .. }) => Some(*code),
        _ => None,
    }
}

/// Creates `customers`, their `orders` and the orders' `payments`. The orders exceed 8 MiB.
async fn create_shop(sql: &mut SqlClient) {
    sql.run_all(&[
        "CREATE TABLE customers (id INT PRIMARY KEY)",
        "INSERT INTO customers VALUES (1)",
        "CREATE TABLE orders (id INT PRIMARY KEY, customer INT, total INT, body TEXT, \
         CONSTRAINT buyer FOREIGN KEY (customer) REFERENCES customers (id), CONSTRAINT positive CHECK (total >= 0))",
        "INSERT INTO orders WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 49) \
         SELECT a.i * 50 + b.i, 1, b.i, REPEAT('x', 5000) FROM n a, n b",
        "CREATE TABLE payments (id INT PRIMARY KEY, paid INT, FOREIGN KEY (paid) REFERENCES orders (id))",
        "ANALYZE TABLE orders",
    ])
    .await;
}

fn always_copying() -> ClusterOptions {
    ClusterOptions {
        config: "plain_alter_max_ms = 0\n".to_owned(),
        ..ClusterOptions::default()
    }
}
