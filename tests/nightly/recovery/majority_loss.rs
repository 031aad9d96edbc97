//! After the permanent loss of two of three nodes, `quorate recover --force-new-cluster` turns the
//! stopped third node into a new cluster, if the operator confirms it. The other nodes can rejoin
//! only with empty directories.

use std::process::Stdio;
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, SqlClient, assert_servers_equal, eventually, messages,
};
use quorate_types::NodeId;

use crate::BINARY;

/// Warnings that the injected faults cause.
const EXPECTED_WARNINGS: &[&str] = &[messages::PEER_REJECTED];

/// Runs `quorate recover --force-new-cluster` with the node's config file. Returns whether it
/// succeeded, and its output.
async fn recover(cluster: &Cluster, id: NodeId, confirmed: bool) -> (bool, String) {
    let mut command = tokio::process::Command::new(BINARY);
    command
        .arg("recover")
        .arg("--config")
        .arg(cluster.node(id).config())
        .arg("--force-new-cluster");
    if confirmed {
        command.arg("--confirm-others-lost");
    }
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(Duration::from_secs(60), output).await;
    let output = output
        .expect("`quorate recover` timed out")
        .expect("failed to run `quorate recover`");
    let text = [&output.stdout[..], &output.stderr[..]].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    println!("recover node {id}: {text}");
    (output.status.success(), text)
}

async fn cluster_id(cluster: &Cluster, id: NodeId) -> String {
    let mut name = String::new();
    let reported = eventually(Duration::from_secs(20), async || {
        let status = cluster.node(id).status().await;
        let reported = status
            .as_ref()
            .and_then(|status| status["cluster"].as_str());
        name = reported.unwrap_or_default().to_owned();
        !name.is_empty()
    });
    assert!(reported.await, "the status of node {id} has no cluster ID");
    name
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_node_becomes_a_new_cluster() {
    let mut cluster = Cluster::start("lone-survivor", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let old_id = cluster_id(&cluster, primary).await;
    let mut sql = cluster.node(primary).root().await;
    sql.run("CREATE TABLE app.kept (id INT PRIMARY KEY)")
        .await
        .expect("failed to create the table");
    sql.run("INSERT INTO app.kept VALUES (1), (2), (3)")
        .await
        .expect("failed to insert the rows");
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(20)).await;
    let [survivor, lost] = cluster.others(primary)[..] else {
        panic!("expected a cluster of three nodes")
    };

    force_new_cluster(&mut cluster, survivor, primary, lost).await;
    let mut old_nodes: Vec<_> = [primary, lost]
        .map(|id| {
            cluster
                .nodes
                .remove(&id)
                .expect("the node is not in the cluster")
        })
        .into();
    cluster.node_mut(survivor).start(false);
    let timeout = Duration::from_secs(30);
    cluster
        .wait_for_role(survivor, "primary", "", timeout)
        .await;
    let new_id = cluster_id(&cluster, survivor).await;
    assert_ne!(new_id, old_id);
    let port = cluster.node(survivor).ports.read_write;
    let mut sql = SqlClient::connect(port)
        .await
        .expect("failed to open a session");
    sql.run("INSERT INTO app.kept VALUES (4)")
        .await
        .expect("the new cluster rejected a write");

    // Nodes of the old cluster must be rejected by the new one, whatever data they have.
    for mut node in old_nodes.drain(..) {
        let id = node.id;
        node.start(false);
        cluster.nodes.insert(id, node);
    }
    wait_for_cluster_id_mismatch(&cluster, [primary, lost]).await;
    assert_eq!(cluster_id(&cluster, lost).await, old_id);
    sql.run("INSERT INTO app.kept VALUES (5)")
        .await
        .expect("the new cluster rejected a write after the old nodes returned");

    // With empty directories, the old nodes can join the new cluster.
    rejoin_with_empty_dirs(&mut cluster, [primary, lost]).await;
    assert_eq!(cluster_id(&cluster, lost).await, new_id);
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    // This session was opened when the cluster had one voter, and must have survived the growth to
    // three.
    let rows = sql
        .rows("SELECT id FROM app.kept ORDER BY id")
        .await
        .expect("failed to read the rows");
    let expected: Vec<Vec<String>> = (1..=5).map(|id| vec![id.to_string()]).collect();
    assert_eq!(rows, expected);
    assert_eq!(
        cluster.unexpected_log_lines(EXPECTED_WARNINGS),
        [] as [String; 0]
    );
    cluster.stop();
}

/// Waits until one of the old nodes logs a cluster ID mismatch.
async fn wait_for_cluster_id_mismatch(cluster: &Cluster, old_nodes: [NodeId; 2]) {
    let is_rejected = eventually(Duration::from_secs(20), async || {
        // Whichever old node becomes leader or candidate contacts the survivor, and logs its
        // rejection.
        old_nodes.iter().any(|id| {
            let log = std::fs::read(cluster.node(*id).log()).unwrap_or_default();
            String::from_utf8_lossy(&log).contains(messages::CLUSTER_ID_MISMATCH)
        })
    });
    assert!(
        is_rejected.await,
        "the old nodes did not log a cluster ID mismatch"
    );
}

/// Kills the old nodes, restarts them without their Raft and data directories, and waits until the
/// cluster is healthy.
async fn rejoin_with_empty_dirs(cluster: &mut Cluster, old_nodes: [NodeId; 2]) {
    for id in old_nodes {
        cluster.kill_node(id).await;
    }
    for id in old_nodes {
        for dir in ["raft", "mysql"] {
            let dir = cluster.node(id).dir.join(dir);
            std::fs::remove_dir_all(&dir).expect("failed to remove the directory");
        }
        cluster.node_mut(id).start(false);
    }
    cluster.wait_until_healthy(Duration::from_secs(90)).await;
}

/// Kills the nodes one by one and forces a new cluster on the survivor. Checks that the command is
/// refused until all nodes are down and it is confirmed.
async fn force_new_cluster(cluster: &mut Cluster, survivor: NodeId, primary: NodeId, lost: NodeId) {
    // The command is refused while this node or one of its peers is running.
    let (succeeded, output) = recover(cluster, survivor, true).await;
    assert!(
        !succeeded && output.contains(messages::RECOVER_NODE_RUNNING),
        "{output}"
    );
    cluster.kill_node(survivor).await;
    let (succeeded, output) = recover(cluster, survivor, true).await;
    assert!(
        !succeeded && output.contains(messages::RECOVER_PEER_RUNNING),
        "{output}"
    );
    cluster.kill_node(primary).await;
    cluster.kill_node(lost).await;
    let (succeeded, output) = recover(cluster, survivor, false).await;
    assert!(
        !succeeded && output.contains(messages::NOT_CONFIRMED),
        "{output}"
    );
    assert!(output.contains(messages::RECOVER_WARNING), "{output}");
    let (succeeded, output) = recover(cluster, survivor, true).await;
    assert!(succeeded, "{output}");
    // The command can be repeated, whether or not an earlier run was interrupted.
    let (succeeded, output) = recover(cluster, survivor, true).await;
    assert!(succeeded, "{output}");
}
