//! Tests that the bootstrap node becomes the first primary, as the manual promises, even if the
//! other servers start faster, and that no bootstrap abandons data.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, Signal, eventually};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_node_is_the_first_primary() {
    let options = ClusterOptions::default();
    let mut cluster = Cluster::prepare("first-primary", BINARY, options).await;
    let first = *cluster.nodes.keys().next().expect("the cluster has a node");
    for (id, node) in &mut cluster.nodes {
        node.start(*id == first);
    }
    let bootstrap_node = cluster.node(first);
    let started = eventually(TIMEOUT, async || bootstrap_node.mysqld_pid().is_some());
    assert!(started.await, "the bootstrap node did not start mysqld");
    bootstrap_node.signal_mysqld(Signal::STOP);
    for other in cluster.others(first) {
        cluster.wait_for_role(other, "replica", "", TIMEOUT).await;
    }
    // This is long enough for another node to take over, if it were allowed to.
    tokio::time::sleep(Duration::from_secs(3)).await;
    bootstrap_node.signal_mysqld(Signal::CONT);
    cluster.wait_until_healthy(TIMEOUT).await;
    assert_eq!(cluster.primary().await, Some(first));
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_node_bootstraps_while_a_peer_has_data() {
    let mut cluster = Cluster::start("orphaned-data", BINARY, ClusterOptions::default()).await;
    cluster.shut_down_nodes().await;
    let [first, survivor, empty] = [1, 2, 3].map(quorate_types::NodeId);
    for (id, node) in &cluster.nodes {
        std::fs::remove_dir_all(node.dir.join("raft")).unwrap();
        if *id != survivor {
            std::fs::remove_dir_all(node.dir.join("mysql")).unwrap();
        }
        let config = std::fs::read_to_string(node.config()).unwrap();
        std::fs::write(node.config(), format!("auto_bootstrap = true\n{config}")).unwrap();
    }
    for id in [survivor, empty] {
        cluster.node_mut(id).start(false);
        assert!(eventually(TIMEOUT, async || cluster.node(id).status().await.is_some()).await);
    }
    let node = cluster.node_mut(first);
    node.start(true);
    assert_eq!(node.wait_for_exit(TIMEOUT).await, Some(false));
    node.start(false);
    node.wait_for_log("the peer has data").await;
    cluster.stop();
}
