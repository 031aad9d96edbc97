//! Tests that a new node runs the same MySQL series as its peers.

use std::time::Duration;

use quorate_mysqld::{Version, default_cache};
use quorate_tests::{Cluster, ClusterOptions, NodeProcess, mysql, older_mysql};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(120);

async fn require_downloaded_mysql() {
    assert!(
        mysql().await.downloaded_dir(&default_cache()).is_some(),
        "this test needs the MySQL that Quorate downloads: unset QUORATE_MYSQLD, and remove mysqld from PATH"
    );
}

async fn wipe(cluster: &mut Cluster, id: NodeId) {
    cluster.kill_node(id).await;
    for dir in ["mysql", "raft"] {
        std::fs::remove_dir_all(cluster.node(id).dir.join(dir)).expect("wipe the node");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_copies_mysql_from_a_peer() {
    require_downloaded_mysql().await;
    let options = ClusterOptions {
        certs: true,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("mysql-copy", BINARY, options).await;
    let id = NodeId(3);
    wipe(&mut cluster, id).await;
    let cache = tempfile::tempdir().expect("create an empty cache");
    let node = cluster.node_mut(id);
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

#[tokio::test(flavor = "multi_thread")]
async fn node_downloads_only_the_series_of_its_cluster_or_its_data() {
    require_downloaded_mysql().await;
    let old = older_mysql().await;
    let options = ClusterOptions {
        certs: true,
        environment: vec![(
            "QUORATE_MYSQLD".into(),
            old.executable().display().to_string(),
        )],
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("other-series", BINARY, options).await;
    let id = NodeId(3);
    wipe(&mut cluster, id).await;
    let node = cluster.node_mut(id);
    node.environment.clear();
    // The cache has another series, and a conda client is the only source of this one.
    let cache = tempfile::tempdir().expect("create a cache");
    let (default, link) = (
        default_cache().join("mysql"),
        cache.path().join("quorate/mysql"),
    );
    std::fs::create_dir(cache.path().join("quorate")).expect("create a cache");
    std::os::unix::fs::symlink(default, link).expect("link the default download");
    node.environment
        .push(("XDG_CACHE_HOME".into(), cache.path().display().to_string()));
    assert_refuses_without_sources(node, &format!("the cluster runs {}", old.version)).await;
    assert!(!node.dir.join("mysql").exists());

    node.start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    let version = cluster
        .node(id)
        .root()
        .await
        .value("SELECT VERSION()")
        .await;
    let version = Version::parse(&version.expect("read the version")).expect("parse the version");
    assert!(version.same_series(old.version), "{version}");

    cluster.shut_down_nodes().await;
    let download = cache.path().join(format!("quorate/mysql-for-{version}"));
    std::fs::remove_file(download).expect("remove the download");
    assert_refuses_without_sources(cluster.node_mut(id), &format!("{version} wrote the data"))
        .await;
    cluster.stop();
}

/// Starts a node that can run no package manager, and asserts that it exits with `reason`.
async fn assert_refuses_without_sources(node: &mut NodeProcess, reason: &str) {
    node.environment
        .push(("PATH".into(), "/nonexistent".into()));
    node.start(false);
    assert_eq!(node.wait_for_exit(TIMEOUT).await, Some(false));
    let log = std::fs::read_to_string(node.log()).expect("read the log");
    assert!(log.contains(reason), "{log}");
    node.environment.pop();
}
