//! Tests `ALTER TABLE … ADD id INT AUTO_INCREMENT`, which numbers the rows of a keyless table in
//! each server's own storage order.
//!
//! On mysqld's socket, nothing prevents that. Replicas that end up with different IDs are detected and cloned one at a time, before any of
//! them can be promoted. This must also work if the table is renamed, or if the statement spells
//! its name in another character set.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, ClusterStatus, SqlClient, assert_servers_equal, eventually, messages,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const EXPECTED_WARNINGS: &[&str] = &[
    messages::REPLICA_TABLE_DIFFERS,
    messages::OWN_TABLE_DIFFERS,
    messages::CLONING_DIFFERING_REPLICA,
    messages::RAFT_DIR_REPLACED,
    messages::PEER_REJECTED,
    // Logged by the node that lost its disk.
    messages::CLONE_FOR_AUTO_INCREMENT,
];

/// A test case: a keyless table, the DDL to run on it, and the table's name afterwards.
struct AlterCase {
    table: &'static str,
    statements: &'static [&'static str],
    name_after: &'static str,
    switches_over: bool,
}

const CASES: [AlterCase; 4] = [
    AlterCase {
        table: "plain",
        statements: &["ALTER TABLE plain ADD id INT AUTO_INCREMENT PRIMARY KEY, RENAME TO renamed"],
        name_after: "renamed",
        switches_over: false,
    },
    AlterCase {
        table: "people",
        statements: &[
            "ALTER TABLE people ADD id INT AUTO_INCREMENT PRIMARY KEY",
            "RENAME TABLE people TO members",
        ],
        name_after: "members",
        switches_over: false,
    },
    // The statement is in the client's character set, but the server stores table names in a
    // different one.
    AlterCase {
        table: "gr\u{f6}\u{df}e",
        statements: &[
            "SET NAMES latin1",
            "ALTER TABLE `gr\u{f6}\u{df}e` ADD id INT AUTO_INCREMENT PRIMARY KEY",
            "SET NAMES utf8mb4",
        ],
        name_after: "gr\u{c3}\u{b6}\u{c3}\u{178}e",
        switches_over: false,
    },
    AlterCase {
        table: "moving",
        statements: &["ALTER TABLE moving ADD id INT AUTO_INCREMENT PRIMARY KEY"],
        name_after: "moving",
        switches_over: true,
    },
];

/// Covers threat A44: a server that lost its disk must not number the rows differently when it
/// replays an old `ALTER TABLE`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_with_other_values_are_cloned() {
    let mut cluster = Cluster::start("new-numbers", BINARY, ClusterOptions::default()).await;
    for case in &CASES {
        check_ids_match(&cluster, case).await;
    }
    check_wiped_replica(&mut cluster).await;
    let cleared = eventually(TIMEOUT, async || {
        let statuses = cluster.statuses().await;
        let mut nodes = statuses.values().flat_map(ClusterStatus::nodes);
        nodes.all(|node| {
            node["differs"]
                .as_array()
                .is_none_or(|tables| tables.is_empty())
        })
    });
    assert!(cleared.await, "the status still reports a differing table");
    let cloned = format!("{}app.", messages::CLONE_REQUIRED);
    let expected = [EXPECTED_WARNINGS, &[cloned.as_str()]].concat();
    assert_eq!(cluster.unexpected_log_lines(&expected), [] as [String; 0]);
    cluster.stop();
}

