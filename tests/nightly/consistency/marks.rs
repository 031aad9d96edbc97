//! Tests what a mark prevents, what removes it, and when a marked server is not cloned.

use quorate_tests::{Cluster, SqlClient, assert_servers_equal, change_without_logging, eventually};
use quorate_types::NodeId;

use super::{
    CHECK_DISABLED, TIMEOUT, marks_of, start, tag_datadirs, wait_for_marks, wait_for_status,
    was_cloned,
};

const NO_REPAIR: &str = "[verify]\nevery_s = 0\nrepair = false\n";
const CHANGE: &str = "UPDATE app.t SET v = v + 1";
const READ: &str = "SELECT v FROM app.t";

async fn start_with_table(name: &str, config: &str) -> (Cluster, NodeId) {
    let (cluster, primary) = start(name, 3, config).await;
    let table = [
        "CREATE TABLE t (id INT PRIMARY KEY, v INT)",
        "INSERT INTO t VALUES (1, 0)",
    ];
    cluster.connect(primary).await.run_all(&table).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    tag_datadirs(&cluster, &[1, 2, 3].map(NodeId));
    (cluster, primary)
}

/// Runs `quorate verify` until `node` is marked. The command skips a replica that has just been changed.
async fn verify_until_marked(cluster: &Cluster, node: NodeId) {
    let is_marked = eventually(TIMEOUT, async || {
        let _ = cluster.run_command(node, &["verify"]).await;
        marks_of(cluster, node)
            .await
            .is_some_and(|marks| marks == ["app.t"])
    });
    assert!(is_marked.await, "node {node} was not marked");
}

async fn keep_data(cluster: &Cluster, node: NodeId) {
    let command = ["recover", "--keep-data", &node.to_string(), "--yes"];
    cluster
        .run_command(node, &command)
        .await
        .expect("keep the data");
    assert_eq!(cluster.wait_for_primary(TIMEOUT).await, node);
}

