//! Replicas evaluate the expressions of a table with the settings of the writer's session, or the proxy refuses the write.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, SqlClient, SqlError, assert_servers_equal};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const TABLES: [&str; 4] = [
    "CREATE TABLE plain (id SERIAL PRIMARY KEY, filler LONGBLOB)",
    "CREATE TABLE parent (id INT PRIMARY KEY)",
    "CREATE TABLE orders (id SERIAL PRIMARY KEY, parent INT, ts TIMESTAMP, hour INT AS (HOUR(ts)) STORED, \
     KEY ((DATE(ts))), CHECK (HOUR(ts) = 3), FOREIGN KEY (parent) REFERENCES parent (id) ON DELETE CASCADE)",
    "INSERT INTO parent VALUES (1), (2)",
];
/// MySQL logs no zone for a transaction that begins with this write.
const FIRST_WRITE: &str = "INSERT INTO plain VALUES ()";
const ORDER: &str = "INSERT INTO orders (parent, ts) VALUES (1, '2026-05-02 03:00')";
const LARGE_WRITE: &str = "INSERT INTO plain (filler) SELECT RANDOM_BYTES(1000) FROM information_schema.COLUMNS LIMIT 2000";

#[tokio::test(flavor = "multi_thread")]
async fn transactions_carry_the_zone_of_their_session() {
    let cluster = Cluster::start("time-zones", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.node(primary).root().await;
    sql.run_all(&["USE app", "SET time_zone = '+09:00'"]).await;
    sql.run_all(&TABLES).await;
    let mut other_zone = cluster.connect(primary).await;
    other_zone.run_all(&["SET time_zone = '-11:00'"]).await;
    for compression in ["OFF", "ON"] {
        sql.run_all(&[&format!(
            "SET binlog_transaction_compression = {compression}"
        )])
        .await;
        for statements in [
            &["BEGIN", FIRST_WRITE, ORDER, "COMMIT"][..],
            &["BEGIN", LARGE_WRITE, ORDER, "COMMIT"],
            &[
                "XA START 'a'",
                FIRST_WRITE,
                ORDER,
                "XA END 'a'",
                "XA PREPARE 'a'",
                "XA COMMIT 'a'",
            ],
        ] {
            // An applier keeps the zone that was logged last.
            other_zone
                .run_all(&["INSERT INTO plain (filler) VALUES (NOW())"])
                .await;
            sql.run_all(statements).await;
        }
    }
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;

    other_zone
        .run_all(&["INSERT INTO plain (filler) VALUES (NOW())"])
        .await;
    sql.run_all(&[
        "SET binlog_transaction_compression = OFF",
        "DELETE FROM parent",
    ])
    .await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    for node in cluster.nodes.values() {
        let check = node.root().await.rows("CHECK TABLE app.orders").await;
        assert_eq!(check.expect("failed to check the table")[0][3], "OK");
    }
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_that_cannot_be_carried_are_refused_for_dependent_tables_only() {
    let cluster = Cluster::start("own-settings", BINARY, ClusterOptions::default()).await;
    let mut sql = cluster
        .connect(cluster.wait_for_primary(TIMEOUT).await)
        .await;
    sql.run_all(&TABLES[..1]).await;
    sql.run_all(&["BEGIN", FIRST_WRITE, "SET time_zone = '+09:00'", "COMMIT"])
        .await;

    sql.run_all(&TABLES[1..]).await;
    sql.run_all(&[
        "BEGIN",
        "SELECT * FROM plain",
        "SET time_zone = '+01:00'",
        ORDER,
        "SET time_zone = '+01:00'",
    ])
    .await;
    assert_refused(&mut sql, "SET time_zone = '+02:00'").await;
    sql.run_all(&["COMMIT", "SET time_zone = '+02:00'"]).await;
    assert_refused(
        &mut sql,
        &ORDER.replace("INSERT", "INSERT /*+ SET_VAR(time_zone = '+05:00') */"),
    )
    .await;

    sql.run_all(&[
        "BEGIN",
        FIRST_WRITE,
        "SET time_zone = '+03:00'",
        FIRST_WRITE,
    ])
    .await;
    assert_refused(&mut sql, ORDER).await;
    sql.run_all(&["COMMIT", ORDER]).await;

    sql.run_all(&[
        "SET div_precision_increment = 9",
        "CREATE TABLE shares (a INT PRIMARY KEY, third DECIMAL(20, 10) AS (a / 3) STORED)",
        "CREATE PROCEDURE add_share() INSERT INTO shares (a) VALUES (2)",
        FIRST_WRITE,
    ])
    .await;
    for statement in [
        "INSERT INTO shares (a) VALUES (1)",
        "SELECT * FROM shares",
        "CALL add_share()",
        "BEGIN; INSERT INTO shares (a) VALUES (1); COMMIT",
    ] {
        assert_refused(&mut sql, statement).await;
    }
    sql.run_all(&["SET div_precision_increment = DEFAULT", "CALL add_share()"])
        .await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
}

/// An account statement that waits for its commit keeps the node from reading the settings of other sessions.
#[tokio::test(flavor = "multi_thread")]
async fn zones_are_carried_while_accounts_change() {
    const ROUNDS: usize = 40;
    let cluster = Cluster::start("zones-and-accounts", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    cluster.connect(primary).await.run_all(&TABLES).await;
    let mut root = cluster.node(primary).root().await;
    let change_accounts = async {
        for number in 0.. {
            root.run_all(&[
                &format!("CREATE USER u{number}"),
                &format!("GRANT SELECT ON app.* TO u{number}"),
            ])
            .await;
        }
    };
    let write = async |zone: &str| {
        let mut sql = cluster.connect(primary).await;
        sql.run_all(&[&format!("SET time_zone = '{zone}'")]).await;
        for _ in 0..ROUNDS {
            sql.run_all(&["BEGIN", FIRST_WRITE, ORDER, "COMMIT"]).await;
        }
    };
    tokio::select! {
        () = change_accounts => {}
        _ = async { tokio::join!(write("+09:00"), write("-05:00"), write("SYSTEM")) } => {}
    }
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

async fn assert_refused(sql: &mut SqlClient, statement: &str) {
    let result = sql.run(statement).await;
    assert!(
        matches!(result, Err(SqlError::Server { code: 1227, .. })),
        "{statement}: {result:?}"
    );
}
