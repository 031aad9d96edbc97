//! When every server has errant transactions, no clone donor is left. The status then suggests
//! `quorate recover --accept-errant`, which accepts the transactions of one server and clones the
//! others from it.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, SqlClient, assert_no_clone_leftovers, assert_rows_survived,
    assert_servers_equal, eventually, messages,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::BINARY;

/// Warnings that the injected faults cause.
const EXPECTED_WARNINGS: &[&str] = &[
    messages::CLONE_FOR_ERRANT,
    messages::CLONE_FOR_PURGED,
    messages::ERRANT_ACCEPTED_BY_OPERATOR,
    messages::ERRANT_NOW_ACCEPTED,
    // The chosen server has transactions that are not in the Raft log.
    messages::CHECK_ALL_TABLES,
    // On a loaded machine there may be an election, and promoting the donor aborts the clone.
    messages::CLONE_COPY_FAILED,
    // The feed of the isolated node returns this error to its own mysqld, which is missing the
    // newly accepted GTIDs.
    "1236",
];
/// Temporary errors of `quorate recover`, after which an operator would run it again.
const TRANSIENT_ERRORS: &[&str] = &[
    messages::CLONE_IN_PROGRESS,
    messages::NO_LEADER,
    messages::NOT_LEADER,
    messages::NO_QUORUM,
];
const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accept_errant_restores_service() {
    let binary = BINARY;
    let mut cluster = Cluster::start("all-errant", binary, ClusterOptions::default()).await;
    let mut sql = SqlClient::connect(cluster.read_write_ports()[0])
        .await
        .expect("failed to open a session");
    sql.run(RowWriter::CREATE_TABLE)
        .await
        .expect("failed to create the table");
    sql.run("CREATE TABLE app.by_hand (node INT PRIMARY KEY, turn INT)")
        .await
        .expect("failed to create the table");
    drop(sql);
    let outcomes = {
        let writer = RowWriter::start(cluster.read_write_ports(), 2);
        tokio::time::sleep(Duration::from_secs(1)).await;
        writer.finish().await
    };
    assert!(
        !outcomes.acknowledged.is_empty(),
        "no write was acknowledged"
    );

    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let chosen = cluster.others(primary)[0];
    check_all_servers_errant(&mut cluster, primary, chosen).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    check_healthy_server_isolated(&mut cluster).await;

    assert_eq!(
        cluster.unexpected_log_lines(EXPECTED_WARNINGS),
        [] as [String; 0]
    );
    cluster.stop();
}

/// Makes all servers errant, checks the cases that `quorate recover` must refuse, and recovers from
/// `chosen`.
async fn check_all_servers_errant(cluster: &mut Cluster, primary: NodeId, chosen: NodeId) {
    let error = recover(cluster, chosen, chosen, &["--yes"]).await;
    let error = error.expect_err("recovery should be refused while there is a primary");
    assert!(
        error.contains(&format!(
            "node {primary}{}",
            messages::RECOVER_PRIMARY_EXISTS
        )),
        "{error}"
    );

    let all: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    write_errant_rows(cluster, &all, 1).await;
    for node in &all {
        let text = messages::ERRANT_TRANSACTIONS;
        cluster.wait_for_role(*node, "cloning", text, TIMEOUT).await;
    }
    for node in &all {
        let remedy = "recover --accept-errant";
        cluster
            .wait_for_role(*node, "cloning", remedy, TIMEOUT)
            .await;
    }
    assert_eq!(
        cluster.primary().await,
        None,
        "a server with errant transactions became primary"
    );

    let unknown = recover_with_retry(cluster, primary, NodeId(9), &["--yes"]).await;
    let unknown = unknown.expect_err("recovery from an unknown node should be refused");
    assert!(
        unknown.contains("node 9") && unknown.contains(messages::NOT_A_MEMBER),
        "{unknown}"
    );
    let unconfirmed = recover_with_retry(cluster, chosen, chosen, &[]).await;
    let unconfirmed = unconfirmed.expect_err("recovery should require a confirmation");
    assert!(
        unconfirmed.contains(messages::NOT_CONFIRMED),
        "{unconfirmed}"
    );
    cluster
        .wait_for_role(chosen, "cloning", messages::ERRANT_TRANSACTIONS, TIMEOUT)
        .await;

    // Read the UUID first, because the recovery restarts the chosen server.
    let uuid = cluster.server_uuid(chosen).await;
    let started = Instant::now();
    let result = recover_with_retry(cluster, primary, chosen, &["--yes"]).await;
    let output = result.expect("`recover --accept-errant` failed");
    println!("{output}");
    assert!(
        output.contains(&format!("{}\n  {uuid}:", messages::RECOVER_ACCEPTS)),
        "{output}"
    );
    assert_eq!(
        output.matches(messages::RECOVER_DISCARDS).count(),
        all.len() - 1,
        "{output}"
    );
    // Kill the chosen node's sidecar in the middle of the recovery.
    cluster.node_mut(chosen).kill();
    cluster.node_mut(chosen).start(false);
    // However far the recovery has come, the transactions of a second server must not be accepted
    // too.
    let second = recover(cluster, primary, primary, &["--yes", "--no-wait"]).await;
    println!(
        "choosing a second server failed as expected: {}",
        second.expect_err("recovery from a second server should be refused")
    );
    assert_recovered_with(cluster, &[(chosen, 1)]).await;
    println!("the cluster was healthy after {:?}", started.elapsed());
}

