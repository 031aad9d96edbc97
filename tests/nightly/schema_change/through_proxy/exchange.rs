//! `EXCHANGE PARTITION` after an online schema change, which leaves its table with a row version.

use quorate_tests::{Cluster, SqlClient, SqlError};

use super::{ROWS, TIMEOUT, connect, create_large_table, start_with_policy};

const EXCHANGE: &str = "ALTER TABLE p EXCHANGE PARTITION x WITH TABLE app.t";
const DIFFERENT_OPTION: u16 = 1731;

/// Starts one node with the large tables `t` and `p`. Only `p` is partitioned, and only `t` has
/// the row with id 0.
async fn start(name: &str, policy: &str) -> (Cluster, SqlClient, tempfile::TempDir) {
    let (cluster, certs) = start_with_policy(name, 1, policy).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = connect(&cluster, primary).await;
    create_large_table(&mut sql, "t").await;
    sql.run_all(&[
        "CREATE TABLE p LIKE t",
        "ALTER TABLE p PARTITION BY RANGE (id) (PARTITION x VALUES LESS THAN MAXVALUE)",
        "INSERT INTO p SELECT * FROM t WHERE id > 0",
    ])
    .await;
    (cluster, sql, certs)
}

/// Adds the same index to both tables, with an online schema change for those in `online`.
async fn add_index(sql: &mut SqlClient, index: &str, online: &[&str]) {
    for table in ["p", "t"] {
        sql.run_all(&[&format!("ANALYZE TABLE {table}")]).await;
        let is_online = online.contains(&table);
        let algorithm = if is_online { "" } else { ", ALGORITHM=INPLACE" };
        let alter = format!("ALTER TABLE {table} ADD INDEX {index}{algorithm}");
        let info = sql.run_for_info(&alter).await;
        let info = info.expect("failed to add the index");
        assert_eq!(info.ends_with("Quorate: online"), is_online, "{info}");
    }
}

/// Asserts whether the tables hold each other's original rows.
async fn assert_swapped(sql: &mut SqlClient, is_swapped: bool) {
    let counts = "SELECT (SELECT COUNT(*) FROM p), (SELECT COUNT(*) FROM t)";
    let counts = sql.rows(counts).await.expect("failed to count the rows");
    let mut expected = [ROWS - 1, ROWS].map(|count| count.to_string());
    if is_swapped {
        expected.reverse();
    }
    assert_eq!(counts, [expected]);
}

/// Asserts that the exchange fails with error 1731, and returns the message that the client gets
/// and the one in `SHOW WARNINGS`.
async fn refused_exchange(sql: &mut SqlClient) -> (String, String) {
    let message = match sql.run(EXCHANGE).await {
        Err(SqlError::Server { code, message }) if code == DIFFERENT_OPTION => message,
        other => panic!("unexpected result of the exchange: {other:?}"),
    };
    let warnings = sql.rows("SHOW WARNINGS").await;
    let warnings = warnings.expect("failed to read the diagnostics");
    let code = DIFFERENT_OPTION.to_string();
    let error = warnings.iter().find(|row| row[1] == code);
    let error = error.expect("the diagnostics do not contain the error");
    (message, error[2].clone())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exchange_rebuilds_only_tables_that_were_changed_online() {
    let (cluster, mut sql, _certs) = start("alter-exchange", "online_or_plain").await;
    let cases: [(&str, &[&str]); 3] = [
        ("a (n)", &["p"]),
        ("b (name)", &["t"]),
        ("c (n, name)", &["p", "t"]),
    ];
    let mut is_swapped = false;
    for (index, online) in cases {
        add_index(&mut sql, index, online).await;
        let info = sql.run_for_info(EXCHANGE).await;
        let info = info.expect("the exchange failed");
        for table in ["p", "t"] {
            let is_named = info.contains(&format!("`{table}`"));
            assert_eq!(is_named, online.contains(&table), "{info}");
        }
        is_swapped = !is_swapped;
        assert_swapped(&mut sql, is_swapped).await;
    }

    // The client's own instant change prevents the exchange, as on plain MySQL.
    sql.run_all(&[
        "ALTER TABLE p ADD COLUMN own INT, ALGORITHM=INPLACE",
        "ALTER TABLE t ADD COLUMN own INT, ALGORITHM=INSTANT",
    ])
    .await;
    let (message, from_server) = refused_exchange(&mut sql).await;
    assert_eq!(message, from_server);
    assert_swapped(&mut sql, is_swapped).await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exchange_names_the_table_to_rebuild_if_plain_changes_are_not_allowed() {
    let (cluster, mut sql, _certs) = start("alter-exchange-online", "online").await;
    add_index(&mut sql, "a (n)", &["p"]).await;
    let (message, from_server) = refused_exchange(&mut sql).await;
    let remedy = message.strip_prefix(from_server.as_str());
    assert!(remedy.is_some_and(|text| text.contains("`p`")), "{message}");
    assert_swapped(&mut sql, false).await;
    sql.run_all(&["ALTER TABLE p FORCE, ALGORITHM=INPLACE", EXCHANGE])
        .await;
    assert_swapped(&mut sql, true).await;
    cluster.stop();
}
