//! Tests that a write without the binlog reaches all servers, however short its session is.

use std::time::Duration;

use quorate_tests::{RowWriter, SqlClient, assert_servers_equal, eventually, messages};
use quorate_types::NodeId;

use super::{
    CHECK_DISABLED, TIMEOUT, start, tag_datadirs, wait_for_marks, wait_for_status, was_cloned,
};

fn unlogged(statement: &str) -> String {
    format!("BEGIN SET sql_log_bin = 0; {statement}; SET sql_log_bin = 1; END")
}

/// No regular pass runs, so each mark comes from the comparison after the assignment.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_kind_of_write_is_found_and_reaches_the_replicas() {
    let config = format!("{CHECK_DISABLED}duty_percent = 20\nrepair = false\n");
    let (cluster, primary) = start("unlogged-kinds", 3, &config).await;
    let procedure = |name, statement| format!("CREATE PROCEDURE {name}() {}", unlogged(statement));
    let mut root = cluster.node(primary).root().await;
    root.run_all(&[
        "USE app",
        "CREATE TABLE parent (id INT PRIMARY KEY)",
        "CREATE TABLE child (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES parent (id) ON DELETE CASCADE)",
        "CREATE TABLE truncated (id INT PRIMARY KEY)",
        "CREATE TABLE by_event (id INT PRIMARY KEY)",
        "INSERT INTO parent VALUES (1)",
        "INSERT INTO child VALUES (1)",
        "INSERT INTO truncated VALUES (1)",
        &procedure("cascading", "DELETE FROM parent"),
        &procedure("truncating", "TRUNCATE truncated"),
        &procedure("creating", "CREATE VIEW v AS SELECT 1"),
    ])
    .await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let replica = cluster.others(primary)[0];
    let event = format!(
        "CREATE EVENT e ON SCHEDULE AT NOW() DO {}",
        unlogged("INSERT INTO by_event VALUES (1)")
    );
    let mut marks = Vec::new();
    for (statement, names) in [
        ("CALL cascading()", &["app.child", "app.parent"][..]),
        ("CALL truncating()", &["app.truncated"]),
        ("CALL creating()", &["view app.v"]),
        (&event, &["app.by_event"]),
    ] {
        let mut session = cluster.node(primary).root().await;
        session.run_all(&["USE app"]).await;
        // The node may kill the session after its write.
        let _ = session.run(statement).await;
        marks.extend(names);
        marks.sort_unstable();
        wait_for_marks(&cluster, replica, &marks).await;
    }
    let switchover = cluster.run_command(primary, &["switchover"]).await;
    assert!(
        switchover
            .expect_err("the replicas differ")
            .contains("app.")
    );
    let keep = ["recover", "--keep-data", &primary.to_string(), "--yes"];
    cluster
        .run_command(primary, &keep)
        .await
        .expect("have the replicas cloned");
    let wait = cluster
        .run_command(primary, &["status", "--wait", "10m"])
        .await;
    wait.expect("wait for the clones");
    let history = cluster.run_command(primary, &["history"]).await;
    assert_eq!(
        history
            .expect("read the history")
            .matches("is being cloned, because")
            .count(),
        2
    );
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let rows = root
        .rows("SELECT (SELECT COUNT(*) FROM child), (SELECT COUNT(*) FROM by_event)")
        .await;
    assert_eq!(rows.expect("count the rows"), [["0", "1"]]);
    cluster.stop();
}

/// A dump of a server with GTIDs also gives the primary GTIDs that no replica will ever have.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dump_on_the_socket_reaches_the_replicas() {
    let (cluster, primary) = start("unlogged-dump", 3, CHECK_DISABLED).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&["CREATE TABLE app.dumped (id INT PRIMARY KEY)"])
        .await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    // The node may kill the session after its write.
    let _ = root
        .run(
            "SET GLOBAL gtid_purged = '+3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5'; SET sql_log_bin = 0; \
             INSERT INTO app.dumped VALUES (1); SET sql_log_bin = 1",
        )
        .await;
    let has_row = async |node: NodeId| {
        let mut root = SqlClient::connect_root(&cluster.node(node).socket())
            .await
            .ok()?;
        Some(root.rows("SELECT id FROM app.dumped").await.ok()? == [["1"]])
    };
    for node in cluster.others(primary) {
        let is_cloned = eventually(TIMEOUT, async || has_row(node).await == Some(true));
        assert!(is_cloned.await, "node {node} did not get the row");
    }
    cluster.wait_until_healthy(TIMEOUT).await;
    let switchover = cluster.run_command(primary, &["switchover"]).await;
    switchover.expect("switch over");
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_eq!(has_row(primary).await, Some(true));
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_procedure_of_an_ordinary_account_is_killed() {
    let (cluster, primary) = start("unlogged-long", 2, CHECK_DISABLED).await;
    let create = format!("CREATE PROCEDURE app.p() {}", unlogged("DO SLEEP(60)"));
    cluster.node(primary).root().await.run_all(&[&create]).await;
    let mut session = cluster.connect(primary).await;
    let called = tokio::time::timeout(Duration::from_secs(30), session.run("CALL p()")).await;
    called
        .expect("the session was not killed")
        .expect_err("the call is interrupted");
    wait_for_status(&cluster, primary, "that had sql_log_bin=0").await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn harmless_assignments_prevent_no_switchover() {
    let (cluster, mut primary) = start("unlogged-harmless", 3, CHECK_DISABLED).await;
    cluster
        .connect(primary)
        .await
        .run_all(&[RowWriter::CREATE_TABLE])
        .await;
    tag_datadirs(&cluster, &[1, 2, 3].map(NodeId));
    let writer = RowWriter::start_throttled(cluster.read_write_ports(), 2);
    for _ in 0..3 {
        cluster
            .node(primary)
            .root()
            .await
            .run_all(&["SET sql_log_bin = 1"])
            .await;
        wait_for_status(&cluster, primary, "root@localhost has assigned sql_log_bin").await;
        cluster
            .run_command(primary, &["switchover"])
            .await
            .expect("switch over");
        cluster.wait_until_healthy(TIMEOUT).await;
        primary = cluster.wait_for_primary(TIMEOUT).await;
    }
    writer.finish().await;
    let is_quiet = async || {
        let status = cluster.node(primary).http_get("/api/status").await;
        status.is_some_and(|status| !status.contains(r#""kind":"unlogged_write""#))
    };
    assert!(eventually(TIMEOUT, is_quiet).await);
    for node in [1, 2, 3].map(NodeId) {
        let log = std::fs::read_to_string(cluster.node(node).log()).expect("read the log");
        assert!(!log.contains(messages::SWITCHOVER_BEFORE_CHECK) && !was_cloned(&cluster, node));
    }
    cluster.stop();
}
