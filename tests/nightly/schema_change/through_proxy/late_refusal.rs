//! A change is refused during the copy if an expression of the table gives another result for an existing row. MySQL's
//! in-place `ALTER TABLE` keeps such a row, because it does not evaluate the expression.

use quorate_tests::SqlError;

use super::{TIMEOUT, connect, create_large_table, start_with_policy};

/// Each expression depends on a setting of [`WRITER_SETTINGS`]. The second gives the copied row another value, and the
/// others reject it.
const EXPRESSIONS: [&str; 4] = [
    "day DATE AS (CAST(source AS DATE)) STORED",
    "at_time TIME AS (CONCAT('00:00:00.', RIGHT(source, 1) + 8)) STORED",
    "CHECK (source IS NULL OR HOUR(at) = 17)",
    "CHECK (1 / (LENGTH(source) - 10) > 0)",
];
const WRITER_SETTINGS: &str =
    "SET sql_mode = 'ALLOW_INVALID_DATES,TIME_TRUNCATE_FRACTIONAL', time_zone = '+05:17'";

/// Adds an index to a table with each of the expressions. Asserts that the rows stay the same, and returns the results.
async fn add_indexes(policy: &str) -> Vec<Result<String, SqlError>> {
    let (cluster, _certs) = start_with_policy(&format!("late-{policy}"), 1, policy).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let (mut writer, mut sql) = (
        connect(&cluster, primary).await,
        connect(&cluster, primary).await,
    );
    writer.run_all(&[WRITER_SETTINGS]).await;
    let mut results = Vec::new();
    for expression in EXPRESSIONS {
        create_large_table(&mut sql, "t").await;
        let add = format!("ALTER TABLE t ADD source CHAR(10), ADD {expression}, ALGORITHM=COPY");
        let update =
            "UPDATE t SET source = '2021-04-31', at = '2026-06-01 17:00:00' WHERE id = 2000";
        writer.run_all(&[&add, update, "ANALYZE TABLE t"]).await;
        let read = "SELECT * FROM t WHERE id = 2000";
        let before = sql.rows(read).await.expect(read);
        results.push(sql.run_for_info("ALTER TABLE t ADD INDEX (n)").await);
        assert_eq!(sql.rows(read).await.expect(read), before, "{expression}");
        sql.run_all(&["DROP TABLE t"]).await;
    }
    cluster.stop();
    results
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_falls_back_to_a_plain_alter_table() {
    let results = add_indexes("online_or_plain").await;
    for result in &results {
        let is_plain = matches!(result, Ok(info) if info.contains("Quorate: not online"));
        assert!(is_plain, "{results:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_fails_with_1846_if_plain_changes_are_not_allowed() {
    let results = add_indexes("online").await;
    for result in &results {
        let is_refused = matches!(result, Err(SqlError::Server { code: 1846, .. }));
        assert!(is_refused, "{results:?}");
    }
}
