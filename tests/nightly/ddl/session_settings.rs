//! Tests that a column that DDL computes keeps the values that the client saw after a failover,
//! whatever the settings of the client's session. The primary fails right after responding to the
//! DDL, or after further writes.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, SqlClient, assert_servers_equal, change_without_logging,
};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Test cases: a global setting, a session setting, a column definition that depends on them, and
/// the number of sessions that insert a row after the DDL.
const CASES: [(&str, &str, &str, usize); 4] = [
    (
        "DO 0",
        "SET SESSION div_precision_increment = 9",
        "DECIMAL(40, 20) AS (a / b) STORED",
        0,
    ),
    (
        "SET GLOBAL div_precision_increment = 12",
        "DO 0",
        "DECIMAL(40, 20) AS (a / b) STORED",
        0,
    ),
    // The session overrides the global value of the same variable.
    (
        "SET GLOBAL default_week_format = 3",
        "SET SESSION default_week_format = 1",
        "INT AS (WEEK(day)) STORED",
        0,
    ),
    // A server has 16 table cache instances, and each session uses one, so 20 sessions reach all of
    // them.
    (
        "DO 0",
        "SET SESSION div_precision_increment = 2",
        "DECIMAL(40, 20) AS (b / a) STORED",
        20,
    ),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn computed_columns_match_on_all_servers() {
    let binary = BINARY;
    let mut cluster = Cluster::start("definitions", binary, ClusterOptions::default()).await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    let mut client = connect(&cluster, first).await;
    client
        .run_all(&[
            "CREATE TABLE parts (id INT PRIMARY KEY, a INT, b INT, day DATE)",
            "INSERT INTO parts VALUES (1, 1, 3, '2026-01-01'), (2, 2, 7, '2027-01-03')",
        ])
        .await;
    for (number, (global, session, column, writers)) in CASES.iter().enumerate() {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let mut client = connect(&cluster, primary).await;
        let mut root = cluster.node(primary).root().await;
        root.run(global).await.expect(global);
        // Connect after the global change, so that the session inherits it.
        let mut definer = connect(&cluster, primary).await;
        definer.run(session).await.expect(session);
        let alter = format!("ALTER TABLE parts ADD c{number} {column}");
        definer.run(&alter).await.expect(&alter);
        for id in (100..).take(*writers) {
            let insert = format!("INSERT INTO parts (id, a, b) VALUES ({id}, 7, 96)");
            let mut writer = connect(&cluster, primary).await;
            writer.run(&insert).await.expect(&insert);
        }
        let values = format!("SELECT GROUP_CONCAT(c{number} ORDER BY id) FROM parts");
        let before_failover = client.value(&values).await.expect("read the values");
        cluster.kill_node(primary).await;
        let next = cluster.wait_for_primary(TIMEOUT).await;
        let after_failover = connect(&cluster, next).await.value(&values).await;
        assert_eq!(
            after_failover.expect("read the values"),
            before_failover,
            "{global}; {session}"
        );
        cluster.node_mut(primary).start(false);
        cluster.wait_until_healthy(Duration::from_secs(60)).await;
        assert_servers_equal(&cluster.sockets(), Duration::from_secs(60)).await;
    }
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut client = connect(&cluster, primary).await;
    let settings =
        client.value("SELECT CONCAT(@@div_precision_increment, ' ', @@default_week_format)");
    // A global setting may be lost if the primary fails within two seconds. A session setting must
    // never become global.
    let settings = settings.await.expect("read the settings");
    assert!(
        ["12 3", "12 0", "4 3", "4 0"].contains(&&*settings),
        "{settings}"
    );
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_reach_the_replicas_after_the_nodes_sessions_were_killed() {
    let cluster = Cluster::start("definitions-killed", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut client = connect(&cluster, primary).await;
    client
        .run_all(&[
            "CREATE TABLE parts (id INT PRIMARY KEY, a INT, b INT)",
            "INSERT INTO parts VALUES (1, 1, 3)",
            "SET SESSION div_precision_increment = 12",
        ])
        .await;
    let mut root = cluster.node(primary).root().await;
    root.kill_idle_control_sessions().await;
    let alter = "ALTER TABLE parts ADD c DECIMAL(40, 20) AS (a / b) STORED";
    client.run(alter).await.expect(alter);
    let (gtids, value) = (root.gtid_executed().await, "SELECT c FROM app.parts");
    let expected = root.value(value).await.expect("read the value");
    for replica in cluster.others(primary) {
        // A later check would replace a different replica with a clone, so read it at once.
        let mut root = cluster.node(replica).root().await;
        let wait = format!("DO WAIT_FOR_EXECUTED_GTID_SET('{gtids}')");
        root.run(&wait).await.expect("wait for the DDL");
        assert_eq!(root.value(value).await.expect("read the value"), expected);
    }
    cluster.stop();
}

/// A primary may fail before it has notified another node of the tables that need a consistency
/// check after DDL. The next primary must then find that DDL in the Raft log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_primary_finds_unchecked_ddl_in_its_log() {
    let binary = BINARY;
    let mut cluster = Cluster::start("definitions-untold", binary, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut client = connect(&cluster, primary).await;
    client
        .run_all(&[
            "CREATE TABLE parts (id INT PRIMARY KEY, a INT)",
            "INSERT INTO parts VALUES (1, 1)",
            "ALTER TABLE parts ADD third DECIMAL(20, 10) AS (a / 3) STORED",
        ])
        .await;
    // A switchover waits until the tables have been checked.
    let others = cluster.others(primary);
    let args = ["switchover", "--to", &others[0].to_string()];
    cluster
        .run_command(primary, &args)
        .await
        .expect("switch over");
    cluster.wait_until_healthy(TIMEOUT).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let all = [primary, others[0], others[1]];
    for node in all {
        cluster.node_mut(node).kill();
        let _ = std::fs::remove_file(cluster.node(node).dir.join("to_compare.json"));
    }
    change_without_logging(cluster.node(others[1]), "UPDATE app.parts SET a = 2").await;
    // If the changed server became the primary, an operator would have to choose between it and the former ones.
    for node in &all[..2] {
        cluster.node_mut(*node).start(false);
    }
    cluster.wait_for_primary_among(&all[..2], TIMEOUT).await;
    cluster.node_mut(others[1]).start(false);
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(60)).await;
    cluster.stop();
}

async fn connect(cluster: &Cluster, id: quorate_types::NodeId) -> SqlClient {
    let port = cluster.node(id).ports.read_write;
    SqlClient::connect(port).await.expect("connect")
}

/// The replica learns of all changes before it executes the first statement, and there are more than the history keeps.
#[tokio::test(flavor = "multi_thread")]
async fn lagging_replica_executes_each_statement_with_the_settings_of_its_time() {
    const TABLES: u32 = 120;
    let cluster = Cluster::start("lagging-settings", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let (mut root, replica) = (
        cluster.node(primary).root().await,
        cluster.others(primary)[0],
    );
    root.run_all(&["USE app", "CREATE TABLE gate (id INT PRIMARY KEY)"])
        .await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let mut locker = cluster.node(replica).root().await;
    locker.run_all(&["BEGIN", "SELECT * FROM app.gate"]).await;
    root.run_all(&["DROP TABLE gate"]).await;
    for number in 0..TABLES {
        let format = ["COMPACT", "REDUNDANT", "DYNAMIC"][number as usize % 3];
        root.run_all(&[
            &format!(
                "SET GLOBAL innodb_default_row_format = {format}, SESSION default_week_format = {}",
                number % 8
            ),
            &format!("CREATE TABLE t{number} (d DATE PRIMARY KEY, w INT AS (WEEK(d)) STORED)"),
        ])
        .await;
    }
    locker.run_all(&["COMMIT"]).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let query = "SELECT TABLE_NAME, ROW_FORMAT, GENERATION_EXPRESSION FROM information_schema.TABLES \
        JOIN information_schema.COLUMNS USING (TABLE_SCHEMA, TABLE_NAME) WHERE TABLE_SCHEMA = 'app' ORDER BY 1, 3";
    let expected = root.rows(query).await.expect(query);
    for id in cluster.others(primary) {
        assert_eq!(
            cluster
                .node(id)
                .root()
                .await
                .rows(query)
                .await
                .expect(query),
            expected,
            "node {id}"
        );
    }
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}
