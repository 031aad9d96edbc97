//! Packet loss loses no commit and does not make a replica look dead, and the router drops what it is asked to.

use std::time::Duration;

use quorate_tests::{
    CommitMonitor, Haproxy, Machines, Packets, RowWriter, SqlClient, assert_rows_survived,
    run_in_private_network,
};
use tokio::time::{Instant, sleep, timeout};

use super::{TIMEOUT, start_cluster};

const LOSS_DURATION: Duration = Duration::from_secs(40);
/// TCP alone waits 6 s for a segment that it loses five times in a row, which happens in about one run in a hundred.
const PAUSE_MAX: Duration = Duration::from_secs(12);
const IDLE_SESSIONS: usize = 60;
const POOL_SIZE: usize = 500;

/// Drops a share of the packets in both directions for a while.
async fn lose_packets(machines: &Machines, directions: [Packets; 2], percent: u8) {
    machines.set_dropped(
        &directions.map(|packets| Packets {
            percent: Some(percent),
            ..packets
        }),
        true,
    );
    sleep(LOSS_DURATION).await;
    machines.heal();
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_percent_loss_loses_no_commit_and_keeps_the_sessions_of_a_replica() {
    run_in_private_network(async {
        let (cluster, primary) = start_cluster("packet-loss").await;
        cluster
            .connect(primary)
            .await
            .run_all(&[RowWriter::CREATE_TABLE])
            .await;
        let _haproxy = Haproxy::start(&cluster.dir, Haproxy::manual_config()).await;
        let mut monitor = CommitMonitor::default();
        let client = monitor.add_client(Haproxy::READ_WRITE_PORT, 0);
        assert!(monitor.wait_for_commits().await);
        let mut idle = Vec::new();
        for _ in 0..IDLE_SESSIONS {
            let sql = SqlClient::connect(Haproxy::READ_WRITE_PORT).await;
            idle.push(sql.expect("failed to connect through HAProxy"));
        }
        let changes = async || {
            cluster
                .node(primary)
                .metric("quorate_primary_changes_total")
                .await
        };
        let changes_before = changes().await.expect("the metric is missing");

        let (since, machines) = (Instant::now(), cluster.machines());
        let packets_of = |node| Packets::of(machines.address(node));
        lose_packets(machines, packets_of(cluster.others(primary)[0]), 10).await;
        for sql in &mut idle {
            sql.run_all(&["DO 1"]).await;
        }
        assert_eq!(changes().await, Some(changes_before));

        // Loss at the primary can close sessions, and cause a failover.
        let writer = RowWriter::start_throttled(vec![Haproxy::READ_WRITE_PORT], 4);
        lose_packets(machines, packets_of(primary), 10).await;
        assert!(monitor.wait_for_commits().await);
        let pause = client.longest_pause(since);
        println!(
            "longest pause: {pause:.1?}; primary changes: {changes_before}, then {:?}",
            changes().await
        );
        assert!(pause < PAUSE_MAX);
        let outcomes = writer.finish().await;
        assert!(!outcomes.acknowledged.is_empty());
        let socket = cluster
            .node(cluster.wait_for_primary(TIMEOUT).await)
            .socket();
        assert_rows_survived(&[socket], &outcomes, &outcomes.acknowledged).await;
        cluster.stop();
    })
    .await;
}

/// An idle connection carries only keepalive probes, and a plain server sends none for two hours.
#[tokio::test(flavor = "multi_thread")]
async fn idle_pool_survives_loss_between_the_clients_and_a_node() {
    run_in_private_network(async {
        let (cluster, primary) = start_cluster("idle-pool-loss").await;
        let mut pool = Vec::new();
        for _ in 0..POOL_SIZE {
            let sql = SqlClient::connect(cluster.node(primary).ports.read_write).await;
            pool.push(sql.expect("failed to connect"));
        }
        let machines = cluster.machines();
        let (clients, node) = (Machines::CLIENTS, machines.address(primary));
        let directions = [
            Packets::between(clients, node),
            Packets::between(node, clients),
        ];
        lose_packets(machines, directions, 20).await;
        let mut closed = 0;
        for sql in &mut pool {
            closed += usize::from(sql.run("DO 1").await.is_err());
        }
        assert_eq!(closed, 0, "of {POOL_SIZE} idle connections");
        cluster.stop();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn router_drops_packets_by_direction_port_and_size() {
    run_in_private_network(async {
        let (cluster, primary) = start_cluster("router").await;
        let (machines, ports) = (cluster.machines(), cluster.node(primary).ports);
        let requests = Packets::between(Machines::CLIENTS, machines.address(primary));
        let responses = Packets::between(machines.address(primary), Machines::CLIENTS);
        let large = |packets| Packets {
            larger_than_bytes: Some(1400),
            ..packets
        };
        let at_port = |port| Packets {
            port: Some(port),
            ..requests
        };
        let large_request = format!("DO '{}'", "x".repeat(5000));
        let statements = ["DO 1", &large_request, "SELECT REPEAT('x', 5000)"];
        for (packets, expected) in [
            (responses, [false, false, false]),
            (at_port(7010), [false, false, false]),
            (at_port(7011), [true, true, true]),
            (large(requests), [true, false, true]),
            (large(responses), [true, true, false]),
        ] {
            for (statement, passes) in statements.into_iter().zip(expected) {
                let mut sql = SqlClient::connect(ports.read_write)
                    .await
                    .expect("failed to connect");
                machines.set_dropped(&[packets], true);
                let result = timeout(Duration::from_secs(1), sql.run(statement)).await;
                assert_eq!(result.is_ok(), passes, "{packets:?} {statement:.20}");
                machines.heal();
            }
        }
        cluster.stop();
    })
    .await;
}
