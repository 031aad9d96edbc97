//! Tests that the status claims that the cluster survives a failure only when that is true, and
//! raises no false alarms under load.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, ClusterStatus, RowWriter, Signal, eventually};
use quorate_types::NodeId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const HEAVY_QUERIES: usize = 200;
const LOAD_DURATION: Duration = Duration::from_secs(12);

#[tokio::test(flavor = "multi_thread")]
async fn survival_is_not_promised_after_a_failure_or_during_a_repair() {
    let mut cluster = Cluster::start("status-failures", BINARY, ClusterOptions::default()).await;
    let primary = wait_until_redundant(&cluster).await;
    let replica = cluster.others(primary)[0];

    cluster.node_mut(replica).kill();
    assert_not_redundant(&cluster, &cluster.others(replica)).await;
    cluster.node_mut(replica).start(false);
    wait_until_redundant(&cluster).await;

    // A frozen node closes no connections, just like a machine that lost power.
    cluster.node(replica).signal(Signal::STOP);
    assert_not_redundant(&cluster, &cluster.others(replica)).await;
    cluster.node(replica).signal(Signal::CONT);
    wait_until_redundant(&cluster).await;

    let mut session = cluster.node(replica).root().await;
    cluster.node(replica).signal_mysqld(Signal::KILL);
    assert!(session.run("DO SLEEP(30)").await.is_err());
    // The node learns of the exit only when the kernel has finished tearing the process down.
    cluster
        .wait_for_role(replica, "repairing", "", TIMEOUT)
        .await;
    assert_not_redundant(&cluster, &[primary, cluster.others(primary)[1], replica]).await;
    let primary = wait_until_redundant(&cluster).await;

    cluster.node_mut(primary).kill();
    assert_not_redundant(&cluster, &cluster.others(primary)).await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn overloaded_primary_stays_healthy_while_it_commits() {
    let options = ClusterOptions {
        mysqld_extra: vec!["--max_connections=500".to_owned()],
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("status-overload", BINARY, options).await;
    // A new replica stops its applier briefly to change this setting, and is unhealthy meanwhile.
    for id in cluster.others(cluster.wait_for_primary(TIMEOUT).await) {
        let mut root = cluster.node(id).root().await;
        let query = "SELECT NOT @@GLOBAL.innodb_strict_mode AND SERVICE_STATE = 'ON' \
                     FROM performance_schema.replication_applier_status";
        let is_ready = eventually(TIMEOUT, async || {
            root.value(query).await.is_ok_and(|v| v == "1")
        });
        assert!(
            is_ready.await,
            "node {id} does not apply the shared settings"
        );
    }
    let primary = wait_until_redundant(&cluster).await;
    let node = cluster.node(primary);
    RowWriter::create_table(node.ports.read_write).await;
    let writer = RowWriter::start_throttled(vec![node.ports.read_write], 4);
    writer.wait_for_more_than(20, TIMEOUT).await;
    let mut sessions = Vec::new();
    for _ in 0..HEAVY_QUERIES {
        sessions.push(node.root().await);
    }
    let mut queries = JoinSet::new();
    for mut session in sessions {
        queries.spawn(async move {
            session
                .run("DO BENCHMARK(1000000000000, SHA2(RAND(), 256))")
                .await
        });
    }

    let (pid, started_at) = (node.mysqld_pid(), Instant::now());
    while started_at.elapsed() < LOAD_DURATION {
        for status in cluster.statuses().await.values() {
            assert_eq!(status.node(primary)["healthy"], true, "{status}");
            assert_eq!(status["survives"], 1, "{status}");
        }
        sleep(Duration::from_millis(100)).await;
    }
    assert!(queries.try_join_next().is_none(), "the load ended early");
    assert_eq!(node.mysqld_pid(), pid);
    let halfway = started_at + LOAD_DURATION / 2;
    assert!(writer.snapshot().first_commit_after(halfway).is_some());
    cluster.stop();
}

/// Asserts that none of `nodes` claims to survive a failure. Queries each node only once, without
/// giving it time to notice the fault.
async fn assert_not_redundant(cluster: &Cluster, nodes: &[NodeId]) {
    for id in nodes {
        let status = cluster.node(*id).status().await.expect("read the status");
        assert_eq!(status["survives"], 0, "node {id}: {status}");
    }
}

/// Waits until all nodes report that the cluster survives a failure, and returns the primary.
/// Meanwhile, no status may claim that while it lists an unhealthy node.
async fn wait_until_redundant(cluster: &Cluster) -> NodeId {
    let is_redundant = |status: &ClusterStatus| {
        let is_redundant = status["survives"] == 1;
        let all_healthy = status.nodes().iter().all(|node| node["healthy"] == true);
        assert!(all_healthy || !is_redundant, "{status}");
        is_redundant
    };
    let redundant = eventually(TIMEOUT, async || {
        let statuses = cluster.statuses().await;
        statuses
            .values()
            .filter(|status| is_redundant(status))
            .count()
            == cluster.nodes.len()
    });
    assert!(redundant.await, "{:?}", cluster.statuses().await);
    cluster.wait_for_primary(TIMEOUT).await
}
