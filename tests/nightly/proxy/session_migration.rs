//! Applications keep their connections and session state when the primary changes. A lost transaction is reported as
//! rolled back, and a switchover under load causes no error in a pool.

use std::path::Path;
use std::time::Duration;

use quorate_tests::{
    ClientScript, Cluster, Sysbench, SysbenchReport, assert_servers_equal, can_log_in, eventually,
    mysql, python_with,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const PACKAGES: [&str; 3] = [
    "pymysql==1.2.4",
    "cryptography",
    "mysql-connector-python==26.10.0",
];
const WEB_LOGIN: (&str, &str) = ("web", "pw");
const POOL_SIZE: usize = 1000;
/// The longest allowed write pause during a switchover, in milliseconds. The goal is 150 ms; the
/// rest is a margin for a busy machine.
const MAX_PAUSE_MS: u64 = 1000;
const KILLS: usize = 4;
const SYSBENCH_SCRIPT: &str = "oltp_write_only";
const THREADS: u32 = 64;
const SYSBENCH_DURATION: Duration = Duration::from_secs(150);

/// Covers threat A37 (the proxy repeats a statement that was already committed).
#[tokio::test(flavor = "multi_thread")]
async fn sessions_survive_primary_changes() {
    let mysql = mysql().await;
    let python = python_with("connectors", &PACKAGES, "mysql.connector").await;
    let (mut cluster, certs) = Cluster::start_with_session_migration("carried", BINARY, "").await;
    let ca = certs.path().join("certs/ca.pem");
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&[
        "CREATE TABLE app.numbered (id INT AUTO_INCREMENT PRIMARY KEY, v INT)",
        "CREATE TABLE app.pooled (id INT AUTO_INCREMENT PRIMARY KEY, writer INT, v INT)",
    ])
    .await;
    cluster.wait_until_healthy(TIMEOUT).await;

    // The clients' node stays up, while the primary role moves between the other two nodes.
    let client_node = cluster.others(primary)[0];
    let other = cluster.others(primary)[1];
    let args = [
        cluster.node(client_node).ports.read_write.to_string(),
        cluster.node(primary).ports.read_write.to_string(),
        ca.display().to_string(),
    ];
    let mut clients = ClientScript::python(&python, "session_migration/clients.py", &args);
    root.run("CREATE USER web IDENTIFIED BY 'pw'")
        .await
        .expect("failed to create the account");
    assert!(can_log_in(
        &mysql,
        WEB_LOGIN,
        cluster.node(client_node).ports.read_write,
        "REQUIRED"
    ));
    // Shortly after the TLS login, every server has cached the password.
    let read_only = cluster.nodes.values().map(|node| node.ports.read_only);
    let read_only: Vec<_> = read_only.collect();
    let is_cached = eventually(TIMEOUT, async || {
        read_only
            .iter()
            .all(|port| can_log_in(&mysql, WEB_LOGIN, *port, "DISABLED"))
    });
    assert!(is_cached.await, "a client without TLS cannot log in");
    cluster.switch_over(other).await;
    for port in cluster.read_write_ports() {
        assert!(
            can_log_in(&mysql, WEB_LOGIN, port, "DISABLED"),
            "a client without TLS cannot log in on port {port}"
        );
    }
    clients.send_line("again");
    clients.wait_until_ready();
    cluster.kill_node(other).await;
    clients.send_line("again");
    clients.wait_until_ready();
    drop(clients.finish());
    cluster.node_mut(other).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;

    check_pool_across_switchovers(&cluster, &python, client_node, &ca).await;
    check_pool_across_crashes(&mut cluster, &python, client_node, &ca).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

/// Sysbench restarts a transaction after error 1213 and aborts on any other error, so it must see
/// no other error.
#[tokio::test(flavor = "multi_thread")]
async fn sysbench_survives_primary_changes() {
    let (mut cluster, _certs) =
        Cluster::start_with_session_migration("carried-sysbench", BINARY, "").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let client_node = cluster.others(primary)[0];
    let port = cluster.node(client_node).ports.read_write;
    // Sysbench does not use TLS, so it requests an RSA public key to encrypt its password.
    let mut sysbench = Sysbench::for_port(port).await;
    sysbench
        .prepare(SYSBENCH_SCRIPT, &cluster.dir.join("prepare.log"))
        .await;
    sysbench.threads = THREADS;
    let mut running = sysbench.run(
        SYSBENCH_SCRIPT,
        SYSBENCH_DURATION,
        &cluster.dir.join("run.log"),
    );
    let started = Instant::now();
    running.wait_until_started(TIMEOUT).await;
    let mut changes = 0;
    while started.elapsed() + TIMEOUT < SYSBENCH_DURATION && !running.has_exited() {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        if primary == client_node || changes % 2 == 0 {
            let next = cluster
                .others(primary)
                .into_iter()
                .find(|node| *node != client_node);
            cluster
                .switch_over(next.expect("the cluster has no third node"))
                .await;
        } else {
            cluster.kill_node(primary).await;
            cluster
                .wait_for_primary_among(&cluster.others(primary), TIMEOUT)
                .await;
            cluster.node_mut(primary).start(false);
        }
        cluster.wait_until_healthy(2 * TIMEOUT).await;
        changes += 1;
    }
    let (status, text) = running.finish(SYSBENCH_DURATION).await;
    let report = SysbenchReport::parse(&text);
    println!(
        "{THREADS} threads ran through {changes} primary changes: {} transactions, {} retried",
        report.transactions, report.errors_ignored
    );
    assert!(status.success() && !text.contains("FATAL"), "{text}");
    assert!(changes > 2 && report.transactions > 1000, "{text}");
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
}

/// Asserts that switchovers cause no error in a busy pool, and roll back a transaction that stays
/// open too long.
async fn check_pool_across_switchovers(
    cluster: &Cluster,
    python: &Path,
    client_node: NodeId,
    ca: &Path,
) {
    let pool = start_pool(cluster, python, client_node, ca);
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut open = cluster.connect(client_node).await;
    open.run("BEGIN")
        .await
        .expect("failed to begin a transaction");
    let row = "INSERT INTO pooled (writer, v) VALUES (-1, 0)";
    open.run(row)
        .await
        .expect("failed to insert a row in the long transaction");
    for to in [cluster.others(primary)[0], primary] {
        cluster.switch_over(to).await;
        cluster.wait_until_healthy(TIMEOUT).await;
    }
    let error = open
        .run("COMMIT")
        .await
        .expect_err("the long transaction should have been rolled back");
    assert!(
        matches!(error, quorate_tests::SqlError::Server { code: 1213, .. }),
        "{error}"
    );
    let [rows, pause, longest, errors @ ..] = finish_pool(pool);
    println!(
        "{POOL_SIZE} connections ran through two switchovers: {rows} rows, longest write pause {pause} \
         ms, slowest write {longest} ms"
    );
    assert_eq!(errors, [0, 0]);
    assert!(
        pause < MAX_PAUSE_MS,
        "the switchover paused writes for too long"
    );
    assert_eq!(count_rows(cluster, client_node).await, [rows, rows]);
}

/// Asserts that a pool learns the outcome of every commit when primaries are killed: no row is lost
/// or duplicated.
async fn check_pool_across_crashes(
    cluster: &mut Cluster,
    python: &Path,
    client_node: NodeId,
    ca: &Path,
) {
    let mut sql = cluster.connect(client_node).await;
    sql.run("TRUNCATE app.pooled")
        .await
        .expect("failed to truncate the table");
    let pool = start_pool(cluster, python, client_node, ca);
    for _ in 0..KILLS {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        if primary == client_node {
            cluster.switch_over(cluster.others(client_node)[0]).await;
            continue;
        }
        cluster.kill_node(primary).await;
        cluster
            .wait_for_primary_among(&cluster.others(primary), TIMEOUT)
            .await;
        cluster.node_mut(primary).start(false);
        cluster.wait_until_healthy(TIMEOUT).await;
    }
    let [rows, _, longest, rolled_back, lost_responses] = finish_pool(pool);
    println!(
        "{POOL_SIZE} connections ran through primary crashes: {rows} rows, slowest write {longest} ms, \
         {rolled_back} transactions rolled back, {lost_responses} commits lost their response"
    );
    assert_eq!(count_rows(cluster, client_node).await, [rows, rows]);
}

fn start_pool(cluster: &Cluster, python: &Path, client_node: NodeId, ca: &Path) -> ClientScript {
    let args = [
        cluster.node(client_node).ports.read_write.to_string(),
        ca.display().to_string(),
        POOL_SIZE.to_string(),
    ];
    ClientScript::python(python, "session_migration/pool.py", &args)
}

/// Stops the pool script, and returns the five numbers that it prints.
fn finish_pool(pool: ClientScript) -> [u64; 5] {
    let summary = pool.finish();
    let numbers = summary
        .split(' ')
        .map(|field| field.parse().expect(&summary));
    numbers
        .collect::<Vec<u64>>()
        .try_into()
        .expect("expected five numbers from the pool script")
}

/// Returns the total and the distinct number of rows in `app.pooled`.
async fn count_rows(cluster: &Cluster, client_node: NodeId) -> [u64; 2] {
    let mut sql = cluster.connect(client_node).await;
    let mut counts = [0; 2];
    for (count, expression) in counts.iter_mut().zip(["*", "DISTINCT writer, v"]) {
        let found = sql
            .value(&format!("SELECT COUNT({expression}) FROM app.pooled"))
            .await;
        *count = found
            .expect("failed to count the rows")
            .parse()
            .expect("expected a number");
    }
    counts
}
