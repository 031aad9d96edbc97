//! All nodes are killed at once under load. Every acknowledged commit survives, even if one node never returns.

use std::path::PathBuf;
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, RowReader, RowWriter, Signal, assert_rows_survived,
    assert_servers_equal, wait_for,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::BINARY;

const CLIENTS: u64 = 6;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_commits_survive() {
    let binary = BINARY;
    let mut cluster = Cluster::start("crash-of-all", binary, ClusterOptions::default()).await;
    let read_write = cluster.read_write_ports();
    RowWriter::create_table(read_write[0]).await;
    let ports = [read_write.clone(), cluster.read_only_ports()].concat();
    let reader = RowReader::start(&ports, &cluster.sockets());
    let writer = RowWriter::start(read_write, CLIENTS);
    let nodes: Vec<NodeId> = cluster.nodes.keys().copied().collect();

    tokio::time::sleep(Duration::from_secs(2)).await;
    kill_all(&mut cluster);
    let restarted_at = Instant::now();
    for id in &nodes {
        cluster.node_mut(*id).start(false);
    }
    wait_for_first_commit(&writer, restarted_at, "all three nodes").await;
    cluster.wait_until_healthy(RECOVERY_TIMEOUT).await;
    println!("healthy again after {:?}", restarted_at.elapsed());

    tokio::time::sleep(Duration::from_secs(2)).await;
    // The primary is the worst node to lose, because the others may not have applied all its
    // transactions.
    let missing = cluster.wait_for_primary(Duration::from_secs(10)).await;
    kill_all(&mut cluster);
    let restarted_at = Instant::now();
    let returning = cluster.others(missing);
    for id in &returning {
        cluster.node_mut(*id).start(false);
    }
    wait_for_first_commit(&writer, restarted_at, "two of three nodes").await;

    tokio::time::sleep(Duration::from_secs(1)).await;
    let outcomes = writer.finish().await;
    let seen = reader.finish().await;
    let sockets: Vec<PathBuf> = returning
        .iter()
        .map(|id| cluster.node(*id).socket())
        .collect();
    assert_servers_equal(&sockets, Duration::from_secs(30)).await;
    assert_rows_survived(&sockets, &outcomes, &seen).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

/// Kills every process of the cluster before any of them can notice that another has exited.
fn kill_all(cluster: &mut Cluster) {
    for node in cluster.nodes.values() {
        node.signal(Signal::KILL);
    }
    for node in cluster.nodes.values() {
        node.signal_mysqld(Signal::KILL);
    }
    for node in cluster.nodes.values_mut() {
        node.kill();
    }
}

async fn wait_for_first_commit(writer: &RowWriter, restarted_at: Instant, label: &str) {
    let mut first = None;
    wait_for(RECOVERY_TIMEOUT, async || {
        first = writer.snapshot().first_commit_after(restarted_at);
        first.is_some()
    })
    .await;
    let first =
        first.unwrap_or_else(|| panic!("{label} did not commit within {RECOVERY_TIMEOUT:?}"));
    println!("{label}: first new commit {first:?} after the restart");
}
