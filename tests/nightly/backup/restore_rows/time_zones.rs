//! Restored rows keep their instants, and get the stored columns and index entries that the application gave them.

use quorate_tests::{ClusterOptions, SqlClient, assert_servers_equal};

use super::fixture::{TIMEOUT, UndoFixture};

const ZONE: &str = "CET-1CEST,M3.5.0,M10.5.0/3";
/// The first row is from just after local midnight, and the next two share a local time.
const SETUP: [&str; 8] = [
    "CREATE TABLE orders (id INT PRIMARY KEY, ts TIMESTAMP(3), hour INT AS (HOUR(ts)) STORED, KEY day ((DATE(ts))))",
    "INSERT INTO orders (id, ts) VALUES (1, '2026-05-01 22:30:00.5+00:00'), (2, '2026-10-25 00:30:00+00:00'), \
     (3, '2026-10-25 01:30:00+00:00'), (4, NULL)",
    "CREATE TABLE readings (ts TIMESTAMP(3) PRIMARY KEY, n INT, hour INT AS (HOUR(ts)), KEY (hour), \
     changed DATETIME ON UPDATE NOW())",
    "INSERT INTO readings (ts, n) VALUES ('2026-05-01 22:30:00.5+00:00', 1), ('2026-10-25 00:30:00+00:00', 2), \
     ('2026-10-25 01:30:00+00:00', 3)",
    "SET time_zone = '-08:00'",
    "CREATE TABLE abroad (id INT PRIMARY KEY, ts TIMESTAMP, KEY day ((DATE(ts))))",
    "INSERT INTO abroad WITH RECURSIVE n (i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < 300) \
     SELECT i, IF(i < 300, '2026-05-01 09:00', '2026-05-01 23:00') FROM n",
    "SET time_zone = DEFAULT",
];
const ROWS: &str = "SELECT id, UNIX_TIMESTAMP(ts), hour FROM orders UNION ALL \
    SELECT n, UNIX_TIMESTAMP(ts), hour FROM readings FORCE INDEX (hour) UNION ALL \
    SELECT id, 0, 0 FROM orders FORCE INDEX (day) WHERE DATE(ts) = '2026-05-02' ORDER BY 1, 2";

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_written_in_the_zone_that_reproduces_them() {
    let options = ClusterOptions {
        environment: vec![("TZ".to_owned(), ZONE.to_owned())],
        ..ClusterOptions::default()
    };
    let (undo, mut sql) = UndoFixture::start("undo-zones", options).await;
    sql.run_all(&SETUP).await;
    let before = sql.rows(ROWS).await.unwrap();
    sql.run_all(&[
        "DELETE FROM orders",
        "UPDATE readings SET n = 0, changed = '2020-01-01'",
        "TRUNCATE abroad",
    ])
    .await;
    undo.restore_before_mistake_in("orders").await;

    for (args, written) in [
        // Conditions are in UTC, in which the index is of no use.
        ("orders --where DATE(ts)='2026-05-01'", 1),
        ("orders --time-zone SYSTEM --where HOUR(ts)=2", 2),
        ("orders", 1),
        ("readings --revert n --only-if HOUR(ts)=1", 1),
        ("readings --revert n", 2),
    ] {
        assert_eq!(undo.written_rows(args), Ok(written), "{args}");
    }
    assert_eq!(sql.rows(ROWS).await.unwrap(), before);
    let age = "SELECT MAX(ABS(TIMESTAMPDIFF(HOUR, changed, NOW()))) FROM readings";
    assert_eq!(sql.value(age).await.as_deref(), Ok("0"));

    // Only the last batch shows that the zone is wrong.
    for args in ["abroad", "abroad --time-zone Atlantis/Centre"] {
        let refusal = undo.written_rows(args).unwrap_err();
        assert!(refusal.contains("--time-zone"), "{refusal}");
    }
    assert_eq!(undo.written_rows("abroad --time-zone -08:00"), Ok(300));
    // The restored data cannot show the zone of an index that it does not have.
    sql.run_all(&["ALTER TABLE readings ADD KEY later ((DATE(ts)))"])
        .await;
    let refusal = undo.written_rows("readings --revert n").unwrap_err();
    assert!(refusal.contains("`later`"), "{refusal}");
    let args = "readings --revert n --time-zone SYSTEM";
    assert_eq!(undo.written_rows(args), Ok(0));
    check_queries_of_restored_data(&undo);
    repair_index_of_another_zone(&mut sql).await;

    sql.run_all(&[
        "UPDATE orders SET ts = ts + INTERVAL 3 DAY",
        "DELETE FROM readings",
    ])
    .await;
    assert_servers_equal(&undo.cluster.sockets(), TIMEOUT).await;
    for node in undo.cluster.nodes.values() {
        let checks = node
            .root()
            .await
            .rows("CHECK TABLE app.orders, app.readings, app.damaged")
            .await;
        assert!(checks.unwrap().iter().map(|row| &row[3]).eq(["OK"; 3]));
    }
    undo.stop();
}

/// Damages a table as 0.4.0 did, and repairs it with the changelog's statement.
async fn repair_index_of_another_zone(sql: &mut SqlClient) {
    sql.run_all(&[
        "CREATE TABLE damaged LIKE orders",
        "SET time_zone = '+00:00'",
        "INSERT INTO damaged (id, ts) VALUES (1, '2026-05-01 22:30:00')",
        "SET time_zone = DEFAULT",
    ])
    .await;
    let hour = "SELECT MAX(hour) FROM damaged FORCE INDEX (day) WHERE DATE(ts) = '2026-05-02'";
    assert_eq!(sql.value(hour).await.as_deref(), Ok("NULL"));
    sql.run_all(&["ALTER TABLE damaged FORCE, ALGORITHM=COPY"])
        .await;
    assert_eq!(sql.value(hour).await.as_deref(), Ok("0"));
    sql.run_all(&["UPDATE damaged SET ts = ts + INTERVAL 3 DAY"])
        .await;
}

fn check_queries_of_restored_data(undo: &UndoFixture) {
    let query = |options: &str| {
        let mut command = undo.command(&format!("sql --restored before {options}-- -N -e"));
        let output = command
            .arg("SELECT ts FROM app.orders WHERE id = 1 AND DATE(ts) > '2026-04-30'")
            .output();
        let output = output.expect("run quorate");
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    };
    let [rows, warnings] = query("");
    assert_eq!(rows, "2026-05-01 22:30:00.500\n");
    assert!(warnings.contains("`day` of `app`.`orders`"), "{warnings}");
    let [rows, warnings] = query("--time-zone SYSTEM ");
    assert_eq!(rows, "2026-05-02 00:30:00.500\n");
    assert!(!warnings.contains("`day`"), "{warnings}");
}
