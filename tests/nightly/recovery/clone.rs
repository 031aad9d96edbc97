//! Clones run one at a time, and survive the failure of their recipient or donor.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, assert_no_clone_leftovers, assert_rows_survived,
    assert_servers_equal, make_errant, messages,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::BINARY;

/// Warnings that the injected faults cause.
const EXPECTED_WARNINGS: &[&str] = &[
    messages::CLONE_REQUIRED,
    messages::RECOVERY_REQUIRES_CLONE,
    messages::BINLOG_TRUNCATED,
    // On a loaded machine there may be an election, and promoting the donor aborts the clone.
    messages::CLONE_COPY_FAILED,
];

/// Starts a cluster under write load, and returns it with its primary. Clones are throttled, so that
/// a test can act while one is running.
async fn start_under_load(name: &str) -> (Cluster, NodeId, RowWriter) {
    let cluster = Cluster::start(name, BINARY, ClusterOptions::with_slow_clones()).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let mut sql = cluster.connect(primary).await;
    sql.run_all(&[RowWriter::CREATE_TABLE]).await;
    let writer = RowWriter::start_throttled(vec![cluster.node(primary).ports.read_write], 2);
    writer
        .wait_for_more_than(100, Duration::from_secs(20))
        .await;
    (cluster, primary, writer)
}

/// Stops the load and the cluster, after checking that every server has all acknowledged rows.
async fn verify_and_stop(cluster: Cluster, writer: RowWriter) {
    let outcomes = writer.finish().await;
    println!(
        "longest time without a commit: {:?}",
        outcomes.longest_gap()
    );
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    assert_eq!(
        cluster.unexpected_log_lines(EXPECTED_WARNINGS),
        [] as [String; 0]
    );
    cluster.stop();
}

/// If a node dies during its clone, the next node waits only until the dead node's clone permit
/// expires.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_are_cloned_one_at_a_time() {
    let (mut cluster, primary, writer) = start_under_load("both-cloned").await;
    let others = cluster.others(primary);
    let (first, second) = (others[0], others[1]);

    make_errant(cluster.node(first)).await;
    let timeout = Duration::from_secs(30);
    cluster
        .wait_for_role(first, "cloning", messages::CLONE_PREPARING, timeout)
        .await;
    make_errant(cluster.node(second)).await;
    let text = format!("node {first}{}", messages::CLONE_QUEUED);
    cluster
        .wait_for_role(second, "cloning", &text, timeout)
        .await;
    cluster.node_mut(first).kill();
    let started = Instant::now();
    let timeout = Duration::from_secs(60);
    let text = format!("{}{primary}", messages::CLONE_FROM_NODE);
    cluster
        .wait_for_role(second, "cloning", &text, timeout)
        .await;
    println!(
        "the dead node's clone permit expired after {:?}",
        started.elapsed()
    );
    cluster.wait_for_role(second, "replica", "", timeout).await;

    cluster.node_mut(first).start(false);
    cluster.wait_until_healthy(2 * timeout).await;
    for node in others {
        assert_no_clone_leftovers(cluster.node(node));
    }
    verify_and_stop(cluster, writer).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clone_restarts_after_recipient_or_donor_fails() {
    let (mut cluster, primary, writer) = start_under_load("interrupted-clone").await;
    let others = cluster.others(primary);
    let (recipient, donor) = (others[0], others[1]);

    make_errant(cluster.node(recipient)).await;
    wait_for_clone_progress(&cluster, recipient, donor).await;
    cluster.node_mut(recipient).kill();
    let orphan = cluster.node(recipient).cloning_mysqld_pid();
    assert!(
        orphan.is_some(),
        "the cloning mysqld did not outlive its sidecar"
    );
    cluster.node_mut(recipient).start(false);
    wait_for_clone_progress(&cluster, recipient, donor).await;
    assert_ne!(
        cluster.node(recipient).cloning_mysqld_pid(),
        orphan,
        "the clone was not restarted with a new mysqld"
    );

    // The cluster keeps its quorum, because the primary and the recipient still vote.
    cluster.kill_node(donor).await;
    wait_for_clone_progress(&cluster, recipient, primary).await;
    let timeout = Duration::from_secs(60);
    cluster
        .wait_for_role(recipient, "replica", "", timeout)
        .await;
    assert_no_clone_leftovers(cluster.node(recipient));

    cluster.node_mut(donor).start(false);
    cluster.wait_until_healthy(timeout).await;
    verify_and_stop(cluster, writer).await;
}

/// Waits until the recipient reports that it is partway through copying data from `donor`.
async fn wait_for_clone_progress(cluster: &Cluster, recipient: NodeId, donor: NodeId) {
    let text = format!("{}{donor}: ", messages::CLONE_FROM_NODE);
    let timeout = Duration::from_secs(60);
    let message = cluster
        .wait_for_role(recipient, "cloning", &text, timeout)
        .await;
    println!("node {recipient}: {message}");
}
