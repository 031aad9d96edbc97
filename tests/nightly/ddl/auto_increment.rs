//! `ALTER TABLE … ADD id INT AUTO_INCREMENT` numbers the rows of a keyless table in each server's storage order.
//! Replicas with other values are found and cloned one at a time, before any of them can be promoted, even if the table
//! was renamed or the statement does not name it plainly.

use std::time::Duration;

use quorate_tests::{Cluster, Options, Sql, Status, assert_servers_equal, eventually, messages};
use quorate_types::NodeId;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(30);
const EXPECTED: &[&str] = &[
    messages::REPLICA_TABLE_DIFFERS,
    messages::OWN_TABLE_DIFFERS,
    messages::DDL_RESULT_DIFFERS,
    messages::RAFT_DIR_REPLACED,
    messages::PEER_REJECTED,
    // The one that lost its disk.
    messages::CLONE_FOR_AUTO_INCREMENT,
];

/// A table without a key, what happens to it, and its name afterwards.
struct Way {
    table: &'static str,
    statements: &'static [&'static str],
    after: &'static str,
    switches_over: bool,
}

const WAYS: [Way; 4] = [
    Way {
        table: "plain",
        statements: &["ALTER TABLE plain ADD id INT AUTO_INCREMENT PRIMARY KEY, RENAME TO renamed"],
        after: "renamed",
        switches_over: false,
    },
    Way {
        table: "people",
        statements: &[
            "ALTER TABLE people ADD id INT AUTO_INCREMENT PRIMARY KEY",
            "RENAME TABLE people TO members",
        ],
        after: "members",
        switches_over: false,
    },
    // The text has the client's character set, the server's names another one.
    Way {
        table: "gr\u{f6}\u{df}e",
        statements: &[
            "SET NAMES latin1",
            "ALTER TABLE `gr\u{f6}\u{df}e` ADD id INT AUTO_INCREMENT PRIMARY KEY",
            "SET NAMES utf8mb4",
        ],
        after: "gr\u{c3}\u{b6}\u{c3}\u{178}e",
        switches_over: false,
    },
    Way {
        table: "moving",
        statements: &["ALTER TABLE moving ADD id INT AUTO_INCREMENT PRIMARY KEY"],
        after: "moving",
        switches_over: true,
    },
];

/// Deals with threat A44.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_with_other_values_are_cloned() {
    let mut cluster = Cluster::start("new-numbers", PROGRAM, Options::default()).await;
    for way in &WAYS {
        numbers_are_the_same(&cluster, way).await;
    }
    a_new_disk_has_them_too(&mut cluster).await;
    let named = eventually(SOON, async || {
        let statuses = cluster.statuses().await;
        let mut nodes = statuses.values().flat_map(Status::nodes);
        nodes.all(|node| {
            node["differs"]
                .as_array()
                .is_none_or(|tables| tables.is_empty())
        })
    });
    assert!(named.await, "a table is still said to differ");
    let cloned = format!("{}app.", messages::CLONE_REQUIRED);
    let expected = [EXPECTED, &[cloned.as_str()]].concat();
    assert_eq!(cluster.unexpected_log_lines(&expected), [] as [String; 0]);
    cluster.stop();
}

async fn numbers_are_the_same(cluster: &Cluster, way: &Way) {
    let primary = cluster.wait_for_primary(SOON).await;
    let port = cluster.node(primary).ports.read_write;
    let mut first = Sql::port(port).await.expect("a session");
    let mut second = Sql::port(port).await.expect("a session");
    let Way { table, after, .. } = way;
    // As UTF-8 has the name.
    let before = if table.is_ascii() { table } else { after };
    if table != after && !table.is_ascii() {
        first
            .run("SET NAMES latin1")
            .await
            .expect("another character set");
        second
            .run("SET NAMES latin1")
            .await
            .expect("another character set");
    }
    // Who writes first commits last, as happens by itself with many clients.
    for sql in [
        &format!("CREATE TABLE `{table}` (name VARCHAR(20))"),
        "BEGIN",
        &format!("INSERT INTO `{table}` VALUES ('Ada')"),
    ] {
        first.run(sql).await.expect(sql);
    }
    let insert = format!("INSERT INTO `{table}` VALUES ('Bela')");
    second.run(&insert).await.expect(&insert);
    // Else appliers may take both at once, in any order.
    for id in cluster.others(primary) {
        let look = format!("SELECT COUNT(*) FROM app.`{before}`");
        let has_it = eventually(SOON, async || {
            let Ok(mut there) = Sql::socket(&cluster.node(id).socket()).await else {
                return false;
            };
            there.rows(&look).await.is_ok_and(|rows| rows == [["1"]])
        });
        assert!(has_it.await, "node {id} lacks a row");
    }
    first.run("COMMIT").await.expect("the first row");
    let had = cloned(cluster);
    for sql in way.statements {
        first.run(sql).await.expect(sql);
    }
    let numbers = format!("SELECT GROUP_CONCAT(id, name ORDER BY id) FROM app.`{after}`");
    let seen = first.rows(&numbers).await.expect("what a client sees");
    if way.switches_over {
        let to = cluster.others(primary)[0];
        let words = ["switchover", "--to", &to.to_string()];
        cluster.ask(primary, &words).await.expect("a switchover");
    }
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(120)).await;
    cluster.wait_until_whole(Duration::from_secs(60)).await;
    let found = eventually(SOON, async || cloned(cluster) > had);
    assert!(found.await, "{table}: no replica had other numbers");
    for (id, socket) in cluster.sockets().iter().enumerate() {
        let mut there = Sql::socket(socket).await.expect("root's session");
        let theirs = there.rows(&numbers).await.expect("its numbers");
        assert_eq!(theirs, seen, "{table} on server {id}");
    }
}

/// A server that lost its disk executes the whole log, with the old statements, when the others were compared long ago.
async fn a_new_disk_has_them_too(cluster: &mut Cluster) {
    let primary = cluster.wait_for_primary(SOON).await;
    let replica = cluster.others(primary)[0];
    cluster.kill_node(replica).await;
    let dir = cluster.node(replica).dir.clone();
    for folder in ["raft", "mysql"] {
        std::fs::remove_dir_all(dir.join(folder)).expect("lose a folder");
    }
    std::fs::remove_file(dir.join("to_compare.json")).expect("lose a file");
    cluster.node_mut(replica).start(false);
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(120)).await;
    cluster.wait_until_whole(Duration::from_secs(60)).await;
    let numbers = WAYS.map(|way| {
        format!(
            "SELECT GROUP_CONCAT(id, name ORDER BY id) FROM app.`{}`",
            way.after
        )
    });
    let mut there = Sql::socket(&cluster.node(replica).socket())
        .await
        .expect("root's session");
    let mut seen = Sql::port(cluster.node(primary).ports.read_write)
        .await
        .expect("a session");
    for sql in &numbers {
        let theirs = there.rows(sql).await.expect("its numbers");
        assert_eq!(
            theirs,
            seen.rows(sql).await.expect("the primary's numbers"),
            "{sql}"
        );
    }
}

/// How often a replica was cloned for a statement.
fn cloned(cluster: &Cluster) -> usize {
    let logs = [1, 2, 3].map(NodeId).map(|id| {
        let log = std::fs::read_to_string(cluster.node(id).log()).unwrap_or_default();
        log.matches(messages::DDL_RESULT_DIFFERS).count()
    });
    logs.iter().sum()
}
