//! A new node replays a short log, and is cloned instead of replaying a long one.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, assert_servers_equal};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(90);

#[tokio::test(flavor = "multi_thread")]
async fn new_node_is_cloned_only_if_the_log_is_long() {
    let options = ClusterOptions {
        nodes: 2,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("new-node", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.node(primary).root().await;
    sql.run("CREATE TABLE app.t (n INT PRIMARY KEY, data MEDIUMBLOB) SELECT 0 n, REPEAT('x', 1 << 19) data").await.unwrap();
    for (node, log_mib, clones) in [(NodeId(3), 1, "0"), (NodeId(4), 40, "1")] {
        sql.run_all(&vec!["UPDATE app.t SET n = n + 1"; log_mib])
            .await;
        cluster.add_learner(node).await;
        cluster.wait_until_healthy(TIMEOUT).await;
        assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
        let mut root = cluster.node(node).root().await;
        let found = root
            .value("SELECT COUNT(*) FROM performance_schema.clone_status")
            .await;
        assert_eq!(found.unwrap(), clones, "node {node}");
    }
    cluster.stop();
}
