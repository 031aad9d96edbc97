//! Each statement runs twice: through the proxy, and on mysqld's Unix socket against a reference
//! table in another schema. Both runs must give the same response and the same table.

use quorate_tests::{Cluster, SqlClient, SqlError, assert_servers_equal};

use super::{TIMEOUT, connect, create_large_table, last_change, start_cluster};

/// The expected method by which an `ALTER TABLE` through the proxy is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AlterMethod {
    /// The statement runs as an online schema change.
    Online,
    /// mysqld executes the statement directly, or rejects it before an online schema change starts.
    Direct,
}

/// The test cases: the session's setup statements, the statement under test, and the expected
/// method.
const CASES: [(&[&str], &str, AlterMethod); 23] = [
    (
        &[],
        "ALTER TABLE t ADD INDEX i (n), MODIFY id BIGINT",
        AlterMethod::Online,
    ),
    (
        &[],
        "/* step 2 */ CREATE INDEX `j` ON `t` (name) COMMENT 'a;b';",
        AlterMethod::Online,
    ),
    (&[], "ALTER TABLE t ADD c INT", AlterMethod::Direct),
    (
        &["SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO'"],
        "ALTER TABLE t MODIFY id BIGINT AUTO_INCREMENT, AUTO_INCREMENT=9000, ALGORITHM=COPY",
        AlterMethod::Direct,
    ),
    (
        &["SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO'"],
        "ALTER TABLE t FORCE, AUTO_INCREMENT=3000",
        AlterMethod::Online,
    ),
    (
        &[],
        "ALTER TABLE t DROP INDEX j, MODIFY name VARCHAR(30)",
        AlterMethod::Direct,
    ),
    (
        &[],
        "ALTER TABLE t ADD INDEX k (c), ALGORITHM=DEFAULT",
        AlterMethod::Direct,
    ),
    (
        &["SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO'"],
        "ALTER TABLE t MODIFY id BIGINT NOT NULL",
        AlterMethod::Online,
    ),
    (
        &[],
        "ALTER TABLE t ADD INDEX (nothing)",
        AlterMethod::Direct,
    ),
    (&[], "ALTER TABLE t ADD INDEX", AlterMethod::Direct),
    (&[], "ALTER TABLE t ADD UNIQUE u (n)", AlterMethod::Online),
    (
        &[],
        "ALTER TABLE t MODIFY n INT NOT NULL",
        AlterMethod::Online,
    ),
    (
        &[],
        "ALTER TABLE t ADD CONSTRAINT small CHECK (id < 2000)",
        AlterMethod::Online,
    ),
    (
        &["SET sql_mode = ''"],
        "ALTER TABLE t MODIFY name VARCHAR(6)",
        AlterMethod::Online,
    ),
    (
        &["SET time_zone = '+05:00'"],
        "ALTER TABLE t MODIFY at DATETIME",
        AlterMethod::Online,
    ),
    (
        &["SET sql_mode = 'ANSI_QUOTES,NO_BACKSLASH_ESCAPES'"],
        r#"ALTER TABLE "t" CHANGE "c" "ä" BIGINT COMMENT 'c:\'"#,
        AlterMethod::Online,
    ),
    (
        &["LOCK TABLES t WRITE"],
        "ALTER TABLE t ADD INDEX l (at)",
        AlterMethod::Direct,
    ),
    (
        &["CREATE TEMPORARY TABLE t (n INT)"],
        "ALTER TABLE t ADD INDEX m (n)",
        AlterMethod::Direct,
    ),
    (
        &["BEGIN", "DELETE FROM t WHERE id = 5"],
        "ALTER TABLE t FORCE",
        AlterMethod::Online,
    ),
    (
        &["SET SESSION TRANSACTION READ ONLY"],
        "ALTER TABLE t FORCE",
        AlterMethod::Direct,
    ),
    (
        &[],
        "UPDATE t SET n = 1 WHERE id = 1; SELECT id FROM t LIMIT 300; ALTER TABLE t MODIFY n BIGINT; \
         CREATE TABLE small (a INT); ALTER TABLE small FORCE; UPDATE t SET n = 1 << 40 WHERE id = 2",
        AlterMethod::Online,
    ),
    (
        &[],
        "DO 0; ALTER TABLE t ADD UNIQUE (n); DELETE FROM t",
        AlterMethod::Online,
    ),
    (
        &[],
        "ALTER TABLE t PARTITION BY HASH (id) PARTITIONS 2",
        AlterMethod::Online,
    ),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_and_errors_match_a_plain_server() {
    let (cluster, _certs) = start_cluster("alter-statements").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let other = cluster.others(primary)[0];
    let mut root = cluster.node(primary).root().await;
    root.run_all(&["CREATE DATABASE twin"]).await;
    for table in ["app.t", "twin.t"] {
        create_large_table(&mut root, table).await;
    }
    for (number, (setup, statement, method)) in CASES.into_iter().enumerate() {
        let mut direct = cluster.node(primary).root().await;
        direct.run_all(&["USE twin"]).await;
        direct.run_all(setup).await;
        let expected = error_code(direct.run(statement).await);
        let mut proxied = connect(&cluster, [primary, other][number % 2]).await;
        proxied.run_all(setup).await;
        let earlier = last_change(&cluster).await["id"].as_u64();
        let result = proxied.run(statement).await;
        println!("{statement}: {result:?}");
        assert_eq!(error_code(result), expected, "{statement}");
        for session in [&mut proxied, &mut direct] {
            session.run_all(&["ROLLBACK", "UNLOCK TABLES"]).await;
        }
        assert_eq!(
            table_state(&mut root, "app").await,
            table_state(&mut root, "twin").await,
            "{statement}"
        );
        let is_new = last_change(&cluster).await["id"].as_u64() > earlier;
        assert_eq!(is_new, method == AlterMethod::Online, "{statement}");
    }
    let mut sql = connect(&cluster, other).await;
    let prepared = "ALTER TABLE app.t REMOVE PARTITIONING";
    sql.run_prepared(prepared).await.expect(prepared);
    assert_eq!(last_change(&cluster).await["change"], "REMOVE PARTITIONING");

    check_client_privileges(&cluster, &mut root).await;
    check_unsupported_changes(&mut sql).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
}

fn error_code(result: Result<(), SqlError>) -> Option<u16> {
    match result {
        Ok(()) => None,
        Err(SqlError::Server { code, .. }) => Some(code),
        Err(lost) => panic!("{lost}"),
    }
}

/// Returns the definition of table `t` in `schema`, and a checksum of its rows.
async fn table_state(root: &mut SqlClient, schema: &str) -> [String; 2] {
    let shown = root.rows(&format!("SHOW CREATE TABLE {schema}.t")).await;
    let sum = format!("SELECT SUM(CRC32(CONCAT_WS(',', id, n, name, at, body))) FROM {schema}.t");
    let sum = root
        .value(&sum)
        .await
        .expect("failed to checksum the table");
    [
        shown.expect("failed to run `SHOW CREATE TABLE`")[0][1].clone(),
        sum,
    ]
}

/// Asserts that an online schema change requires the client's privileges, not those of the node's
/// account.
async fn check_client_privileges(cluster: &Cluster, root: &mut SqlClient) {
    root.run_all(&["CREATE USER indexer", "GRANT INDEX ON app.t TO indexer"])
        .await;
    let port = cluster.read_write_ports()[0];
    let mut sql = SqlClient::connect_as(port, "indexer", None, None)
        .await
        .expect("failed to open a session");
    for (statement, expected) in [
        ("ALTER TABLE app.t DROP body, FORCE", Some(1142)),
        ("CREATE INDEX x ON app.t (n), DROP body", Some(1064)),
        ("CREATE INDEX x ON twin.t (n)", Some(1142)),
        ("CREATE INDEX x ON app.t (name)", None),
    ] {
        assert_eq!(
            error_code(sql.run(statement).await),
            expected,
            "{statement}"
        );
    }
    assert_eq!(last_change(cluster).await["change"], "ADD INDEX x (name)");
}

/// Asserts that changes that cannot run online fail with an explanation, and that
/// `ALGORITHM=DEFAULT` runs one directly.
async fn check_unsupported_changes(sql: &mut SqlClient) {
    sql.run_all(&["ALTER TABLE t ADD stamp TIMESTAMP NULL"])
        .await;
    for statement in [
        "ALTER TABLE t ADD day DATE AS (DATE(STAMP)) STORED",
        "ALTER TABLE t ADD INDEX ((DATE(stamp)))",
    ] {
        assert_eq!(
            error_code(sql.run(statement).await),
            Some(1846),
            "{statement}"
        );
    }
    let refused = sql.run("ALTER TABLE t ADD FULLTEXT (name)").await;
    let is_explained = matches!(&refused, Err(SqlError::Server { code: 1846, message })
        if message.contains("full-text") && message.contains("MiB") && message.contains("ALGORITHM=DEFAULT"));
    assert!(is_explained, "{refused:?}");
    let plain = "ALTER TABLE t ADD FULLTEXT (name), ALGORITHM=DEFAULT";
    sql.run_all(&[plain, "ALTER TABLE t DROP INDEX x"]).await;
}
