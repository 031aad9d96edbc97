//! Tests that two servers and a witness survive the loss of the primary, the loss of the witness,
//! and a restart of all nodes. The witness never remains the Raft leader.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, Signal, SqlClient, assert_rows_survived,
    assert_servers_equal, eventually, messages,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::BINARY;

const CLIENTS: u64 = 4;
const WITNESS: NodeId = NodeId(3);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_servers_and_a_witness_survive_any_single_failure() {
    let binary = BINARY;
    let options = ClusterOptions {
        witness: Some(WITNESS.0),
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("witness", binary, options).await;
    assert_eq!(cluster.node(WITNESS).mysqld_pid(), None);
    // The witness's ports forward clients to the other nodes.
    let ports = cluster.read_write_ports();
    RowWriter::create_table(cluster.node(WITNESS).ports.read_write).await;
    // Retry, because the replica applies the new account slightly after the witness has it in its
    // log.
    let reads = eventually(Duration::from_secs(20), async || {
        let reads = SqlClient::connect(cluster.node(WITNESS).ports.read_only).await;
        match reads {
            Ok(mut reads) => reads.run("SELECT 1").await.is_ok(),
            Err(_) => false,
        }
    });
    assert!(reads.await, "reads through the witness's port fail");
    let writer = RowWriter::start_throttled(ports, CLIENTS);

    kill_primaries(&mut cluster, &writer).await;
    // The two servers keep committing without the witness, and the witness does not become leader
    // when it returns.
    cluster.node_mut(WITNESS).kill();
    let killed_at = Instant::now();
    let committed = eventually(Duration::from_secs(10), async || {
        writer.snapshot().first_commit_after(killed_at).is_some()
    });
    assert!(committed.await, "no commit succeeded without the witness");
    cluster.node_mut(WITNESS).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;

    restart_all(&mut cluster).await;
    let statuses = cluster.statuses().await;
    assert!(
        statuses
            .values()
            .all(|status| status["leader"] != WITNESS.0)
    );

    // The witness is listed as a voter, but is refused as a switchover target.
    let list = cluster
        .run_command(WITNESS, &["members", "list"])
        .await
        .expect("list the members");
    println!("{list}");
    let is_voting_witness = |line: &str| line.contains("voter") && line.contains("witness");
    assert!(list.lines().any(is_voting_witness), "{list}");
    let refused = cluster
        .run_command(NodeId(1), &["switchover", "--to", "3"])
        .await;
    assert!(
        refused
            .unwrap_err()
            .contains(messages::NOT_A_HEALTHY_REPLICA)
    );
    let outcomes = writer.finish().await;
    println!("longest gap between commits: {:?}", outcomes.longest_gap());
    assert_eq!(cluster.sockets().len(), 2);
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

async fn kill_primaries(cluster: &mut Cluster, writer: &RowWriter) {
    for round in 1..=3 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let old = cluster.wait_for_primary(Duration::from_secs(10)).await;
        let killed_at = Instant::now();
        cluster.node(old).signal(Signal::KILL);
        cluster.node(old).signal_mysqld(Signal::KILL);
        cluster.node_mut(old).kill();
        let mut first = None;
        eventually(Duration::from_secs(30), async || {
            first = writer.snapshot().first_commit_after(killed_at);
            first.is_some()
        })
        .await;
        println!("round {round}: node {old} killed, first new commit after {first:?}");
        let first = first.expect("a commit succeeds within 30 s");
        assert!(first < Duration::from_secs(5), "{first:?}");
        let new = cluster.wait_for_primary(Duration::from_secs(10)).await;
        assert!(new != old && new != WITNESS, "node {new} is primary");
        cluster.node_mut(old).start(false);
        cluster.wait_until_healthy(Duration::from_secs(60)).await;
    }
}

/// Kills and restarts all nodes at once. Whichever node is elected first, a node with a server must
/// end up as the leader.
async fn restart_all(cluster: &mut Cluster) {
    for id in [1, 2, 3].map(NodeId) {
        cluster.node(id).signal(Signal::KILL);
        if id != WITNESS {
            cluster.node(id).signal_mysqld(Signal::KILL);
        }
        cluster.node_mut(id).kill();
    }
    for id in [WITNESS, NodeId(1), NodeId(2)] {
        cluster.node_mut(id).start(false);
    }
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
}