/// Recovers while the only server without errant transactions is unreachable. When it returns, that
/// server must be cloned, or it would continue without the newly accepted transactions.
async fn check_healthy_server_isolated(cluster: &mut Cluster) {
    let before = read_errant_rows(
        cluster,
        *cluster
            .nodes
            .keys()
            .next()
            .expect("the cluster has no nodes"),
    )
    .await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let others = cluster.others(primary);
    let (replica, isolated) = (others[0], others[1]);
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.links.isolate(isolated, true);
    write_errant_rows(cluster, &[primary, replica], 2).await;
    for node in [primary, replica] {
        let remedy = "recover --accept-errant";
        cluster
            .wait_for_role(node, "cloning", remedy, TIMEOUT)
            .await;
    }
    let error = recover_with_retry(cluster, replica, primary, &["--yes"]).await;
    let error = error.expect_err("recovery should be refused while a healthy server may return");
    assert!(error.contains(&format!("node {isolated}")), "{error}");
    assert!(
        error.contains(messages::RECOVER_SERVER_MAY_RETURN),
        "{error}"
    );
    let started = Instant::now();
    let result = recover_with_retry(cluster, replica, primary, &["--yes", "--no-wait"]).await;
    println!("{}", result.expect("`recover --accept-errant` failed"));
    cluster.links.heal();
    cluster
        .wait_for_role(isolated, "cloning", messages::TRANSACTIONS_PURGED, TIMEOUT)
        .await;
    println!(
        "the reconnected node began its clone after {:?}",
        started.elapsed()
    );
    // Do not wait for the clones: the first part of the test showed that they complete.
    assert_eq!(cluster.wait_for_primary(TIMEOUT).await, primary);
    let port = cluster.node(primary).ports.read_write;
    let mut sql = SqlClient::connect(port)
        .await
        .expect("failed to open a session");
    sql.run("INSERT INTO app.afterwards VALUES ()")
        .await
        .expect("failed to commit a write");
    let mut expected: Vec<(NodeId, u64)> = before
        .into_iter()
        .filter(|(node, _)| *node != primary)
        .collect();
    expected.push((primary, 2));
    expected.sort_unstable();
    assert_eq!(read_errant_rows(cluster, primary).await, expected);
    println!("the cluster accepted writes after {:?}", started.elapsed());
}

/// Runs `quorate recover --accept-errant` against node `target`, to accept the errant transactions
/// of `chosen`.
async fn recover(
    cluster: &Cluster,
    target: NodeId,
    chosen: NodeId,
    extra_args: &[&str],
) -> Result<String, String> {
    let chosen = chosen.to_string();
    let args = [&["recover", "--accept-errant", &chosen], extra_args].concat();
    cluster.run_command(target, &args).await
}

/// Runs `recover`, and retries after temporary errors. A clone may be in progress until its donor
/// turns out to be errant too, and restarting two of three nodes may cause an extra election.
async fn recover_with_retry(
    cluster: &Cluster,
    target: NodeId,
    chosen: NodeId,
    extra_args: &[&str],
) -> Result<String, String> {
    let mut last_result = None;
    eventually(TIMEOUT, async || {
        let result = recover(cluster, target, chosen, extra_args).await;
        let is_transient = matches!(&result, Err(error) if TRANSIENT_ERRORS.iter().any(|text| error.contains(text)));
        last_result = Some(result);
        !is_transient
    })
    .await;
    last_result.expect("`quorate recover` was never run")
}

/// Writes an errant row on each of the servers while their sidecars are down, and leaves all of
/// them read-only.
///
/// Semi-sync is disabled first, because a commit on the primary would otherwise wait for an ACK.
async fn write_errant_rows(cluster: &mut Cluster, nodes: &[NodeId], round: u64) {
    for node in nodes {
        cluster.node_mut(*node).kill();
    }
    for node in nodes {
        let mut sql = SqlClient::connect_root(&cluster.node(*node).socket())
            .await
            .expect("failed to connect as root on the Unix socket");
        sql.run_all(&[
            "SET GLOBAL rpl_semi_sync_source_enabled=OFF",
            "SET GLOBAL read_only=OFF",
            &format!("REPLACE INTO app.by_hand VALUES ({node}, {round})"),
            "SET GLOBAL super_read_only=ON",
        ])
        .await;
    }
    for node in nodes {
        cluster.node_mut(*node).start(false);
    }
}

/// Returns the rows that `write_errant_rows` wrote on a server, as pairs of node ID and round.
async fn read_errant_rows(cluster: &Cluster, node: NodeId) -> Vec<(NodeId, u64)> {
    let mut sql = cluster.node(node).root().await;
    let rows = sql
        .rows("SELECT node, turn FROM app.by_hand ORDER BY node")
        .await;
    let rows = rows.expect("failed to read the rows").into_iter();
    rows.map(|row| {
        let number = |text: &str| text.parse().expect("expected a number");
        (NodeId(number(&row[0])), number(&row[1]))
    })
    .collect()
}

/// Asserts that the cluster becomes healthy and accepts writes, and that every server has exactly
/// the `expected` formerly errant rows.
async fn assert_recovered_with(cluster: &Cluster, expected: &[(NodeId, u64)]) {
    cluster.wait_until_healthy(2 * TIMEOUT).await;
    let mut sql = SqlClient::connect(cluster.read_write_ports()[0])
        .await
        .expect("failed to open a session");
    sql.run("CREATE TABLE IF NOT EXISTS app.afterwards (id INT PRIMARY KEY AUTO_INCREMENT)")
        .await
        .expect("failed to commit a write");
    sql.run("INSERT INTO app.afterwards VALUES ()")
        .await
        .expect("failed to commit a write");
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let mut expected = expected.to_vec();
    expected.sort_unstable();
    for node in cluster.nodes.keys() {
        assert_eq!(
            read_errant_rows(cluster, *node).await,
            expected,
            "on node {node}"
        );
        assert_no_clone_leftovers(cluster.node(*node));
    }
}
