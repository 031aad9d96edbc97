//! Tests a cluster whose third node is 20 ms away and has priority 0.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, TrafficMode, assert_rows_survived, assert_servers_equal,
    eventually,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(90);
const LOCAL: [NodeId; 2] = [NodeId(1), NodeId(2)];
const REMOTE: NodeId = NodeId(3);
const LOSSES: usize = 20;

async fn start(name: &str, return_after_s: u64) -> Cluster {
    let options = ClusterOptions {
        config: format!("[placement]\nreturn_after_s = {return_after_s}\n"),
        proxies: true,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start(name, BINARY, options).await;
    set_priority(&cluster, REMOTE, 0).await;
    let delay = TrafficMode::Delay(Duration::from_millis(10));
    for local in LOCAL {
        cluster.links.set_traffic(local, REMOTE, delay);
        cluster.links.set_traffic(REMOTE, local, delay);
    }
    cluster
}

async fn set_priority(cluster: &Cluster, node: NodeId, priority: u32) {
    let command = format!("set --priority {priority}");
    cluster
        .change_member(node, &command)
        .await
        .expect("set the priority");
}

async fn wait_for_return(cluster: &Cluster, node: NodeId) {
    let has_returned = eventually(TIMEOUT, async || cluster.primary().await == Some(node));
    assert!(
        has_returned.await,
        "the primary did not move to node {node}"
    );
    cluster.wait_until_healthy(TIMEOUT).await;
}

/// The local nodes take turns as the favourite, because the wait for a node that keeps failing grows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failovers_avoid_it_and_the_primary_returns() {
    let mut cluster = start("remote-node", 1).await;
    let proxy = cluster.start_proxy().await;
    RowWriter::create_table(proxy.read_write).await;
    let writer = RowWriter::start_throttled(vec![proxy.read_write], 2);
    for round in 0..LOSSES {
        let (favourite, survivor) = (LOCAL[round % 2], LOCAL[1 - round % 2]);
        set_priority(&cluster, survivor, 50).await;
        set_priority(&cluster, favourite, 100).await;
        wait_for_return(&cluster, favourite).await;
        let killed_at = Instant::now();
        cluster.kill_node(favourite).await;
        let next = cluster
            .wait_for_primary_among(&[survivor, REMOTE], TIMEOUT)
            .await;
        println!(
            "loss {round}: node {next} took over after {:.2?}",
            killed_at.elapsed()
        );
        assert_eq!(next, survivor);
        cluster.node_mut(favourite).start(false);
        wait_for_return(&cluster, favourite).await;
    }
    let outcomes = writer.finish().await;
    assert_eq!(
        (
            outcomes.unknown.len(),
            outcomes.rejected.len(),
            outcomes.reconnects
        ),
        (0, 0, 2)
    );
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    drop(proxy);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_honour_priorities() {
    let cluster = start("priority-commands", 3600).await;
    let [second, best] = LOCAL;
    set_priority(&cluster, best, 100).await;
    cluster.switch_over(REMOTE).await;
    let is_explained = eventually(TIMEOUT, async || {
        let status = cluster.run_command(best, &["status"]).await;
        status.is_ok_and(|status| status.contains("--lift-hold"))
    });
    assert!(is_explained.await, "the status does not mention the hold");
    for command in ["switchover", "restart"] {
        cluster
            .run_command(second, &[command])
            .await
            .expect(command);
        assert_eq!(cluster.wait_for_primary(TIMEOUT).await, best, "{command}");
    }
    cluster.stop();
}
