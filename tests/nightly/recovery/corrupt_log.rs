//! A node with a corrupt Raft log says so, and rejoins by itself once the other nodes have a primary.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, NodeProcess, assert_servers_equal};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Inverts one byte in each 256 of sled's main file, so that the damage cannot miss the live data.
fn damage_log(node: &NodeProcess) {
    let file = node.dir.join("raft/db");
    let mut bytes = std::fs::read(&file).expect("read the log");
    bytes
        .iter_mut()
        .step_by(256)
        .for_each(|byte| *byte = !*byte);
    std::fs::write(&file, &bytes).expect("write the log");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_names_the_damage_and_rejoins_only_with_a_healthy_majority() {
    let mut cluster = Cluster::start("corrupt-log", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let others = cluster.others(primary);
    let (survivor, stopped) = (others[0], others[1]);
    let rows = [
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "INSERT INTO t VALUES (1)",
    ];
    cluster.connect(primary).await.run_all(&rows).await;
    cluster.kill_node(stopped).await;
    cluster.kill_node(primary).await;
    damage_log(cluster.node(primary));
    cluster.node_mut(primary).start(false);

    let is_named = quorate_tests::eventually(TIMEOUT, async || {
        let status = cluster.node(survivor).status().await;
        let message = status.map(|status| status.node(primary)["message"].to_string());
        message.is_some_and(|message| message.contains("corrupt"))
    });
    assert!(is_named.await, "the status does not name the damage");
    let old_dir = cluster.node(primary).dir.join("raft.old");
    let is_replaced = quorate_tests::wait_for(Duration::from_secs(4), async || old_dir.exists());
    assert!(
        !is_replaced.await,
        "the log was replaced without a majority"
    );

    cluster.node_mut(stopped).start(false);
    cluster.wait_until_healthy(2 * TIMEOUT).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let rows = cluster.connect(primary).await.rows("TABLE t").await;
    assert_eq!(rows.expect("read"), [["1"]]);
    assert!(old_dir.join("db").exists(), "the damaged log was not kept");
    cluster.stop();
}
