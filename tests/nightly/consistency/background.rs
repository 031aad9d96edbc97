//! Tests the background consistency check. It repairs a server whose data differs from that of the
//! majority, and only reports other mismatches.

use std::time::Duration;

use quorate_tests::{
    Cluster, RowWriter, SqlClient, assert_servers_equal, change_without_logging, eventually,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use super::{TIMEOUT, start, tag_datadirs, was_cloned};

const FAST_CHECK: &str = "[verify]\nevery_s = 1\nduty_percent = 30\n";
const CHECK_AGE_METRIC: &str = "quorate_consistency_check_age_seconds";
const DIFFERING_METRIC: &str = "quorate_differing_tables";
/// The test tables. `large` has enough rows to be checked in several key ranges.
const TABLES: [&str; 5] = [
    "CREATE TABLE large (id INT PRIMARY KEY, v INT)",
    "INSERT /*+ SET_VAR(cte_max_recursion_depth=20000) */ INTO large \
     WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 12000) SELECT i, 0 FROM n",
    "CREATE TABLE keyless (v INT)",
    "INSERT INTO keyless VALUES (0), (0)",
    RowWriter::CREATE_TABLE,
];

async fn start_with_tables(name: &str) -> (Cluster, NodeId) {
    let (cluster, primary) = start(name, 3, FAST_CHECK).await;
    cluster.connect(primary).await.run_all(&TABLES).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    tag_datadirs(&cluster, &[1, 2, 3].map(NodeId));
    (cluster, primary)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outvoted_replica_is_cloned_under_writes() {
    let (cluster, primary) = start_with_tables("check-replica").await;
    let [replica, other] = cluster.others(primary)[..] else {
        panic!("expected two replicas");
    };
    let writer = RowWriter::start_throttled(cluster.read_write_ports(), 2);
    wait_for_complete_pass(&cluster, other).await;
    println!(
        "longest gap between commits: {:?}",
        writer.snapshot().longest_gap()
    );
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);

    change_without_logging(
        cluster.node(replica),
        "UPDATE app.large SET v = 1 WHERE id = 11000",
    )
    .await;
    wait_for_repair(&cluster, replica).await;
    writer.finish().await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_eq!(cluster.primary().await, Some(primary));
    assert!(!was_cloned(&cluster, primary) && !was_cloned(&cluster, other));
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outvoted_primary_is_demoted_and_cloned() {
    let (cluster, primary) = start_with_tables("check-primary").await;
    // Retry, because the node quickly kills sessions that have disabled binary logging.
    let changed = eventually(TIMEOUT, async || {
        let mut root = cluster.node(primary).root().await;
        root.run("SET sql_log_bin = 0").await.is_ok()
            && root
                .run("UPDATE app.large SET v = 1 WHERE id = 1")
                .await
                .is_ok()
    });
    assert!(changed.await);
    wait_for_repair(&cluster, primary).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_ne!(cluster.wait_for_primary(TIMEOUT).await, primary);
    let mut client = cluster.connect(primary).await;
    assert_eq!(
        client
            .value("SELECT SUM(v) FROM large")
            .await
            .expect("read the sum"),
        "0"
    );
    assert!(
        cluster
            .others(primary)
            .iter()
            .all(|node| !was_cloned(&cluster, *node))
    );
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_different_results_are_only_reported() {
    let (cluster, primary) = start_with_tables("check-no-majority").await;
    let replicas = cluster.others(primary);
    tokio::join!(
        change_without_logging(cluster.node(replicas[0]), "UPDATE app.keyless SET v = 1"),
        change_without_logging(cluster.node(replicas[1]), "UPDATE app.keyless SET v = 2"),
    );
    for node in &replicas {
        wait_for_metric(&cluster, *node, DIFFERING_METRIC, 1.0).await;
    }
    wait_for_complete_pass(&cluster, primary).await;
    assert_eq!(cluster.primary().await, Some(primary));
    for (node, sum) in replicas.iter().zip(["2", "4"]) {
        let mut server = SqlClient::connect_root(&cluster.node(*node).socket())
            .await
            .expect("connect");
        assert_eq!(
            server
                .value("SELECT SUM(v) FROM app.keyless")
                .await
                .expect("read the sum"),
            sum
        );
    }
    tokio::join!(
        change_without_logging(cluster.node(replicas[0]), "UPDATE app.keyless SET v = 0"),
        change_without_logging(cluster.node(replicas[1]), "UPDATE app.keyless SET v = 0"),
    );
    for node in &replicas {
        wait_for_metric(&cluster, *node, DIFFERING_METRIC, 0.0).await;
    }
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_do_not_outvote_the_primary_in_computed_rows() {
    let (cluster, primary) = start_with_tables("check-computed").await;
    let tables = [
        "CREATE TABLE computed (id INT PRIMARY KEY, v INT, w INT AS (v + 1) STORED)",
        "CREATE TABLE parent (id INT, UNIQUE (id))",
        "CREATE TABLE child (id INT PRIMARY KEY, v INT, p INT, FOREIGN KEY (p) REFERENCES parent (id) ON UPDATE CASCADE)",
        "INSERT INTO computed (id, v) VALUES (1, 0)",
        "INSERT INTO child (id, v) VALUES (1, 0)",
        // MySQL logs this `ENUM` label as a question mark, so both replicas differ from the primary
        // without any tampering.
        "CREATE TABLE labels (id INT PRIMARY KEY, e ENUM('ok', '👍')) SELECT 1 id, '👍' e",
    ];
    cluster.connect(primary).await.run_all(&tables).await;
    wait_for_complete_pass(&cluster, primary).await;
    let replicas = cluster.others(primary);
    let update = "UPDATE app.keyless a, app.computed b, app.child c SET a.v = 1, b.v = 1, c.v = 1";
    tokio::join!(
        change_without_logging(cluster.node(replicas[0]), update),
        change_without_logging(cluster.node(replicas[1]), update),
    );
    for node in &replicas {
        wait_for_metric(&cluster, *node, DIFFERING_METRIC, 4.0).await;
    }
    wait_for_complete_pass(&cluster, primary).await;
    assert_eq!(cluster.primary().await, Some(primary));
    assert!(!was_cloned(&cluster, primary));
    cluster.stop();
}

/// Waits until `node` reports that the consistency check finished a pass at least five seconds
/// after this call.
async fn wait_for_complete_pass(cluster: &Cluster, node: NodeId) {
    let started_at = Instant::now();
    let completed = eventually(TIMEOUT, async || {
        let age = cluster
            .node(node)
            .metric(CHECK_AGE_METRIC)
            .await
            .filter(|age| *age > 0.0);
        age.is_some_and(|age| started_at.elapsed() > Duration::from_secs_f64(age + 7.0))
    });
    assert!(
        completed.await,
        "the consistency check did not complete a pass"
    );
}

async fn wait_for_metric(cluster: &Cluster, node: NodeId, name: &str, value: f64) {
    let reached = eventually(TIMEOUT, async || {
        cluster.node(node).metric(name).await == Some(value)
    });
    assert!(reached.await, "{name} of node {node} is not {value}");
}

/// Waits until `node` has been cloned, and checks that its diverged data directory was kept.
async fn wait_for_repair(cluster: &Cluster, node: NodeId) {
    let retained = cluster.node(node).dir.join("mysql.diverged");
    let is_retained = eventually(TIMEOUT, async || retained.join("test-tag").exists());
    assert!(is_retained.await, "node {node} was not repaired");
    assert!(retained.join("app/large.ibd").exists() && was_cloned(cluster, node));
    cluster.wait_until_healthy(TIMEOUT).await;
    wait_for_metric(cluster, node, DIFFERING_METRIC, 0.0).await;
}
