//! The rows of a failed statement reach no replica, even if its function or trigger has used a temporary table.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, SqlError, assert_servers_equal};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const SCHEMA: [&str; 7] = [
    "USE app",
    "CREATE TABLE payments (id INT PRIMARY KEY, fee INT)",
    "CREATE TABLE refunds LIKE payments",
    "CREATE FUNCTION fee() RETURNS INT DETERMINISTIC BEGIN CREATE TEMPORARY TABLE IF NOT EXISTS scratch (a INT); RETURN 1; END",
    "CREATE TRIGGER cleanup BEFORE INSERT ON refunds FOR EACH ROW DROP TEMPORARY TABLE IF EXISTS scratch",
    "CREATE FUNCTION pay() RETURNS INT DETERMINISTIC BEGIN INSERT INTO payments VALUES (-1, fee()), (-1, 0); RETURN 1; END",
    "GRANT EXECUTE ON app.* TO app",
];

#[tokio::test(flavor = "multi_thread")]
async fn leave_no_rows_in_the_binlog() {
    let cluster = Cluster::start("failed-statements", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    cluster.node(primary).root().await.run_all(&SCHEMA).await;
    let mut kept = 0;
    for (begin, commit) in [
        ("BEGIN", "COMMIT"),
        ("SET autocommit = 0", "SET autocommit = 1"),
    ] {
        for (statement, is_prepared) in [
            ("INSERT INTO payments VALUES (-1, fee()), (-1, 0)", false),
            ("INSERT INTO payments VALUES (-1, fee()), (-1, 0)", true),
            ("INSERT INTO refunds VALUES (-1, fee()), (-1, 0)", false),
            ("SELECT pay()", false),
        ] {
            let mut sql = cluster.connect(primary).await;
            sql.run_all(&[begin]).await;
            for _ in 0..2 {
                let result = match is_prepared {
                    true => sql.run_prepared(statement).await,
                    false => sql.run(statement).await,
                };
                assert!(
                    matches!(result, Err(SqlError::Server { code: 1062, .. })),
                    "{statement}: {result:?}"
                );
                let warnings = sql
                    .rows("SHOW WARNINGS")
                    .await
                    .expect("failed to read the warnings");
                assert!(warnings.iter().any(|row| row[1] == "1062"), "{warnings:?}");
                sql.run_all(&["GET DIAGNOSTICS CONDITION 1 @code = MYSQL_ERRNO"])
                    .await;
                assert_eq!(
                    sql.value("SELECT @code")
                        .await
                        .expect("failed to read the code"),
                    "1062"
                );
                kept += 1;
                sql.run_all(&[&format!("INSERT INTO payments VALUES ({kept}, fee())")])
                    .await;
            }
            sql.run_all(&[commit]).await;
            let count = sql.value("SELECT COUNT(*) FROM payments").await;
            assert_eq!(count.expect("failed to count the rows"), kept.to_string());
        }
    }
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}
