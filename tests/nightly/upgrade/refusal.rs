//! Nodes and proxies refuse the peers of a release before 0.5.0, and name the way to upgrade.

use std::path::Path;

use quorate_tests::{Cluster, ClusterOptions, Release, Signal, eventually, released_binary};

use super::TIMEOUT;
use crate::BINARY;

const REMEDY: &str = "or stop all nodes and start them with the new version";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_peers_are_refused_until_all_nodes_are_upgraded() {
    let old = released_binary(Release::V0_4_0).await;
    let options = ClusterOptions {
        proxies: true,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("upgrade-refusal", &old, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let upgraded = cluster.others(primary)[0];
    let node = cluster.node_mut(upgraded);
    node.signal(Signal::TERM);
    assert_eq!(node.wait_for_exit(TIMEOUT).await, Some(true));
    node.replace_binary(Path::new(BINARY));
    node.start(false);

    cluster.node(primary).wait_for_log(REMEDY).await;
    let has_remedy = eventually(TIMEOUT, async || {
        let status = cluster.node(upgraded).status().await;
        status.is_some_and(|status| status["held_up"].to_string().matches(REMEDY).count() == 2)
    });
    assert!(
        has_remedy.await,
        "the status does not name both older nodes"
    );
    let mut session = cluster.connect(primary).await;
    session
        .run_all(&["CREATE TABLE t (id INT PRIMARY KEY)"])
        .await;

    assert_proxy_logs_the_remedy(&cluster, BINARY).await;

    cluster.restart_all_with(BINARY).await;
    cluster
        .connect(upgraded)
        .await
        .run_all(&["INSERT INTO t VALUES (1)"])
        .await;
    assert_proxy_logs_the_remedy(&cluster, &old).await;
    cluster.stop();
}

async fn assert_proxy_logs_the_remedy(cluster: &Cluster, binary: &str) {
    let proxy = cluster.spawn_proxy_of(binary).await;
    let has_remedy = eventually(TIMEOUT, async || proxy.log().contains(REMEDY));
    assert!(has_remedy.await, "{}", proxy.log());
}
