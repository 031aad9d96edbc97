//! The sessions of a dead node or client release their locks, while slow clients keep theirs.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_tests::{
    Cluster, Machines, Packets, Signal, SqlClient, eventually, run_in_private_network,
};
use quorate_types::NodeId;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{RECOVERY_LIMIT, TIMEOUT, start_cluster};

/// A result of 100 MB, which no buffer on its way can hold.
const LARGE_RESULT: &str = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000) \
    SELECT REPEAT('x', 100000) FROM n";
/// The statements that a session runs after it has locked its row.
const BUSY_STATEMENTS: [&str; 5] = [
    // Its response is sent after the fault, and is never acknowledged.
    "DO SLEEP(2)",
    "DO SLEEP(1000)",
    "DO BENCHMARK(100000000000, SLEEP(0.01))",
    // Ignores `KILL QUERY`, and would commit after it.
    "CALL stubborn()",
    // Waits for the lock of the idle session.
    "UPDATE counters SET n = n + 1 WHERE id = 0",
];
const CREATE_PROCEDURE: &str = "CREATE PROCEDURE stubborn() BEGIN \
    DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; DO SLEEP(1000); COMMIT; END";
/// The `RestartSec` of the package's systemd unit.
const RESTART_DELAY: Duration = Duration::from_millis(500);
/// Longer than the 30 s after which a silent client is disconnected.
const CLIENT_LIMIT: Duration = Duration::from_secs(36);

async fn lock_row(cluster: &Cluster, node: NodeId, row: usize) -> SqlClient {
    let mut sql = cluster.connect(node).await;
    sql.run_all(&["BEGIN", &format!("INSERT INTO counters VALUES ({row}, 0)")])
        .await;
    sql
}

/// Opens sessions through `node` that hold row locks: an idle one, one that does not read its
/// result, and one for each busy statement. Returns once all of them are in that state.
async fn hold_locks(cluster: &Cluster, node: NodeId, primary: NodeId) -> (SqlClient, JoinSet<()>) {
    let (idle, mut busy) = (lock_row(cluster, node, 0).await, JoinSet::new());
    let mut reader = lock_row(cluster, node, 1).await;
    busy.spawn(async move { drop(reader.count_rows_after(LARGE_RESULT, TIMEOUT).await) });
    for (row, statement) in (2..).zip(BUSY_STATEMENTS) {
        let mut sql = lock_row(cluster, node, row).await;
        busy.spawn(async move { drop(sql.run(statement).await) });
    }
    wait_for_statements(cluster, primary, busy.len()).await;
    (idle, busy)
}

async fn wait_for_statements(cluster: &Cluster, server: NodeId, count: usize) {
    let query =
        "SELECT id FROM performance_schema.processlist WHERE user = 'app' AND command = 'Query'";
    let mut root = cluster.node(server).root().await;
    let all_run = eventually(TIMEOUT, async || {
        root.rows(query).await.expect(query).len() == count
    });
    assert!(all_run.await, "the statements did not start");
}

