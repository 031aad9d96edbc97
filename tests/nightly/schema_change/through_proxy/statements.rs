//! Each statement runs twice: through the proxy, and on mysqld's Unix socket against a reference
//! table in another schema. Both runs must give the same response and the same table.

use quorate_tests::{Cluster, Sql, SqlError, assert_servers_equal};

use super::{SOON, last_change, make_large, port, start};

/// The expected method by which an `ALTER TABLE` through the proxy is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    /// The statement runs as an online schema change.
    Steps,
    /// mysqld executes the statement directly, or rejects it before an online schema change starts.
    Plain,
}

/// The test cases: the session's setup statements, the statement under test, and the expected
/// method.
const CASES: [(&[&str], &str, Way); 23] = [
    (
        &[],
        "ALTER TABLE t ADD INDEX i (n), MODIFY id BIGINT",
        Way::Steps,
    ),
    (
        &[],
        "/* step 2 */ CREATE INDEX `j` ON `t` (name) COMMENT 'a;b';",
        Way::Steps,
    ),
    (&[], "ALTER TABLE t ADD c INT", Way::Plain),
    (
        &["SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO'"],
        "ALTER TABLE t MODIFY id BIGINT AUTO_INCREMENT, AUTO_INCREMENT=9000, ALGORITHM=COPY",
        Way::Plain,
    ),
    (
        &["SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO'"],
        "ALTER TABLE t FORCE, AUTO_INCREMENT=3000",
        Way::Steps,
    ),
    (
        &[],
        "ALTER TABLE t DROP INDEX j, MODIFY name VARCHAR(30)",
        Way::Plain,
    ),
    (
        &[],
        "ALTER TABLE t ADD INDEX k (c), ALGORITHM=DEFAULT",
        Way::Plain,
    ),
    (
        &["SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO'"],
        "ALTER TABLE t MODIFY id BIGINT NOT NULL",
        Way::Steps,
    ),
    (&[], "ALTER TABLE t ADD INDEX (nothing)", Way::Plain),
    (&[], "ALTER TABLE t ADD INDEX", Way::Plain),
    (&[], "ALTER TABLE t ADD UNIQUE u (n)", Way::Steps),
    (&[], "ALTER TABLE t MODIFY n INT NOT NULL", Way::Steps),
    (
        &[],
        "ALTER TABLE t ADD CONSTRAINT small CHECK (id < 2000)",
        Way::Steps,
    ),
    (
        &["SET sql_mode = ''"],
        "ALTER TABLE t MODIFY name VARCHAR(6)",
        Way::Steps,
    ),
    (
        &["SET time_zone = '+05:00'"],
        "ALTER TABLE t MODIFY at DATETIME",
        Way::Steps,
    ),
    (
        &["SET sql_mode = 'ANSI_QUOTES,NO_BACKSLASH_ESCAPES'"],
        r#"ALTER TABLE "t" CHANGE "c" "ä" BIGINT COMMENT 'c:\'"#,
        Way::Steps,
    ),
    (
        &["LOCK TABLES t WRITE"],
        "ALTER TABLE t ADD INDEX l (at)",
        Way::Plain,
    ),
    (
        &["CREATE TEMPORARY TABLE t (n INT)"],
        "ALTER TABLE t ADD INDEX m (n)",
        Way::Plain,
    ),
    (
        &["BEGIN", "DELETE FROM t WHERE id = 5"],
        "ALTER TABLE t FORCE",
        Way::Steps,
    ),
    (
        &["SET SESSION TRANSACTION READ ONLY"],
        "ALTER TABLE t FORCE",
        Way::Plain,
    ),
    (
        &[],
        "UPDATE t SET n = 1 WHERE id = 1; SELECT id FROM t LIMIT 300; ALTER TABLE t MODIFY n BIGINT; \
         CREATE TABLE small (a INT); ALTER TABLE small FORCE; UPDATE t SET n = 1 << 40 WHERE id = 2",
        Way::Steps,
    ),
    (
        &[],
        "DO 0; ALTER TABLE t ADD UNIQUE (n); DELETE FROM t",
        Way::Steps,
    ),
    (
        &[],
        "ALTER TABLE t PARTITION BY HASH (id) PARTITIONS 2",
        Way::Steps,
    ),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_and_errors_match_a_plain_server() {
    let (cluster, _certs) = start("alter-statements").await;
    let primary = cluster.wait_for_primary(SOON).await;
    let other = cluster.others(primary)[0];
    let mut root = cluster.node(primary).root().await;
    root.run_all(&["CREATE DATABASE twin"]).await;
    for table in ["app.t", "twin.t"] {
        make_large(&mut root, table).await;
    }
    for (number, (before, statement, way)) in CASES.into_iter().enumerate() {
        let mut at_server = cluster.node(primary).root().await;
        at_server.run_all(&["USE twin"]).await;
        at_server.run_all(before).await;
        let wanted = code(at_server.run(statement).await);
        let mut at_port = port(&cluster, [primary, other][number % 2]).await;
        at_port.run_all(before).await;
        let earlier = last_change(&cluster).await["id"].as_u64();
        let answer = at_port.run(statement).await;
        println!("{statement}: {answer:?}");
        assert_eq!(code(answer), wanted, "{statement}");
        for session in [&mut at_port, &mut at_server] {
            session.run_all(&["ROLLBACK", "UNLOCK TABLES"]).await;
        }
        assert_eq!(
            table(&mut root, "app").await,
            table(&mut root, "twin").await,
            "{statement}"
        );
        let is_new = last_change(&cluster).await["id"].as_u64() > earlier;
        assert_eq!(is_new, way == Way::Steps, "{statement}");
    }
    let mut sql = port(&cluster, other).await;
    let prepared = "ALTER TABLE app.t REMOVE PARTITIONING";
    sql.run_prepared(prepared).await.expect(prepared);
    assert_eq!(last_change(&cluster).await["change"], "REMOVE PARTITIONING");

    privileges_are_the_client_s(&cluster, &mut root).await;
    what_cannot_go_in_steps_is_said(&mut sql).await;
    assert_servers_equal(&cluster.sockets(), SOON).await;
    cluster.stop();
}

fn code(answer: Result<(), SqlError>) -> Option<u16> {
    match answer {
        Ok(()) => None,
        Err(SqlError::Server { code, .. }) => Some(code),
        Err(lost) => panic!("{lost}"),
    }
}

/// Returns the definition of table `t` in `schema`, and a checksum of its rows.
async fn table(root: &mut Sql, schema: &str) -> [String; 2] {
    let shown = root.rows(&format!("SHOW CREATE TABLE {schema}.t")).await;
    let sum = format!("SELECT SUM(CRC32(CONCAT_WS(',', id, n, name, at, body))) FROM {schema}.t");
    let sum = root.value(&sum).await.expect("failed to checksum the table");
    [shown.expect("failed to run `SHOW CREATE TABLE`")[0][1].clone(), sum]
}

/// Asserts that an online schema change requires the client's privileges, not those of the node's
/// account.
async fn privileges_are_the_client_s(cluster: &Cluster, root: &mut Sql) {
    root.run_all(&["CREATE USER indexer", "GRANT INDEX ON app.t TO indexer"])
        .await;
    let port = cluster.read_write_ports()[0];
    let mut sql = Sql::port_as(port, "indexer", None, None)
        .await
        .expect("failed to open a session");
    for (statement, wanted) in [
        ("ALTER TABLE app.t DROP body, FORCE", Some(1142)),
        ("CREATE INDEX x ON app.t (n), DROP body", Some(1064)),
        ("CREATE INDEX x ON twin.t (n)", Some(1142)),
        ("CREATE INDEX x ON app.t (name)", None),
    ] {
        assert_eq!(code(sql.run(statement).await), wanted, "{statement}");
    }
    assert_eq!(last_change(cluster).await["change"], "ADD INDEX x (name)");
}

/// Asserts that changes that cannot run online fail with an explanation, and that
/// `ALGORITHM=DEFAULT` runs one directly.
async fn what_cannot_go_in_steps_is_said(sql: &mut Sql) {
    sql.run_all(&["ALTER TABLE t ADD stamp TIMESTAMP NULL"])
        .await;
    for computes in [
        "ALTER TABLE t ADD day DATE AS (DATE(STAMP)) STORED",
        "ALTER TABLE t ADD INDEX ((DATE(stamp)))",
    ] {
        assert_eq!(code(sql.run(computes).await), Some(1846), "{computes}");
    }
    let refused = sql.run("ALTER TABLE t ADD FULLTEXT (name)").await;
    let is_said = matches!(&refused, Err(SqlError::Server { code: 1846, message })
        if message.contains("full-text") && message.contains("MiB") && message.contains("ALGORITHM=DEFAULT"));
    assert!(is_said, "{refused:?}");
    let plain = "ALTER TABLE t ADD FULLTEXT (name), ALGORITHM=DEFAULT";
    sql.run_all(&[plain, "ALTER TABLE t DROP INDEX x"]).await;
}
