//! Tests membership changes under write load.
//!
//! A fourth node is added as a learner and promoted. Then a replica is removed, and finally the
//! primary. The leader is killed during the promotion and during the first removal. No commit is
//! lost, and removed nodes neither serve clients nor disturb the cluster.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, NodeProcess, RowWriter, Signal, SqlClient, assert_rows_survived,
    assert_servers_equal, eventually, messages,
};
use quorate_types::NodeId;

use crate::BINARY;

const CLIENTS: u64 = 4;
const NEW_NODE: NodeId = NodeId(4);
const PROMOTE_ARGS: [&str; 4] = ["members", "promote", "--id", "4"];

/// The warnings that the nodes are expected to log because of the faults in this test.
const EXPECTED_WARNINGS: &[&str] = &[
    messages::NODE_FENCED,
    messages::PEER_REJECTED_BY_ID,
    messages::PEER_REJECTED_BY_RAFT_DIR,
    messages::NODE_HAS_NO_VOTE,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_survive_load_and_kills() {
    let mut cluster = Cluster::start("members", BINARY, ClusterOptions::default()).await;
    let ports = cluster.read_write_ports();
    RowWriter::create_table(ports[0]).await;
    let writer = RowWriter::start_throttled(ports, CLIENTS);

    add_learner(&mut cluster).await;
    promote_during_kill(&mut cluster).await;
    let mut removed = vec![remove_during_kill(&mut cluster).await];

    // Move the new node to other ports. The other nodes can learn its new address only from the
    // Raft log.
    cluster.change_peer_ports(NEW_NODE);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    let grpc = format!("127.0.0.1:{}", cluster.node(NEW_NODE).ports.grpc);
    let list = cluster.run_command(NEW_NODE, &["members", "list"]).await;
    let list = list.expect("list the members");
    assert!(list.contains(&grpc), "{grpc} is missing from {list}");

    removed.push(remove_primary(&mut cluster).await);
    let outcomes = writer.finish().await;
    let longest = outcomes.longest_gap();
    println!("longest gap between commits: {longest:?}");
    assert_eq!(cluster.sockets().len(), 2);
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;

    // A removed node can rejoin only by being added again.
    let rejoining = removed.remove(0);
    let id = rejoining.id;
    cluster.nodes.insert(id, rejoining);
    add_member(&cluster, NEW_NODE, id).await;
    cluster.learners.insert(id);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    // The node missed up to 50,000 transactions, and applies about 1,700 per second on a busy
    // machine.
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(120)).await;
    assert_eq!(
        cluster.unexpected_log_lines(EXPECTED_WARNINGS),
        [] as [String; 0]
    );
    drop(removed);
    cluster.stop();
}

/// Starts an unknown node, which must wait outside the cluster. Once added, it must become a
/// learner and serve reads.
async fn add_learner(cluster: &mut Cluster) {
    cluster.add_node(NEW_NODE);
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let via = cluster.others(primary)[0];
    cluster
        .node(NEW_NODE)
        .wait_for_log(messages::NODE_NOT_ADDED)
        .await;
    let refused = cluster.run_command(via, &PROMOTE_ARGS).await;
    let refused = refused.expect_err("promoting a non-member fails");
    assert!(
        refused.contains("node 4") && refused.contains(messages::NOT_A_MEMBER),
        "{refused}"
    );
    add_member(cluster, via, NEW_NODE).await;
    cluster.learners.insert(NEW_NODE);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    assert_eq!(
        raft_role(cluster, NEW_NODE).await.as_deref(),
        Some("learner")
    );
    let port = cluster.node(NEW_NODE).ports.read_only;
    // Retry, because the learner may not have applied the account and the table yet.
    let mut result = Ok(());
    let reads = eventually(Duration::from_secs(20), async || {
        let session = SqlClient::connect(port).await;
        result = match session {
            Ok(mut session) => session.run("SELECT COUNT(*) FROM app.written").await,
            Err(error) => Err(error),
        };
        result.is_ok()
    });
    assert!(reads.await, "{result:?}");
}

