//! Tests that a node without MySQL copies the installation that its peers have downloaded.

use std::time::Duration;

use quorate_mysqld::default_cache;
use quorate_tests::{Cluster, ClusterOptions, mysql};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread")]
async fn node_copies_mysql_from_a_peer() {
    if mysql().await.downloaded_dir(&default_cache()).is_none() {
        println!("skipped: this machine has its own MySQL installation");
        return;
    }
    let options = ClusterOptions {
        certs: true,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("mysql-copy", BINARY, options).await;
    let id = NodeId(3);
    cluster.kill_node(id).await;
    let cache = tempfile::tempdir().expect("create an empty cache");
    let node = cluster.node_mut(id);
    for dir in ["mysql", "raft"] {
        std::fs::remove_dir_all(node.dir.join(dir)).expect("wipe the node");
    }
    let cache_path = cache.path().display().to_string();
    node.environment.push(("XDG_CACHE_HOME".into(), cache_path));
    node.start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    assert!(cache.path().join("quorate/mysql/usr/sbin/mysqld").exists());
    let log = std::fs::read_to_string(cluster.node(id).log()).expect("read the log");
    assert!(log.contains("copying MySQL from a peer"), "{log}");
    assert!(!log.contains("reading the package lists"), "{log}");
    cluster.stop();
}
