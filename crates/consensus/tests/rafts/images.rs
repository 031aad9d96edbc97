//! Tests of a node whose Raft directory is restored from a disk image or from a file copy.

use std::time::Duration;

use quorate_consensus::{FatalError, FolderState};
use quorate_types::NodeId;
use tokio::time::{Instant, sleep};

use crate::harness::{Cluster, TIMINGS, wait_until};

/// Time within which every node has reported its uptime to its peers.
const TOLD: Duration = Duration::from_millis(1500);
const PATIENCE: Duration = Duration::from_secs(20);

async fn commit(cluster: &Cluster) {
    let leader = cluster.leader().await;
    cluster.begin_epoch(leader).await;
}

/// Asserts that no leader is elected for five election timeouts.
async fn nobody_leads(cluster: &Cluster) {
    let started = Instant::now();
    while started.elapsed() < TIMINGS.election_max * 5 {
        assert_eq!(cluster.leaders(), [], "a leader was elected with the help of a stale Raft directory");
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_of_a_running_node_neither_votes_nor_leads_and_begins_anew() {
    let mut cluster = Cluster::start(3).await;
    commit(&cluster).await;
    let leader = cluster.leader().await;
    let node = cluster.others(leader)[0];
    let image = cluster.image(node);
    sleep(TOLD).await;
    commit(&cluster).await;
    cluster.crash(leader).await;
    cluster.crash(node).await;
    cluster.put_disk_back(node, image);
    cluster.restart(node).await;
    nobody_leads(&cluster).await;
    assert_eq!(cluster.node(node).folder(), FolderState::Old);
    // The directory stays stale after another restart, when the peers that detected it may be gone.
    cluster.crash(node).await;
    cluster.restart(node).await;
    assert_eq!(cluster.node(node).folder(), FolderState::Old);
    cluster.restart(leader).await;
    let why = cluster.fatal_error(node, PATIENCE).await;
    assert!(matches!(why, FatalError::OldFolder), "{why:?}");
    cluster.stop().await;
}

/// Only the crashed leader has seen what happened after the copy was taken, because the third node
/// was down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_files_counts_for_nothing_before_enough_others_were_heard() {
    let mut cluster = Cluster::start(3).await;
    commit(&cluster).await;
    let leader = cluster.leader().await;
    let [node, third] = cluster.two_others(leader);
    cluster.crash(third).await;
    let copy = cluster.copy_files(node);
    commit(&cluster).await;
    cluster.crash(leader).await;
    cluster.crash(node).await;
    cluster.put_disk_back(node, copy);
    cluster.restart(node).await;
    cluster.restart(third).await;
    nobody_leads(&cluster).await;
    assert_eq!(cluster.node(node).folder(), FolderState::Copied);
    cluster.restart(leader).await;
    commit(&cluster).await;
    cluster.stop().await;
}

/// Covers threat A43: a cluster that was moved to other disks must not treat its Raft directories
/// as stale.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_was_copied_as_a_whole_goes_on() {
    let mut cluster = Cluster::start(3).await;
    commit(&cluster).await;
    let nodes = cluster.ids();
    for node in &nodes {
        cluster.crash(*node).await;
        let copy = cluster.copy_files(*node);
        cluster.put_disk_back(*node, copy);
    }
    for node in &nodes {
        cluster.restart(*node).await;
    }
    commit(&cluster).await;
    let is_whole = |node: &NodeId| cluster.node(*node).folder() == FolderState::Whole;
    let are_whole = || nodes.iter().all(is_whole);
    wait_until(are_whole, PATIENCE, "a node's Raft directory was never confirmed as intact").await;
    cluster.stop().await;
}