/// Runs a membership command and kills the leader in the middle of it. A retry must then succeed,
/// or fail with the message `already_done`, which means that the change has already taken effect.
async fn run_while_killing_leader(
    cluster: &mut Cluster,
    via: NodeId,
    args: &[&str],
    already_done: &str,
) {
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let (first, ()) = tokio::join!(cluster.run_command(via, args), async {
        tokio::time::sleep(Duration::from_millis(15)).await;
        cluster.node(primary).signal(Signal::KILL);
    });
    println!("{args:?} while node {primary} was killed: {first:?}");
    cluster.node_mut(primary).kill();
    cluster.node_mut(primary).start(false);
    let done = eventually(Duration::from_secs(60), async || {
        let result = cluster.run_command(via, args).await;
        result.is_ok() || result.is_err_and(|error| error.contains(already_done))
    });
    assert!(done.await, "{args:?} never completed");
}

async fn promote_during_kill(cluster: &mut Cluster) {
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let via = cluster.others(primary)[0];
    run_while_killing_leader(cluster, via, &PROMOTE_ARGS, messages::ALREADY_A_VOTER).await;
    cluster.learners.clear();
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
}

/// Removes one of the original replicas while the leader is killed, and checks that it stays fenced
/// after a restart. Returns the removed node.
async fn remove_during_kill(cluster: &mut Cluster) -> NodeProcess {
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let mut others = cluster.others(primary).into_iter();
    let old = others
        .find(|id| *id != NEW_NODE)
        .expect("find an original replica");
    let via = others.next().expect("find another replica");
    let id = old.to_string();
    let remove = ["members", "remove", "--id", &id];
    run_while_killing_leader(cluster, via, &remove, messages::NOT_A_MEMBER).await;
    assert_fenced(cluster, old).await;
    cluster.node_mut(old).kill();
    cluster.node_mut(old).start(false);
    assert_fenced(cluster, old).await;
    let removed = cluster.nodes.remove(&old).expect("the node exists");
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    removed
}

/// Removes the primary, which must switch over first. Returns the removed node.
async fn remove_primary(cluster: &mut Cluster) -> NodeProcess {
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let id = primary.to_string();
    let remove = ["members", "remove", "--id", &id];
    let result = cluster.run_command(primary, &remove).await;
    println!("removal of the primary: {result:?}");
    assert!(result.is_ok(), "{result:?}");
    assert_fenced(cluster, primary).await;
    let removed = cluster.nodes.remove(&primary).expect("the node exists");
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    let new_primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let list = cluster.run_command(new_primary, &["members", "list"]).await;
    let list = list.expect("list the members");
    println!("{list}");
    assert_eq!(list.matches("removed").count(), 2, "{list}");
    removed
}

fn addresses(grpc: u16, gate: u16) -> (String, String) {
    (format!("127.0.0.1:{grpc}"), format!("127.0.0.1:{gate}"))
}

/// Adds node `id` through node `at`, and checks that adding it a second time fails.
async fn add_member(cluster: &Cluster, at: NodeId, id: NodeId) {
    let ports = cluster.node(id).ports;
    let (grpc, gate) = addresses(ports.grpc, ports.gate);
    let number = id.to_string();
    let args = [
        "members", "add", "--id", &number, "--grpc", &grpc, "--gate", &gate,
    ];
    cluster.run_command(at, &args).await.expect("add the node");
    let again = cluster.run_command(at, &args).await;
    let again = again.expect_err("adding a member twice fails");
    assert!(again.contains(messages::ALREADY_A_MEMBER), "{again}");
}

/// Returns a node's Raft role according to its own status.
async fn raft_role(cluster: &Cluster, id: NodeId) -> Option<String> {
    let status = cluster.node(id).status().await?;
    Some(status.node(id)["raft"].as_str()?.to_owned())
}

/// Asserts that a removed node reports its removal, and serves neither writes nor reads.
async fn assert_fenced(cluster: &Cluster, id: NodeId) {
    let timeout = Duration::from_secs(20);
    cluster
        .wait_for_role(id, "fenced", messages::NODE_REMOVED, timeout)
        .await;
    let ports = cluster.node(id).ports;
    // Probe both ports concurrently, because each one makes a client wait for ten seconds before
    // refusing it.
    let try_query = async |port| {
        let mut sql = SqlClient::connect(port).await?;
        sql.run_within("SELECT 1", Duration::from_secs(5)).await
    };
    let (writes, reads) = tokio::join!(try_query(ports.read_write), try_query(ports.read_only));
    assert!(writes.is_err(), "node {id} serves writes");
    assert!(reads.is_err(), "node {id} serves reads");
}
