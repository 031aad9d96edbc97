//! Tests the comparison of the lists of objects and accounts, and of their definitions.

use quorate_tests::{assert_servers_equal, change_without_logging, eventually};

use super::{TIMEOUT, start, wait_for_marks};

/// Statements that leave other times, grantors, statuses or texts on a replica, although nothing differs.
const OBJECTS: [&str; 18] = [
    "USE app",
    "SET time_zone = '+05:00', sql_quote_show_create = OFF, NAMES latin1",
    "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, v INT, s CHAR(9) DEFAULT (CONCAT('a', 'b')), \
     ts TIMESTAMP DEFAULT '2020-01-01', CHECK (s <> 'x'))",
    "CREATE TABLE columns_ (id INT PRIMARY KEY, v INT DEFAULT 1)",
    "CREATE TABLE indexes (id INT PRIMARY KEY, v INT)",
    "CREATE TABLE parts (id INT PRIMARY KEY) PARTITION BY HASH (id) PARTITIONS 2",
    "CREATE TABLE child (id INT PRIMARY KEY, CONSTRAINT k FOREIGN KEY (id) REFERENCES t (id))",
    "CREATE VIEW v AS SELECT id, v / 3 AS third FROM t",
    "CREATE PROCEDURE p() BEGIN /* a comment */ DO 1; END",
    "CREATE FUNCTION f(x INT) RETURNS INT DETERMINISTIC RETURN x",
    "CREATE TRIGGER tr BEFORE INSERT ON t FOR EACH ROW SET NEW.v = 1",
    "CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO DO 1",
    "CREATE EVENT once ON SCHEDULE AT NOW() DO DO 1",
    "CREATE USER a IDENTIFIED BY RANDOM PASSWORD, b IDENTIFIED BY 'b', c",
    "CREATE ROLE r",
    "GRANT SELECT (v), INSERT ON app.t TO a, b",
    "GRANT ALL ON *.* TO c",
    "INSERT IGNORE INTO t (id) VALUES (1), (1), (NULL)",
];

/// A change on one replica, and the mark that it causes. Sorted by the marks.
const CHANGES: [(&str, &str); 14] = [
    ("REVOKE SELECT (v) ON app.t FROM a", "account a@%"),
    ("GRANT r TO b", "account b@%"),
    ("CREATE USER extra", "account extra@%"),
    ("ALTER EVENT app.e DO DO 2", "event app.e"),
    ("DROP FUNCTION app.f", "function app.f"),
    (
        "ALTER PROCEDURE app.p SQL SECURITY INVOKER",
        "procedure app.p",
    ),
    ("CREATE SCHEMA extra", "schema extra"),
    (
        "ALTER TABLE app.child DROP FOREIGN KEY k",
        "table app.child",
    ),
    (
        "ALTER TABLE app.columns_ ALTER v SET DEFAULT 2",
        "table app.columns_",
    ),
    (
        "CREATE TABLE app.extra (id INT PRIMARY KEY)",
        "table app.extra",
    ),
    (
        "CREATE UNIQUE INDEX i ON app.indexes (v)",
        "table app.indexes",
    ),
    (
        "ALTER TABLE app.parts COALESCE PARTITION 1",
        "table app.parts",
    ),
    ("DROP TRIGGER app.tr", "trigger app.tr"),
    ("ALTER VIEW app.v AS SELECT id FROM app.t", "view app.v"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_kind_of_definition_is_compared_and_repaired() {
    let config = "[verify]\nevery_s = 1\nduty_percent = 30\nrepair = false\n";
    let (cluster, primary) = start("check-definitions", 3, config).await;
    let replica = cluster.others(primary)[0];
    cluster.node(primary).root().await.run_all(&OBJECTS).await;
    let is_equal = async || cluster.run_command(primary, &["verify"]).await.is_ok();
    assert!(eventually(TIMEOUT, is_equal).await);
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);

    for (change, _) in CHANGES {
        change_without_logging(cluster.node(replica), change).await;
    }
    wait_for_marks(&cluster, replica, &CHANGES.map(|(_, mark)| mark)).await;
    let keep = ["recover", "--keep-data", &primary.to_string(), "--yes"];
    cluster
        .run_command(primary, &keep)
        .await
        .expect("have the replica cloned");
    wait_for_marks(&cluster, replica, &[]).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert!(eventually(TIMEOUT, is_equal).await);
    cluster.stop();
}
