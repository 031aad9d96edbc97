//! After the permanent loss of two of three nodes, `quorate recover --force-new-cluster` turns the
//! stopped third node into a new cluster, if the operator confirms it. The other nodes can rejoin
//! only with empty directories.

use std::process::Stdio;
use std::time::Duration;

use quorate_tests::{Cluster, Options, Sql, assert_servers_equal, eventually, messages};
use quorate_types::NodeId;

use crate::PROGRAM;

/// Warnings that the injected faults cause.
const EXPECTED: &[&str] = &[messages::PEER_REJECTED];

/// Runs `quorate recover --force-new-cluster` with the node's config file. Returns whether it
/// succeeded, and its output.
async fn recover(cluster: &Cluster, id: NodeId, sure: bool) -> (bool, String) {
    let mut command = tokio::process::Command::new(PROGRAM);
    command
        .arg("recover")
        .arg("--config")
        .arg(cluster.node(id).config())
        .arg("--force-new-cluster");
    if sure {
        command.arg("--the-others-are-lost");
    }
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(Duration::from_secs(60), output).await;
    let output = output.expect("`quorate recover` timed out").expect("failed to run `quorate recover`");
    let said = [&output.stdout[..], &output.stderr[..]].concat();
    let said = String::from_utf8_lossy(&said).into_owned();
    println!("recover node {id}: {said}");
    (output.status.success(), said)
}

async fn cluster_id(cluster: &Cluster, id: NodeId) -> String {
    let mut name = String::new();
    let said = eventually(Duration::from_secs(20), async || {
        let status = cluster.node(id).status().await;
        let said = status
            .as_ref()
            .and_then(|status| status["cluster"].as_str());
        name = said.unwrap_or_default().to_owned();
        !name.is_empty()
    });
    assert!(said.await, "the status of node {id} has no cluster ID");
    name
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_node_becomes_a_new_cluster() {
    let mut cluster = Cluster::start("lone-survivor", PROGRAM, Options::default()).await;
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

    force(&mut cluster, survivor, primary, lost).await;
    let mut gone: Vec<_> = [primary, lost]
        .map(|id| cluster.nodes.remove(&id).expect("the node is not in the cluster"))
        .into();
    cluster.node_mut(survivor).start(false);
    let bound = Duration::from_secs(30);
    cluster.wait_for_role(survivor, "primary", "", bound).await;
    let new_id = cluster_id(&cluster, survivor).await;
    assert_ne!(new_id, old_id);
    let port = cluster.node(survivor).ports.read_write;
    let mut sql = Sql::port(port).await.expect("failed to open a session");
    sql.run("INSERT INTO app.kept VALUES (4)")
        .await
        .expect("the new cluster rejected a write");

    // Nodes of the old cluster must be rejected by the new one, whatever data they have.
    for mut node in gone.drain(..) {
        let id = node.id;
        node.start(false);
        cluster.nodes.insert(id, node);
    }
    let foreign = eventually(Duration::from_secs(20), async || {
        // Whichever old node becomes leader or candidate contacts the survivor, and logs its
        // rejection.
        [primary, lost].iter().any(|id| {
            let log = std::fs::read(cluster.node(*id).log()).unwrap_or_default();
            String::from_utf8_lossy(&log).contains(messages::CLUSTER_ID_MISMATCH)
        })
    });
    assert!(foreign.await, "the old nodes did not log a cluster ID mismatch");
    assert_eq!(cluster_id(&cluster, lost).await, old_id);
    sql.run("INSERT INTO app.kept VALUES (5)")
        .await
        .expect("the new cluster rejected a write after the old nodes returned");

    // With empty directories, the old nodes can join the new cluster.
    for id in [primary, lost] {
        cluster.kill_node(id).await;
    }
    for id in [primary, lost] {
        for folder in ["raft", "mysql"] {
            let folder = cluster.node(id).dir.join(folder);
            std::fs::remove_dir_all(&folder).expect("failed to remove the directory");
        }
        cluster.node_mut(id).start(false);
    }
    cluster.wait_until_whole(Duration::from_secs(90)).await;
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
    assert_eq!(cluster.unexpected_log_lines(EXPECTED), [] as [String; 0]);
    cluster.stop();
}

/// Kills the nodes one by one and forces a new cluster on the survivor. Checks that the command is
/// refused until all nodes are down and it is confirmed.
async fn force(cluster: &mut Cluster, survivor: NodeId, primary: NodeId, lost: NodeId) {
    // The command is refused while this node or one of its peers is running.
    let (done, said) = recover(cluster, survivor, true).await;
    assert!(
        !done && said.contains(messages::RECOVER_NODE_RUNNING),
        "{said}"
    );
    cluster.kill_node(survivor).await;
    let (done, said) = recover(cluster, survivor, true).await;
    assert!(
        !done && said.contains(messages::RECOVER_PEER_RUNNING),
        "{said}"
    );
    cluster.kill_node(primary).await;
    cluster.kill_node(lost).await;
    let (done, said) = recover(cluster, survivor, false).await;
    assert!(!done && said.contains(messages::NOT_CONFIRMED), "{said}");
    assert!(said.contains(messages::RECOVER_WARNING), "{said}");
    let (done, said) = recover(cluster, survivor, true).await;
    assert!(done, "{said}");
    // The command can be repeated, whether or not an earlier run was interrupted.
    let (done, said) = recover(cluster, survivor, true).await;
    assert!(done, "{said}");
}
