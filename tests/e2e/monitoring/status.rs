//! The status and the metrics report a failed node, and its return.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, NodeProcess, eventually};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);

async fn wait_until_survives(node: &NodeProcess, failures: u32) {
    let reported = eventually(TIMEOUT, async || {
        let status = node.status().await;
        status.is_some_and(|status| status["survives"] == failures)
            && node.metric("quorate_survives").await == Some(failures.into())
    });
    assert!(reported.await, "`survives` is not {failures}");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_replica_is_reported() {
    let mut cluster = Cluster::start("status", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let [failed, other] = cluster.others(primary)[..] else {
        panic!("expected three nodes");
    };
    wait_until_survives(cluster.node(other), 1).await;

    cluster.kill_node(failed).await;
    for id in [primary, other] {
        let node = cluster.node(id);
        wait_until_survives(node, 0).await;
        let is_down = eventually(TIMEOUT, async || {
            let status = node.status().await;
            status.is_some_and(|status| status.node(failed)["role"] == "down")
                && node.metric("quorate_takes_writes").await == Some(1.0)
        });
        assert!(is_down.await, "node {id} does not report the failed node");
    }

    cluster.node_mut(failed).start(false);
    wait_until_survives(cluster.node(failed), 1).await;
    cluster.stop();
}