/// Makes the replicas store two rows in a different order than the primary, runs the DDL, and
/// checks that all servers end up with the IDs that the client saw.
async fn check_ids_match(cluster: &Cluster, case: &AlterCase) {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut first = cluster.node(primary).root().await;
    first.run_all(&["USE app"]).await;
    let mut second = cluster.connect(primary).await;
    let AlterCase {
        table, name_after, ..
    } = case;
    // The table's name before the DDL, as a UTF-8 session sees it.
    let name_before = if table.is_ascii() { table } else { name_after };
    if table != name_after && !table.is_ascii() {
        first
            .run("SET NAMES latin1")
            .await
            .expect("set the character set");
        second
            .run("SET NAMES latin1")
            .await
            .expect("set the character set");
    }
    // The session that inserts first commits last, which happens naturally with many clients.
    first
        .run_all(&[
            &format!("CREATE TABLE `{table}` (name VARCHAR(20))"),
            "BEGIN",
            &format!("INSERT INTO `{table}` VALUES ('Ada')"),
        ])
        .await;
    let insert = format!("INSERT INTO `{table}` VALUES ('Bela')");
    second.run(&insert).await.expect(&insert);
    // Wait for the replicas. Otherwise their appliers could apply both rows in parallel, in either
    // order.
    for id in cluster.others(primary) {
        let count = format!("SELECT COUNT(*) FROM app.`{name_before}`");
        let has_row = eventually(TIMEOUT, async || {
            let Ok(mut server) = SqlClient::connect_root(&cluster.node(id).socket()).await else {
                return false;
            };
            server.rows(&count).await.is_ok_and(|rows| rows == [["1"]])
        });
        assert!(has_row.await, "node {id} is missing a row");
    }
    first.run("COMMIT").await.expect("commit the first row");
    let clones_before = count_ddl_clones(cluster);
    for sql in case.statements {
        first.run(sql).await.expect(sql);
    }
    let query = format!("SELECT GROUP_CONCAT(id, name ORDER BY id) FROM app.`{name_after}`");
    let expected = first.rows(&query).await.expect("read the IDs");
    if case.switches_over {
        let to = cluster.others(primary)[0];
        let args = ["switchover", "--to", &to.to_string()];
        cluster
            .run_command(primary, &args)
            .await
            .expect("switch over");
    }
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(120)).await;
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    let found = eventually(TIMEOUT, async || count_ddl_clones(cluster) > clones_before);
    assert!(
        found.await,
        "{table}: no replica was found to have different IDs"
    );
    for (id, socket) in cluster.sockets().iter().enumerate() {
        let mut server = SqlClient::connect_root(socket)
            .await
            .expect("connect as root");
        let actual = server.rows(&query).await.expect("read the IDs");
        assert_eq!(actual, expected, "{table} on server {id}");
    }
}

/// Checks that a node that lost its disk gets the same IDs. Without a clone, it would replay the
/// whole log, including the old DDL, long after the other servers were compared.
async fn check_wiped_replica(cluster: &mut Cluster) {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let replica = cluster.others(primary)[0];
    cluster.kill_node(replica).await;
    let dir = cluster.node(replica).dir.clone();
    for subdir in ["raft", "mysql"] {
        std::fs::remove_dir_all(dir.join(subdir)).expect("remove the directory");
    }
    std::fs::remove_file(dir.join("to_compare.json")).expect("remove the file");
    cluster.node_mut(replica).start(false);
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(120)).await;
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    let queries = CASES.map(|case| {
        format!(
            "SELECT GROUP_CONCAT(id, name ORDER BY id) FROM app.`{}`",
            case.name_after
        )
    });
    let mut server = SqlClient::connect_root(&cluster.node(replica).socket())
        .await
        .expect("connect as root");
    let mut client = cluster.connect(primary).await;
    for sql in &queries {
        let actual = server.rows(sql).await.expect("read the replica's IDs");
        assert_eq!(
            actual,
            client.rows(sql).await.expect("read the primary's IDs"),
            "{sql}"
        );
    }
}

/// Counts the log lines that report a replica being cloned because DDL had a different result on
/// it.
fn count_ddl_clones(cluster: &Cluster) -> usize {
    let logs = [1, 2, 3].map(NodeId).map(|id| {
        let log = std::fs::read_to_string(cluster.node(id).log()).unwrap_or_default();
        log.matches(messages::CLONING_DIFFERING_REPLICA).count()
    });
    logs.iter().sum()
}