async fn assert_all_have(cluster: &Cluster, value: &str) {
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.wait_until_healthy(TIMEOUT).await;
    for node in [1, 2, 3].map(NodeId) {
        wait_for_marks(cluster, node, &[]).await;
        let found = cluster.node(node).root().await.value(READ).await;
        assert_eq!(found.expect(READ), value, "node {node}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn marked_servers_serve_no_clients_until_an_operator_chooses_one() {
    let (mut cluster, primary) = start_with_table("marks-only-marked", NO_REPAIR).await;
    let replicas = cluster.others(primary);
    for node in &replicas {
        change_without_logging(cluster.node(*node), CHANGE).await;
        verify_until_marked(&cluster, *node).await;
    }
    wait_for_status(&cluster, primary, "verify.unsafe_ignore").await;
    let restarted = cluster
        .run_command(primary, &["restart", "--wait", "2s"])
        .await;
    assert!(
        restarted
            .expect_err("no replica could take over")
            .contains("differs")
    );
    for port in cluster.read_only_ports() {
        let mut reader = SqlClient::connect(port).await.expect("connect");
        assert_eq!(reader.value(READ).await.expect(READ), "0");
    }

    for node in [1, 2, 3].map(NodeId) {
        cluster.kill_node(node).await;
    }
    for node in &replicas {
        cluster.node_mut(*node).start(false);
    }
    wait_for_status(&cluster, replicas[1], "quorate recover --keep-data").await;
    assert_eq!(cluster.primary_among(&replicas).await, None);
    keep_data(&cluster, replicas[1]).await;
    wait_for_marks(&cluster, replicas[0], &[]).await;
    assert!(
        !was_cloned(&cluster, replicas[0]),
        "it equals the new primary"
    );

    // Nobody has run `quorate verify` since the choice.
    cluster.node_mut(primary).start(false);
    wait_for_marks(&cluster, primary, &["app.t"]).await;
    keep_data(&cluster, replicas[1]).await;
    assert_all_have(&cluster, "1").await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_primary_keeps_its_data_until_an_operator_chooses() {
    let (cluster, former) = start_with_table("marks-former-primary", CHECK_DISABLED).await;
    let [primary, other] = cluster.others(former)[..] else {
        panic!("expected two replicas");
    };
    let switchover = ["switchover", "--to", &primary.to_string()];
    cluster
        .run_command(former, &switchover)
        .await
        .expect("switch over");
    cluster.wait_until_healthy(TIMEOUT).await;
    // The comparison cannot tell this from a difference that dates from its time as the primary.
    change_without_logging(cluster.node(former), CHANGE).await;
    verify_until_marked(&cluster, former).await;
    change_without_logging(cluster.node(other), "UPDATE app.t SET v = 7").await;
    verify_until_marked(&cluster, other).await;
    for node in [former, other] {
        let refusal =
            format!("node {node} differs and is not repaired: node {former} has been the primary");
        wait_for_status(&cluster, primary, &refusal).await;
        assert!(!was_cloned(&cluster, node));
    }
    keep_data(&cluster, former).await;
    assert_all_have(&cluster, "1").await;
    assert!(!was_cloned(&cluster, former));
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_primary_is_not_cloned_for_a_row_that_stops_its_applier() {
    let (cluster, former) = start_with_table("marks-applier", CHECK_DISABLED).await;
    cluster
        .run_command(former, &["switchover"])
        .await
        .expect("switch over");
    cluster.wait_until_healthy(TIMEOUT).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    change_without_logging(cluster.node(former), "INSERT INTO app.t VALUES (2, 0)").await;
    let writes = ["INSERT INTO t VALUES (2, 0)", "DELETE FROM t WHERE id = 2"];
    cluster.connect(primary).await.run_all(&writes).await;
    wait_for_status(
        &cluster,
        former,
        &format!("quorate recover --keep-data {primary}"),
    )
    .await;
    assert!(!was_cloned(&cluster, former));
    keep_data(&cluster, primary).await;
    assert_all_have(&cluster, "0").await;
    assert!(
        cluster
            .node(former)
            .dir
            .join("mysql.diverged/test-tag")
            .exists()
    );
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn table_that_differs_again_causes_no_second_clone() {
    let (mut cluster, primary) = start_with_table("marks-no-loop", CHECK_DISABLED).await;
    let replica = cluster.others(primary)[0];
    change_without_logging(cluster.node(replica), CHANGE).await;
    verify_until_marked(&cluster, replica).await;
    assert_all_have(&cluster, "0").await;
    tag_datadirs(&cluster, &[replica]);
    change_without_logging(cluster.node(replica), CHANGE).await;
    verify_until_marked(&cluster, replica).await;
    wait_for_status(&cluster, primary, "app.t differs again after a clone").await;

    cluster.node_mut(replica).kill();
    let config = cluster.node(replica).config();
    let text = std::fs::read_to_string(&config).expect("read the config");
    let exempted = format!("{CHECK_DISABLED}unsafe_ignore = [\"app.t\"]\n");
    std::fs::write(&config, text.replace(CHECK_DISABLED, &exempted)).expect("write the config");
    cluster.node_mut(replica).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    wait_for_marks(&cluster, replica, &[]).await;
    assert!(!was_cloned(&cluster, replica));
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mark_follows_a_renamed_table_and_ends_with_a_dropped_one() {
    let (cluster, primary) = start_with_table("marks-rename", NO_REPAIR).await;
    let [replica, other] = cluster.others(primary)[..] else {
        panic!("expected two replicas");
    };
    change_without_logging(cluster.node(replica), CHANGE).await;
    verify_until_marked(&cluster, replica).await;
    // Each new primary compares the marks at once.
    for (statement, to, marks) in [
        ("RENAME TABLE t TO u", other, &["app.t", "app.u"][..]),
        ("DROP TABLE u", primary, &[]),
    ] {
        cluster.connect(to).await.run_all(&[statement]).await;
        let switchover = ["switchover", "--to", &to.to_string()];
        cluster
            .run_command(to, &switchover)
            .await
            .expect("switch over");
        wait_for_marks(&cluster, replica, marks).await;
    }
    cluster.stop();
}
