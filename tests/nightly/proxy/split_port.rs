//! The read/write split port sends reads to replicas, and clients notice no difference.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_mysqld::MysqlInstallation;
use quorate_tests::{
    Cluster, Sysbench, SysbenchReport, assert_servers_equal, client_tool, mysql, python_with,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const PACKAGES: [&str; 3] = [
    "pymysql==1.2.4",
    "cryptography",
    "mysql-connector-python==26.10.0",
];
/// The schema that `clients.py` uses.
const TABLES: [&str; 7] = [
    "CREATE TABLE app.notes (id INT AUTO_INCREMENT PRIMARY KEY, v INT)",
    "CREATE TABLE app.words (id INT PRIMARY KEY, word VARCHAR(9))",
    "INSERT INTO app.words VALUES (1, 'one'), (2, 'two'), (3, 'three')",
    "CREATE TABLE app.counts (id INT)",
    "CREATE VIEW app.counting AS SELECT id, app.counted(id) AS n FROM app.words",
    "GRANT ALL ON app_two.* TO app@'%'",
    "GRANT ALL ON app.* TO app@'%'",
];
const CREATE_WRITING_FUNCTION: &str = "CREATE FUNCTION app.counted(id INT) RETURNS INT \
     BEGIN INSERT INTO app.counts VALUES (id); RETURN (SELECT COUNT(*) FROM app.counts); END";
const SYSBENCH_DURATION: Duration = Duration::from_secs(15);

async fn create_schema(cluster: &Cluster, primary: NodeId) {
    let mut root = cluster.node(primary).root().await;
    // The function must exist before the view that calls it.
    for sql in TABLES[..4]
        .iter()
        .chain([&CREATE_WRITING_FUNCTION])
        .chain(&TABLES[4..])
    {
        root.run(sql).await.expect(sql);
    }
    cluster.wait_until_healthy(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_go_to_replicas_transparently() {
    let mysql = mysql().await;
    let python = python_with("connectors", &PACKAGES, "mysql.connector").await;
    let (mut cluster, ports, certs) = Cluster::start_with_split_ports("one-port", BINARY).await;
    let ca = certs.path().join("certs/ca.pem");
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    create_schema(&cluster, primary).await;

    for (node, port) in cluster.nodes.keys().zip(&ports) {
        run_clients(&python, &mysql, *port, &ca);
        let mut root = cluster.node(primary).root().await;
        root.run("TRUNCATE app.counts")
            .await
            .expect("failed to truncate the table");
        let [replica, primary] = cluster.split_port_reads(*node).await;
        println!("node {node}: {replica} reads served by replicas, {primary} by the primary");
        assert!(
            replica > 250.0,
            "too few reads on replicas: {replica}, and {primary} on the primary"
        );
    }

    let client_node = cluster.others(primary)[0];
    let port =
        ports[usize::try_from(client_node.0 - 1).expect("the node ID does not fit into usize")];
    check_reads_across_failures(&mut cluster, &python, (client_node, port), &ca).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
}

fn script_command(python: &Path, name: &str, port: u16, ca: &Path) -> Command {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/split_port");
    let mut command = Command::new(python);
    command.arg(dir.join(name)).arg(port.to_string()).arg(ca);
    command
}

fn run_clients(python: &Path, mysql: &MysqlInstallation, port: u16, ca: &Path) {
    let client = mysql.tool("mysql");
    let status = script_command(python, "clients.py", port, ca)
        .arg(client.get_program())
        .args(client.get_args())
        .args(["--no-defaults", "--protocol=TCP", "--host=127.0.0.1"])
        .status()
        .expect("failed to run the client script");
    assert!(status.success(), "the client script failed on port {port}");
}

/// Asserts that clients read their own writes across a switchover, a replica crash and a primary
/// crash.
async fn check_reads_across_failures(
    cluster: &mut Cluster,
    python: &Path,
    (client_node, port): (NodeId, u16),
    ca: &Path,
) {
    let mut writers = script_command(python, "pairs.py", port, ca)
        .stdin(Stdio::piped())
        .spawn()
        .expect("failed to start the writer script");
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let others = cluster.others(client_node);
    let next = others.iter().find(|node| **node != primary);
    let next = *next.expect("the cluster has no third node");
    let switchover = cluster
        .run_command(next, &["switchover", "--to", &next.to_string()])
        .await;
    switchover.expect("the switchover failed");
    assert_eq!(cluster.wait_for_primary(TIMEOUT).await, next);
    cluster.wait_until_healthy(TIMEOUT).await;

    // Kill the former primary, which is now a replica, and then the new primary.
    for node in [primary, next] {
        cluster.kill_node(node).await;
        let survivors = cluster.others(node);
        cluster.wait_for_primary_among(&survivors, TIMEOUT).await;
        // Let the writers run for a while without this node.
        tokio::time::sleep(Duration::from_secs(3)).await;
        cluster.node_mut(node).start(false);
        cluster.wait_until_healthy(2 * TIMEOUT).await;
    }
    drop(writers.stdin.take());
    let status = writers
        .wait()
        .expect("failed to wait for the writer script");
    assert!(status.success(), "a writer got an error or a stale read");
}

/// Measures point selects on the read-write port and on the split port. Replicas must serve nearly
/// all reads on the split port.
#[tokio::test(flavor = "multi_thread")]
async fn point_select_throughput() {
    const SCRIPT: &str = "oltp_point_select";
    let (cluster, ports, _certs) = Cluster::start_with_split_ports("one-port-rate", BINARY).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let client_node = cluster.others(primary)[0];
    let split =
        ports[usize::try_from(client_node.0 - 1).expect("the node ID does not fit into usize")];
    let read_write = cluster.node(client_node).ports.read_write;
    cluster.cache_app_password().await;
    // Sysbench does not use TLS, so the proxy must learn the password from another login.
    let mysql = mysql().await;
    let mut client = client_tool(&mysql, "mysql", ("app", "app"), split);
    client.args(["--ssl-mode=REQUIRED", "--execute=SELECT 1"]);
    assert!(
        client
            .status()
            .expect("failed to run the mysql client")
            .success()
    );
    let log = cluster.dir.join("sysbench.log");
    Sysbench::for_port(read_write)
        .await
        .prepare(SCRIPT, &log)
        .await;
    for round in 0..2 {
        for (name, port) in [("read-write", read_write), ("split port", split)] {
            let sysbench = Sysbench::for_port(port).await;
            let (status, text) = sysbench
                .run(SCRIPT, SYSBENCH_DURATION, &log)
                .finish(TIMEOUT)
                .await;
            let report = SysbenchReport::parse(&text);
            assert!(status.success() && report.errors_ignored == 0, "{text}");
            println!(
                "round {round}, {name}: {:.0} point selects per second, 95th percentile {} ms",
                report.transactions_per_second,
                report.percentile_ms(95.0)
            );
        }
    }
    let [replica, primary] = cluster.split_port_reads(client_node).await;
    println!("{replica} reads served by replicas, {primary} by the primary");
    assert!(
        replica > 100.0 * primary,
        "too few reads on replicas: {replica}, and {primary} on the \
         primary"
    );
    cluster.stop();
}
