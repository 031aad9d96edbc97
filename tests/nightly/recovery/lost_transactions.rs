//! A former primary that lost its last transactions in a power loss, from both engine and binlog, gets them back from
//! the feed.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, assert_rows_survived, assert_servers_equal, copy_dir,
    eventually, replace_dir,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const LOAD_DURATION: Duration = Duration::from_secs(1);
/// The name of the marker file in the data directory, in which the node counts its starts.
const MARKER_FILE: &str = "quorate.marker";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_primary_gets_its_own_transactions_from_the_feed() {
    let mut cluster = Cluster::start("lost-tail", BINARY, ClusterOptions::default()).await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    // Take the snapshot from a replica: the data directory of a killed primary would have an
    // unaccepted tail.
    let node = cluster.others(first)[0];
    RowWriter::create_table(cluster.read_write_ports()[0]).await;
    let writer = RowWriter::start_throttled(cluster.read_write_ports(), 2);
    tokio::time::sleep(LOAD_DURATION).await;

    cluster.kill_node(node).await;
    let (datadir, snapshot) = (
        cluster.node(node).dir.join("mysql"),
        cluster.dir.join("image"),
    );
    copy_dir(&datadir, &snapshot);
    cluster.node_mut(node).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    let before = count_local_transactions(&cluster, node).await;
    make_primary(&cluster, node).await;
    tokio::time::sleep(LOAD_DURATION).await;
    let mut lost = 0;
    let wrote = eventually(TIMEOUT, async || {
        lost = count_local_transactions(&cluster, node).await - before;
        lost > 0
    });
    assert!(wrote.await, "the node committed no transaction as primary");

    // Restore the snapshot but keep the current marker, or the node would detect an outdated data
    // directory and clone.
    cluster.kill_node(node).await;
    let marker = std::fs::read(datadir.join(MARKER_FILE)).expect("failed to read the marker file");
    replace_dir(&snapshot, &datadir);
    std::fs::write(datadir.join(MARKER_FILE), marker).expect("failed to write the marker file");
    cluster.node_mut(node).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    println!("the server got {lost} of its own transactions back from the feed");

    let outcomes = writer.finish().await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    assert!(count_local_transactions(&cluster, node).await >= before + lost);
    // A clone would have logged a warning.
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

/// Returns the number of executed GTIDs that have the server's own UUID.
async fn count_local_transactions(cluster: &Cluster, node: NodeId) -> u64 {
    let mut sql = cluster.node(node).root().await;
    let uuid = sql
        .value("SELECT @@server_uuid")
        .await
        .expect("failed to read `server_uuid`");
    let set = sql.gtid_executed().await;
    let local = set
        .iter()
        .filter(|(source, _)| source.uuid.to_string() == uuid);
    local
        .map(|(_, interval)| interval.end - interval.start)
        .sum()
}

/// Requests switchovers until `node` is the primary. One may not be enough, because an election can
/// undo it.
async fn make_primary(cluster: &Cluster, node: NodeId) {
    let to = node.to_string();
    let is_primary = eventually(TIMEOUT, async || {
        // The request is refused if the node is already the primary or not yet healthy.
        let _ = cluster
            .run_command(node, &["switchover", "--to", &to])
            .await;
        cluster.primary().await == Some(node)
    })
    .await;
    assert!(is_primary, "node {node} did not become the primary");
}
