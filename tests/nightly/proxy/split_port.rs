//! The read/write split port sends reads to replicas, and clients notice no difference.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_mysqld::Installation;
use quorate_tests::{Cluster, Sysbench, SysbenchReport, assert_servers_equal, mysql, python_with};
use quorate_types::NodeId;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(30);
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
const COUNTED: &str = "CREATE FUNCTION app.counted(id INT) RETURNS INT \
     BEGIN INSERT INTO app.counts VALUES (id); RETURN (SELECT COUNT(*) FROM app.counts); END";
const LENGTH: Duration = Duration::from_secs(15);

async fn make_tables(cluster: &Cluster, primary: NodeId) {
    let mut root = cluster.node(primary).root().await;
    // The function must exist before the view that calls it.
    for sql in TABLES[..4].iter().chain([&COUNTED]).chain(&TABLES[4..]) {
        root.run(sql).await.expect(sql);
    }
    cluster.wait_until_whole(SOON).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_go_to_replicas_transparently() {
    let mysql = mysql().await;
    let python = python_with("connectors", &PACKAGES, "mysql.connector").await;
    let (mut cluster, ports, certs) = Cluster::start_with_split_ports("one-port", PROGRAM).await;
    let ca = certs.path().join("certs/ca.pem");
    let primary = cluster.wait_for_primary(SOON).await;
    make_tables(&cluster, primary).await;

    for (node, port) in cluster.nodes.keys().zip(&ports) {
        run_clients(&python, &mysql, *port, &ca);
        let mut root = cluster.node(primary).root().await;
        root.run("TRUNCATE app.counts").await.expect("failed to truncate the table");
        let [replica, primary] = cluster.split_port_reads(*node).await;
        println!("node {node}: {replica} reads served by replicas, {primary} by the primary");
        assert!(replica > 250.0, "too few reads on replicas: {replica}, and {primary} on the primary");
    }

    let home = cluster.others(primary)[0];
    let port = ports[usize::try_from(home.0 - 1).expect("the node ID does not fit into usize")];
    reads_go_on_through_all_changes(&mut cluster, &python, (home, port), &ca).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    assert_servers_equal(&cluster.sockets(), SOON).await;
    cluster.stop();
}

fn script(python: &Path, name: &str, port: u16, ca: &Path) -> Command {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/split_port");
    let mut command = Command::new(python);
    command.arg(folder.join(name)).arg(port.to_string()).arg(ca);
    command
}

fn run_clients(python: &Path, mysql: &Installation, port: u16, ca: &Path) {
    let client = mysql.tool("mysql");
    let done = script(python, "clients.py", port, ca)
        .arg(client.get_program())
        .args(client.get_args())
        .args(["--no-defaults", "--protocol=TCP", "--host=127.0.0.1"])
        .status()
        .expect("failed to run the client script");
    assert!(done.success(), "the client script failed on port {port}");
}

/// Asserts that clients read their own writes across a switchover, a replica crash and a primary
/// crash.
async fn reads_go_on_through_all_changes(
    cluster: &mut Cluster,
    python: &Path,
    (home, port): (NodeId, u16),
    ca: &Path,
) {
    let mut pairs = script(python, "pairs.py", port, ca)
        .stdin(Stdio::piped())
        .spawn()
        .expect("failed to start the writer script");
    let primary = cluster.wait_for_primary(SOON).await;
    let others = cluster.others(home);
    let next = others.iter().find(|node| **node != primary);
    let next = *next.expect("the cluster has no third node");
    let ordered = cluster
        .ask(next, &["switchover", "--to", &next.to_string()])
        .await;
    ordered.expect("the switchover failed");
    assert_eq!(cluster.wait_for_primary(SOON).await, next);
    cluster.wait_until_whole(SOON).await;

    // Kill the former primary, which is now a replica, and then the new primary.
    for node in [primary, next] {
        cluster.kill_node(node).await;
        let left = cluster.others(node);
        cluster.wait_for_primary_among(&left, SOON).await;
        // Let the writers run for a while without this node.
        tokio::time::sleep(Duration::from_secs(3)).await;
        cluster.node_mut(node).start(false);
        cluster.wait_until_whole(2 * SOON).await;
    }
    drop(pairs.stdin.take());
    let done = pairs.wait().expect("failed to wait for the writer script");
    assert!(done.success(), "a writer got an error or a stale read");
}

/// Measures point selects on the read-write port and on the split port. Replicas must serve nearly
/// all reads on the split port.
#[tokio::test(flavor = "multi_thread")]
async fn point_select_throughput() {
    const SCRIPT: &str = "oltp_point_select";
    let (cluster, ports, _certs) = Cluster::start_with_split_ports("one-port-rate", PROGRAM).await;
    let primary = cluster.wait_for_primary(SOON).await;
    let home = cluster.others(primary)[0];
    let split = ports[usize::try_from(home.0 - 1).expect("the node ID does not fit into usize")];
    let read_write = cluster.node(home).ports.read_write;
    cluster.remember_app().await;
    // Sysbench does not use TLS, so the proxy must learn the password from another login.
    let mysql = mysql().await;
    let mut client = mysql.tool("mysql");
    client.args(["--no-defaults", "--protocol=TCP", "--host=127.0.0.1"]);
    client.args(["--user=app", "--password=app", "--ssl-mode=REQUIRED"]);
    client.args([format!("--port={split}"), "--execute=SELECT 1".to_owned()]);
    assert!(client.status().expect("failed to run the mysql client").success());
    let log = cluster.dir.join("sysbench.log");
    Sysbench::port(read_write).await.prepare(SCRIPT, &log).await;
    for round in 0..2 {
        for (name, port) in [("read-write", read_write), ("split port", split)] {
            let sysbench = Sysbench::port(port).await;
            let (status, text) = sysbench.run(SCRIPT, LENGTH, &log).finish(SOON).await;
            let report = SysbenchReport::parse(&text);
            assert!(status.success() && report.errors_ignored == 0, "{text}");
            println!(
                "round {round}, {name}: {:.0} point selects per second, 95th percentile {} ms",
                report.transactions_per_second,
                report.percentile_ms(95.0)
            );
        }
    }
    let [replica, primary] = cluster.split_port_reads(home).await;
    println!("{replica} reads served by replicas, {primary} by the primary");
    assert!(replica > 100.0 * primary, "too few reads on replicas: {replica}, and {primary} on the \
         primary");
    cluster.stop();
}