/// Asserts that the server of `node` has no session of the application within the limit.
async fn assert_sessions_end(cluster: &Cluster, node: NodeId, since: Instant, fault: &str) {
    let query = "SELECT state, info FROM performance_schema.processlist WHERE user = 'app'";
    let mut root = cluster.node(node).root().await;
    let mut left = Vec::new();
    eventually(RECOVERY_LIMIT, async || {
        left = root.rows(query).await.expect(query);
        left.is_empty()
    })
    .await;
    let took = since.elapsed();
    println!("{fault}: the sessions on node {node} ended after {took:.1?}");
    assert!(
        took < RECOVERY_LIMIT,
        "{fault}: {took:?}, still open: {left:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_of_a_dead_node_end_on_the_primary() {
    run_in_private_network(async {
        let (mut cluster, primary) = start_cluster("dead-node").await;
        let victim = cluster.others(primary)[0];
        cluster
            .connect(primary)
            .await
            .run_all(&[CREATE_PROCEDURE])
            .await;
        for fault in [
            "power loss",
            "frozen sidecar",
            "killed sidecar",
            "restarted sidecar",
        ] {
            let sessions = hold_locks(&cluster, victim, primary).await;
            let since = Instant::now();
            match fault {
                "power loss" => cluster.power_off(victim).await,
                "frozen sidecar" => cluster.node(victim).signal(Signal::STOP),
                _ => cluster.node_mut(victim).kill(),
            }
            if fault == "restarted sidecar" {
                tokio::time::sleep(RESTART_DELAY).await;
                cluster.node_mut(victim).start(false);
            }
            assert_sessions_end(&cluster, primary, since, fault).await;
            drop(sessions);
            cluster.node_mut(victim).kill();
            cluster.power_on(victim);
            cluster.wait_until_healthy(TIMEOUT).await;
        }
        let rows = cluster
            .connect(victim)
            .await
            .value("SELECT COUNT(*) FROM counters")
            .await;
        assert_eq!(rows.expect("failed to count the rows"), "0");
        assert_eq!(cluster.primary().await, Some(primary));
        cluster.stop();
    })
    .await;
}

/// A table lock on a replica blocks its applier.
#[tokio::test(flavor = "multi_thread")]
async fn read_only_sessions_of_a_dead_node_end_on_another_replica() {
    run_in_private_network(async {
        let (mut cluster, primary) = start_cluster("dead-reader").await;
        let [victim, replica] = cluster.others(primary)[..] else {
            panic!("expected two replicas")
        };
        // A node prefers its own replica, unless that refuses clients.
        let mut root = cluster.node(victim).root().await;
        root.run_all(&["SET GLOBAL offline_mode = ON"]).await;
        let reader = SqlClient::connect(cluster.node(victim).ports.read_only).await;
        let mut reader = reader.expect("failed to connect to the read-only port");
        reader.run_all(&["LOCK TABLES counters READ"]).await;
        let server_id = reader.value("SELECT @@server_id - 1000").await;
        assert_eq!(server_id.expect("failed to query"), replica.to_string());
        let since = Instant::now();
        cluster.power_off(victim).await;
        assert_sessions_end(&cluster, replica, since, "power loss").await;
        cluster.stop();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn vanished_client_is_disconnected_and_slow_clients_are_not() {
    run_in_private_network(async {
        let (cluster, primary) = start_cluster("dead-client").await;
        let [cut_off, replica] = cluster.others(primary)[..] else {
            panic!("expected two replicas")
        };
        let mut vanishing = lock_row(&cluster, cut_off, 0).await;
        let _task = tokio::spawn(async move { vanishing.run(BUSY_STATEMENTS[0]).await });
        wait_for_statements(&cluster, primary, 1).await;
        let (machines, address) = (cluster.machines(), cluster.machines().address(cut_off));
        machines.set_dropped(&[Packets::between(Machines::CLIENTS, address)], true);

        let slow_clients = [(primary, 1), (replica, 2)].map(async |(node, row)| {
            let mut idle = lock_row(&cluster, node, row).await;
            let mut reader = lock_row(&cluster, node, row + 10).await;
            let rows = reader.count_rows_after(LARGE_RESULT, CLIENT_LIMIT).await;
            assert_eq!(rows.expect("the slow client was disconnected"), 1000);
            reader.run_all(&["COMMIT"]).await;
            idle.run_all(&["COMMIT"]).await;
        });
        let mut sql = cluster.connect(primary).await;
        let blocked = sql.run_within("INSERT INTO counters VALUES (0, 0)", CLIENT_LIMIT);
        let (blocked, _) = tokio::join!(blocked, join_all(slow_clients));
        blocked.expect("the lock of the vanished client was not released");
        cluster.stop();
    })
    .await;
}

/// The replica's node never learns that the primary has closed its sessions, and the epoch continues.
#[tokio::test(flavor = "multi_thread")]
async fn isolated_replica_disconnects_its_clients() {
    const CONNECTION_WAIT: Duration = Duration::from_secs(10);
    run_in_private_network(async {
        let (cluster, primary) = start_cluster("isolated-replica").await;
        let node = cluster.others(primary)[0];
        let mut sql = lock_row(&cluster, node, 0).await;
        cluster.links.isolate(node, true);
        let since = Instant::now();
        let commit = sql.run_within("COMMIT", CLIENT_LIMIT).await;
        let waited = since.elapsed();
        commit.expect_err("the commit cannot reach the primary");
        println!("the client was disconnected after {waited:.1?}");
        assert!(waited < CONNECTION_WAIT + RECOVERY_LIMIT);
        cluster.links.isolate(node, false);
        cluster.wait_until_healthy(TIMEOUT).await;
        lock_row(&cluster, node, 0).await.run_all(&["COMMIT"]).await;
        cluster.stop();
    })
    .await;
}
