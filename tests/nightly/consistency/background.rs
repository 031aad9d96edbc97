//! Tests the background consistency check, which has a replica cloned if its data differs from the primary's.

use std::time::Duration;

use quorate_tests::{Cluster, RowWriter, assert_servers_equal, change_without_logging, eventually};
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
async fn differing_replica_is_cloned_under_writes() {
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

/// MySQL logs the rows of the failed statement, so both replicas make the same mistake.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_agree_against_the_primary_are_cloned_in_turn() {
    let (cluster, primary) = start_with_tables("check-both-replicas").await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&[
        "USE app",
        "CREATE FUNCTION f(x INT) RETURNS INT DETERMINISTIC \
         BEGIN CREATE TEMPORARY TABLE IF NOT EXISTS scratch (a INT); RETURN x; END",
        "BEGIN",
    ])
    .await;
    let failed = root
        .run("INSERT INTO large VALUES (-1, f(1)), (1, f(1))")
        .await;
    failed.expect_err("the second row is a duplicate");
    root.run_all(&["INSERT INTO large VALUES (-2, 0)", "COMMIT"])
        .await;
    let writer = RowWriter::start_throttled(cluster.read_write_ports(), 2);
    for replica in cluster.others(primary) {
        wait_for_repair(&cluster, replica).await;
    }
    writer.finish().await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_eq!(cluster.primary().await, Some(primary));
    let rows = root.rows("SELECT id FROM large WHERE id < 0").await;
    assert_eq!(rows.expect("read the rows"), [["-2"]]);
    assert!(!was_cloned(&cluster, primary));
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_primary_is_repaired_once_it_has_been_found_equal() {
    let (cluster, former) = start_with_tables("check-former-primary").await;
    let switched = cluster.run_command(former, &["switchover"]).await;
    switched.expect("switch over");
    // The pass in progress may have begun before the switchover.
    for _ in 0..2 {
        wait_for_complete_pass(&cluster, former).await;
    }
    change_without_logging(cluster.node(former), "UPDATE app.keyless SET v = 1").await;
    wait_for_repair(&cluster, former).await;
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
