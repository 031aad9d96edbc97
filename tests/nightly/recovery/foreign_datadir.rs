//! A data directory from another node, or an older copy from the same node, is detected before mysqld starts and
//! replaced by a clone.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, assert_no_clone_leftovers, assert_rows_survived,
    assert_servers_equal, copy_dir, messages, replace_dir,
};
use quorate_types::NodeId;

use crate::BINARY;

/// Warnings that the injected faults cause.
const EXPECTED_WARNINGS: &[&str] = &[
    messages::CLONE_FOR_COPIED_DATADIR,
    messages::CLONE_FOR_DATADIR_MISMATCH,
    // The leader may choose a donor before it learns that the donor is down.
    messages::CLONE_COPY_FAILED,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_or_outdated_datadir_is_cloned() {
    let binary = BINARY;
    let mut cluster = Cluster::start("foreign-folder", binary, ClusterOptions::default()).await;
    let ports = cluster.read_write_ports();
    RowWriter::create_table(ports[0]).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let others = cluster.others(primary);
    let (node, other) = (others[0], others[1]);
    let uuid = cluster.registered_uuid(node).await;
    let writer = RowWriter::start_throttled(vec![cluster.node(primary).ports.read_write], 2);

    // Restore an older copy of the node's own data directory, after the original has been used
    // again.
    cluster.kill_node(node).await;
    let (datadir, snapshot) = (
        cluster.node(node).dir.join("mysql"),
        cluster.dir.join("image"),
    );
    copy_dir(&datadir, &snapshot);
    cluster.node_mut(node).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    cluster.kill_node(node).await;
    replace_dir(&snapshot, &datadir);
    start_and_assert_cloned(&mut cluster, node, messages::DATADIR_MISMATCH).await;

    // Install a copy of another node's data directory, as that node left it when it was killed.
    cluster.kill_node(node).await;
    cluster.kill_node(other).await;
    let copied = cluster.node(other).dir.join("mysql");
    replace_dir(&copied, &datadir);
    cluster.node_mut(other).start(false);
    let reason = format!("{}{other}", messages::DATADIR_COPIED_FROM_NODE);
    start_and_assert_cloned(&mut cluster, node, &reason).await;

    assert_eq!(
        cluster.server_uuid(node).await,
        uuid,
        "the cloned server did not get its original `server_uuid` back"
    );
    assert_ne!(cluster.server_uuid(other).await, uuid);
    let outcomes = writer.finish().await;
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    assert_eq!(
        cluster.unexpected_log_lines(EXPECTED_WARNINGS),
        [] as [String; 0]
    );
    cluster.stop();
}

/// Starts the node, and asserts that it clones its server for the given reason and becomes healthy.
async fn start_and_assert_cloned(cluster: &mut Cluster, node: NodeId, reason: &str) {
    cluster.node_mut(node).start(false);
    let timeout = Duration::from_secs(30);
    let message = cluster
        .wait_for_role(node, "cloning", reason, timeout)
        .await;
    println!("node {node}: {message}");
    let has_no_donor = message.contains(messages::CLONE_NO_DONOR);
    assert!(
        !has_no_donor,
        "the node found no donor although other nodes are running: {message}"
    );
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    assert_no_clone_leftovers(cluster.node(node));
}
