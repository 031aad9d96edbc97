//! When every server has errant transactions, no clone donor is left. The status then suggests
//! `quorate recover --accept-errant`, which accepts the transactions of one server and clones the
//! others from it.

use std::time::Duration;

use quorate_tests::{
    Cluster, Options, Sql, Writer, assert_nothing_beside, assert_rows_survived,
    assert_servers_equal, eventually, messages,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::PROGRAM;

/// Warnings that the injected faults cause.
const EXPECTED: &[&str] = &[
    messages::CLONE_FOR_ERRANT,
    messages::CLONE_FOR_PURGED,
    messages::RECOVERY_FOR_PURGED,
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
const TRANSIENT: &[&str] = &[
    messages::CLONE_IN_PROGRESS,
    messages::NO_LEADER,
    messages::NOT_LEADER,
    messages::NO_QUORUM,
];
const BOUND: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accept_errant_restores_service() {
    let program = PROGRAM;
    let mut cluster = Cluster::start("all-errant", program, Options::default()).await;
    let mut sql = Sql::port(cluster.read_write_ports()[0])
        .await
        .expect("failed to open a session");
    sql.run(Writer::TABLE).await.expect("failed to create the table");
    sql.run("CREATE TABLE app.by_hand (node INT PRIMARY KEY, turn INT)")
        .await
        .expect("failed to create the table");
    drop(sql);
    let outcomes = {
        let writer = Writer::start(cluster.read_write_ports(), 2);
        tokio::time::sleep(Duration::from_secs(1)).await;
        writer.finish().await
    };
    assert!(!outcomes.acknowledged.is_empty(), "no write was acknowledged");

    let primary = cluster.wait_for_primary(BOUND).await;
    let chosen = cluster.others(primary)[0];
    every_server_is_errant(&mut cluster, primary, chosen).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    one_server_is_whole_and_out_of_reach(&mut cluster).await;

    assert_eq!(cluster.unexpected_log_lines(EXPECTED), [] as [String; 0]);
    cluster.stop();
}

/// Makes all servers errant, checks the cases that `quorate recover` must refuse, and recovers from
/// `chosen`.
async fn every_server_is_errant(cluster: &mut Cluster, primary: NodeId, chosen: NodeId) {
    let left = recover(cluster, chosen, chosen, &["--yes"]).await;
    let left = left.expect_err("recovery should be refused while there is a primary");
    assert!(
        left.contains(&format!(
            "node {primary}{}",
            messages::RECOVER_PRIMARY_EXISTS
        )),
        "{left}"
    );

    let all: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    assert_servers_equal(&cluster.sockets(), BOUND).await;
    write_by_hand(cluster, &all, 1).await;
    for node in &all {
        let text = messages::ERRANT_TRANSACTIONS;
        cluster.wait_for_role(*node, "cloning", text, BOUND).await;
    }
    for node in &all {
        let way_out = "recover --accept-errant";
        cluster
            .wait_for_role(*node, "cloning", way_out, BOUND)
            .await;
    }
    assert_eq!(cluster.primary().await, None, "a server with errant transactions became primary");

    let unknown = recover_when_idle(cluster, primary, NodeId(9), &["--yes"]).await;
    let unknown = unknown.expect_err("recovery from an unknown node should be refused");
    assert!(
        unknown.contains("node 9") && unknown.contains(messages::NOT_A_MEMBER),
        "{unknown}"
    );
    let only_shown = recover_when_idle(cluster, chosen, chosen, &[]).await;
    let only_shown = only_shown.expect_err("recovery should require a confirmation");
    assert!(only_shown.contains(messages::NOT_CONFIRMED), "{only_shown}");
    cluster
        .wait_for_role(chosen, "cloning", messages::ERRANT_TRANSACTIONS, BOUND)
        .await;

    // Read the UUID first, because the recovery restarts the chosen server.
    let uuid = cluster.server_uuid(chosen).await;
    let moment = Instant::now();
    let done = recover_when_idle(cluster, primary, chosen, &["--yes"]).await;
    let said = done.expect("`recover --accept-errant` failed");
    println!("{said}");
    assert!(
        said.contains(&format!("{}\n  {uuid}:", messages::RECOVER_ACCEPTS)),
        "{said}"
    );
    assert_eq!(
        said.matches(messages::RECOVER_DISCARDS).count(),
        all.len() - 1,
        "{said}"
    );
    // Kill the chosen node's sidecar in the middle of the recovery.
    cluster.node_mut(chosen).kill();
    cluster.node_mut(chosen).start(false);
    // However far the recovery has come, the transactions of a second server must not be accepted
    // too.
    let again = recover(cluster, primary, primary, &["--yes", "--do-not-wait"]).await;
    println!("choosing a second server failed as expected: {}", again.expect_err("recovery from a second server should be refused"));
    whole_with(cluster, &[(chosen, 1)]).await;
    println!("the cluster was healthy after {:?}", moment.elapsed());
}

/// Recovers while the only server without errant transactions is unreachable. When it returns, that
/// server must be cloned, or it would continue without the newly accepted transactions.
async fn one_server_is_whole_and_out_of_reach(cluster: &mut Cluster) {
    let before = by_hand(cluster, *cluster.nodes.keys().next().expect("the cluster has no nodes")).await;
    let primary = cluster.wait_for_primary(BOUND).await;
    let others = cluster.others(primary);
    let (replica, away) = (others[0], others[1]);
    assert_servers_equal(&cluster.sockets(), BOUND).await;
    cluster.links.isolate(away, true);
    write_by_hand(cluster, &[primary, replica], 2).await;
    for node in [primary, replica] {
        let way_out = "recover --accept-errant";
        cluster.wait_for_role(node, "cloning", way_out, BOUND).await;
    }
    let waits = recover_when_idle(cluster, replica, primary, &["--yes"]).await;
    let waits = waits.expect_err("recovery should be refused while a healthy server may return");
    assert!(waits.contains(&format!("node {away}")), "{waits}");
    assert!(
        waits.contains(messages::RECOVER_SERVER_MAY_RETURN),
        "{waits}"
    );
    let moment = Instant::now();
    let done = recover_when_idle(cluster, replica, primary, &["--yes", "--do-not-wait"]).await;
    println!("{}", done.expect("`recover --accept-errant` failed"));
    cluster.links.heal();
    cluster
        .wait_for_role(away, "cloning", messages::TRANSACTIONS_PURGED, BOUND)
        .await;
    println!("the reconnected node began its clone after {:?}", moment.elapsed());
    // Do not wait for the clones: the first part of the test showed that they complete.
    assert_eq!(cluster.wait_for_primary(BOUND).await, primary);
    let port = cluster.node(primary).ports.read_write;
    let mut sql = Sql::port(port).await.expect("failed to open a session");
    sql.run("INSERT INTO app.afterwards VALUES ()")
        .await
        .expect("failed to commit a write");
    let mut with: Vec<(NodeId, u64)> = before
        .into_iter()
        .filter(|(node, _)| *node != primary)
        .collect();
    with.push((primary, 2));
    with.sort_unstable();
    assert_eq!(by_hand(cluster, primary).await, with);
    println!("the cluster accepted writes after {:?}", moment.elapsed());
}

/// Runs `quorate recover --accept-errant` against node `target`, to accept the errant transactions
/// of `chosen`.
async fn recover(
    cluster: &Cluster,
    at: NodeId,
    chosen: NodeId,
    more: &[&str],
) -> Result<String, String> {
    let chosen = chosen.to_string();
    let words = [&["recover", "--accept-errant", &chosen], more].concat();
    cluster.ask(at, &words).await
}

/// Runs `recover`, and retries after temporary errors. A clone may be in progress until its donor
/// turns out to be errant too, and restarting two of three nodes may cause an extra election.
async fn recover_when_idle(
    cluster: &Cluster,
    at: NodeId,
    chosen: NodeId,
    more: &[&str],
) -> Result<String, String> {
    let mut said = None;
    eventually(BOUND, async || {
        let now = recover(cluster, at, chosen, more).await;
        let waits = matches!(&now, Err(why) if TRANSIENT.iter().any(|text| why.contains(text)));
        said = Some(now);
        !waits
    })
    .await;
    said.expect("`quorate recover` was never run")
}

/// Writes an errant row on each of the servers while their sidecars are down, and leaves all of
/// them read-only.
///
/// Semi-sync is disabled first, because a commit on the primary would otherwise wait for an ACK.
async fn write_by_hand(cluster: &mut Cluster, nodes: &[NodeId], turn: u64) {
    for node in nodes {
        cluster.node_mut(*node).kill();
    }
    for node in nodes {
        let mut sql = Sql::socket(&cluster.node(*node).socket())
            .await
            .expect("failed to connect as root on the Unix socket");
        for statement in [
            "SET GLOBAL rpl_semi_sync_source_enabled=OFF",
            "SET GLOBAL read_only=OFF",
            &format!("REPLACE INTO app.by_hand VALUES ({node}, {turn})"),
            "SET GLOBAL super_read_only=ON",
        ] {
            sql.run(statement).await.expect(statement);
        }
    }
    for node in nodes {
        cluster.node_mut(*node).start(false);
    }
}

/// Returns the rows that `write_errant_rows` wrote on a server, as pairs of node ID and round.
async fn by_hand(cluster: &Cluster, node: NodeId) -> Vec<(NodeId, u64)> {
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
async fn whole_with(cluster: &Cluster, expected: &[(NodeId, u64)]) {
    cluster.wait_until_whole(2 * BOUND).await;
    let mut sql = Sql::port(cluster.read_write_ports()[0])
        .await
        .expect("failed to open a session");
    sql.run("CREATE TABLE IF NOT EXISTS app.afterwards (id INT PRIMARY KEY AUTO_INCREMENT)")
        .await
        .expect("failed to commit a write");
    sql.run("INSERT INTO app.afterwards VALUES ()")
        .await
        .expect("failed to commit a write");
    assert_servers_equal(&cluster.sockets(), BOUND).await;
    let mut expected = expected.to_vec();
    expected.sort_unstable();
    for node in cluster.nodes.keys() {
        assert_eq!(by_hand(cluster, *node).await, expected, "on node {node}");
        assert_nothing_beside(cluster.node(*node));
    }
}
