//! The proxy refuses the DDL that MySQL would log with another meaning, and accepts its neighbours.

use std::process::Command;
use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, SqlError, assert_servers_equal};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn are_refused_before_they_take_effect() {
    let cluster = Cluster::start("inexact-definitions", BINARY, ClusterOptions::default()).await;
    let mut sql = cluster
        .connect(cluster.wait_for_primary(TIMEOUT).await)
        .await;
    for (statement, is_refused) in [
        ("CREATE TABLE votes (kind ENUM('👍', 'none'))", false),
        (
            r"CREATE TABLE paths (e ENUM('ü'), c VARCHAR(9) DEFAULT ('a\\b'))",
            false,
        ),
        ("CREATE TABLE a SELECT * FROM votes", true),
        ("CREATE TABLE a AS TABLE app.`votes`", true),
        ("CREATE TABLE a (e SET('👍')) SELECT 1", true),
        ("CREATE TABLE a SELECT * FROM paths", false),
        ("CREATE TABLE b LIKE votes", false),
        ("CREATE TABLE parent (k INT, u INT UNIQUE, KEY (k))", false),
        (
            "CREATE TABLE d (k INT, FOREIGN KEY (k) REFERENCES app.parent (k) ON UPDATE CASCADE)",
            true,
        ),
        (
            "CREATE TABLE app.d (k INT, FOREIGN KEY (k) REFERENCES parent (u) ON UPDATE CASCADE)",
            false,
        ),
        (
            "ALTER TABLE d ADD FOREIGN KEY (k) REFERENCES parent (k) ON UPDATE CASCADE",
            true,
        ),
        ("SET sql_mode = 'NO_BACKSLASH_ESCAPES'", false),
        ("CREATE TABLE c SELECT * FROM paths", true),
        (r"CREATE PROCEDURE q() COMMENT 'a\b' DO 1", true),
        ("CREATE TABLE c (FTS_DOC_ID BIGINT UNSIGNED NOT NULL)", true),
        ("INSERT INTO paths VALUES (), ()", false),
        ("DO 0; ALTER TABLE paths ADD id SERIAL", true),
        ("SET sql_mode = DEFAULT", false),
        ("CREATE TEMPORARY TABLE scratch (kind ENUM('👍'))", false),
        ("CREATE TABLE c LIKE scratch", true),
        ("CREATE VIEW vü AS SELECT 'ü' AS x", false),
        ("SET NAMES latin1", false),
        ("CREATE VIEW `wü` AS SELECT 'ü' AS x", true),
        ("CREATE VIEW `wü` AS SELECT 1 AS x", false),
        ("CREATE PROCEDURE p() DO 'ü'", false),
        ("CREATE PROCEDURE commented() COMMENT 'ü' DO 1", false),
        ("CREATE PROCEDURE r() COMMENT 'ü' DO 'ü'", true),
        ("SET NAMES gbk", false),
        ("CREATE PROCEDURE `pü`() DO 1", true),
    ] {
        match sql.run(statement).await {
            Err(SqlError::Server { code: 1227, .. }) if is_refused => {}
            Ok(()) if !is_refused => {}
            result => panic!("{statement}: {result:?}"),
        }
    }
    check_reports_existing_tables(&cluster).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let query = "SELECT HEX(ROUTINE_COMMENT) FROM information_schema.ROUTINES WHERE ROUTINE_NAME = 'commented'";
    for node in cluster.nodes.values() {
        assert_eq!(
            node.root().await.value(query).await.expect(query),
            "C383C2BC"
        );
    }
    cluster.stop();
}

async fn check_reports_existing_tables(cluster: &Cluster) {
    let primary = cluster.node(cluster.wait_for_primary(TIMEOUT).await);
    let existing = [
        "CREATE TABLE app.documents (FTS_DOC_ID BIGINT UNSIGNED NOT NULL)",
        "CREATE TABLE app.keyless (k INT UNIQUE)",
        "CREATE TABLE app.child (k INT, FOREIGN KEY (k) REFERENCES app.keyless (k) ON UPDATE CASCADE)",
    ];
    primary.root().await.run_all(&existing).await;
    let check = Command::new(BINARY)
        .args(["check", "--config"])
        .arg(primary.config())
        .output();
    let report = String::from_utf8(check.expect("failed to run quorate check").stdout)
        .expect("the report is UTF-8");
    let report = report.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(
        report.contains("FTS_DOC_ID column: app.documents")
            && report.contains("cascade: app.keyless"),
        "{report}"
    );
}
