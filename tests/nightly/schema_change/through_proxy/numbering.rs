//! A new `AUTO_INCREMENT` column of a table without a key gets the numbers of a plain `ALTER TABLE`, on all servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_tests::{Cluster, SqlClient, SqlError, assert_servers_equal, eventually, messages};
use quorate_types::NodeId;

use super::{TIMEOUT, start_with_policy};

const ADD_ID: &str = "ADD id INT AUTO_INCREMENT PRIMARY KEY";
const COLUMNS: &str = "(n INT, name VARCHAR(9))";

/// Creates `table`, whose first rows the replicas store in another order than the primary.
async fn create_unordered(cluster: &Cluster, primary: NodeId, table: &str, definition: &str) {
    let (mut first, mut second) = (
        cluster.connect(primary).await,
        cluster.connect(primary).await,
    );
    let insert = |rows: &str| format!("INSERT INTO {table} (n, name) VALUES {rows}");
    first
        .run_all(&[
            &format!("CREATE TABLE {table} {definition}"),
            "BEGIN",
            &insert("(NULL, 'z')"),
        ])
        .await;
    second
        .run_all(&[&insert("(0, 'b'), (7, 'B'), (NULL, 'a')")])
        .await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    first.run_all(&["COMMIT"]).await;
}

async fn rows(sql: &mut SqlClient, query: &str) -> Vec<Vec<String>> {
    sql.rows(query).await.expect(query)
}

#[tokio::test(flavor = "multi_thread")]
async fn numbers_are_those_of_a_plain_server() {
    let (cluster, _certs) = start_with_policy("numbering", 3, "online_or_plain").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.connect(primary).await;
    sql.run_all(&[
        "CREATE TABLE parent (n INT PRIMARY KEY)",
        "INSERT INTO parent VALUES (0), (7)",
    ])
    .await;
    let mut root = cluster.node(primary).root().await;
    for (definition, change) in [
        (COLUMNS, ADD_ID),
        (
            "(n INT, name VARCHAR(9), KEY (name, n))",
            "ADD id SERIAL FIRST, AUTO_INCREMENT = 50",
        ),
        (COLUMNS, "MODIFY n BIGINT AUTO_INCREMENT, ADD KEY (n)"),
        (
            "(n INT, name VARCHAR(9), up VARCHAR(9) AS (UPPER(name)), UNIQUE (n))",
            "ADD id INT AUTO_INCREMENT UNIQUE, DROP n",
        ),
        (
            "(n INT, name VARCHAR(9), FOREIGN KEY (n) REFERENCES parent (n) ON DELETE CASCADE)",
            ADD_ID,
        ),
    ] {
        create_unordered(&cluster, primary, "t", definition).await;
        // A temporary table is on the primary only, and gets a plain `ALTER TABLE`.
        root.run_all(&[
            "CREATE TEMPORARY TABLE app.plain LIKE app.t",
            "INSERT INTO app.plain (n, name) SELECT n, name FROM app.t USE INDEX ()",
            &format!("ALTER TABLE app.plain {change}"),
        ])
        .await;
        sql.run_all(&[&format!("ALTER TABLE t {change}")]).await;
        let expected = rows(&mut root, "SELECT * FROM app.plain ORDER BY BINARY name").await;
        assert_eq!(
            rows(&mut sql, "SELECT * FROM t ORDER BY BINARY name").await,
            expected,
            "{change}"
        );
        assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
        root.run_all(&["DROP TABLE app.t, app.plain"]).await;
    }
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn statement_that_cannot_be_a_copy_is_refused_only_if_it_numbers_rows() {
    let (cluster, _certs) = start_with_policy("numbering-refused", 3, "online_or_plain").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.connect(primary).await;
    create_unordered(&cluster, primary, "t", COLUMNS).await;
    sql.run_all(&["CREATE TABLE no_rows LIKE t"]).await;
    for clause in ["ALGORITHM=COPY", "RENAME TO u"] {
        let result = sql.run(&format!("ALTER TABLE t {ADD_ID}, {clause}")).await;
        assert!(
            matches!(result, Err(SqlError::Server { code: 1227, .. })),
            "{clause}: {result:?}"
        );
    }
    sql.run_all(&[
        &format!("ALTER TABLE no_rows {ADD_ID}, ALGORITHM=COPY"),
        "CREATE TABLE has_ids SELECT n, n AS serial FROM (SELECT 1 n UNION SELECT 2) ids",
        "ALTER TABLE has_ids ADD KEY (serial)",
        "ALTER TABLE has_ids MODIFY n INT AUTO_INCREMENT PRIMARY KEY, ALGORITHM=COPY",
    ])
    .await;
    let result = sql
        .run(&format!(
            "ALTER TABLE t {ADD_ID}; CREATE PROCEDURE p() DO 1"
        ))
        .await;
    assert!(
        matches!(result, Err(SqlError::Server { code: 1227, .. })),
        "{result:?}"
    );
    let result = sql
        .run(&format!("ALTER TABLE t {ADD_ID}, ADD UNIQUE (name)"))
        .await;
    assert!(
        matches!(result, Err(SqlError::Server { code: 1062, .. })),
        "{result:?}"
    );
    sql.run_all(&["INSERT INTO t VALUES (1, 'writable')"]).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_keeps_concurrent_writes_and_survives_a_failover() {
    const DOUBLINGS: u32 = 14;
    let (mut cluster, _certs) =
        start_with_policy("numbering-under-load", 3, "online_or_plain").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let entry = cluster.others(primary)[0];
    create_unordered(&cluster, primary, "t", COLUMNS).await;
    let mut sql = cluster.connect(entry).await;
    for _ in 0..DOUBLINGS {
        sql.run_all(&["INSERT INTO t SELECT * FROM t"]).await;
    }
    let (mut writer, is_done) = (
        cluster.connect(entry).await,
        Arc::new(AtomicBool::new(false)),
    );
    let stop = is_done.clone();
    let writes = tokio::spawn(async move {
        let mut count = 0;
        while !stop.load(Ordering::Relaxed) {
            match writer
                .run("INSERT INTO t (n, name) VALUES (1, 'new')")
                .await
            {
                Ok(()) => count += 1,
                // The failover has rolled back a write that was waiting for the table.
                Err(SqlError::Server { code: 1213, .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
        count
    });
    // This transaction keeps the first primary from finishing the change.
    let mut reader = cluster.node(primary).root().await;
    reader
        .run_all(&["BEGIN", "SELECT * FROM app.t LIMIT 1"])
        .await;
    let mut migration = cluster.connect(entry).await;
    let alter =
        tokio::spawn(async move { migration.run(&format!("ALTER TABLE t {ADD_ID}")).await });
    let mut root = cluster.node(primary).root().await;
    let has_begun = eventually(TIMEOUT, async || {
        root.value("SELECT COUNT(*) > 0 FROM quorate_alter.t")
            .await
            .is_ok_and(|it| it == "1")
    });
    assert!(has_begun.await);
    cluster.kill_node(primary).await;
    cluster.node_mut(primary).start(false);
    alter
        .await
        .expect("the task panicked")
        .expect("failed to alter the table");
    is_done.store(true, Ordering::Relaxed);
    let total: u32 = (4 << DOUBLINGS) + writes.await.expect("the task panicked");
    let counts = rows(&mut sql, "SELECT COUNT(*), MAX(id) FROM t").await;
    assert_eq!(counts, [[total.to_string(), total.to_string()]]);
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    for node in cluster.nodes.values() {
        let log = std::fs::read_to_string(node.log()).expect("failed to read the log");
        assert!(!log.contains(messages::CLONE_REQUIRED), "{log}");
    }
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn flush_tables_does_not_block_the_copy_forever() {
    number_rows_while_repeating("numbering-flush", &["FLUSH LOCAL TABLES"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn global_read_lock_does_not_block_the_copy_forever() {
    let statements = [
        "FLUSH TABLES WITH READ LOCK",
        "UNLOCK TABLES",
        "DO SLEEP(0.01)",
    ];
    number_rows_while_repeating("numbering-read-lock", &statements).await;
}

async fn number_rows_while_repeating(test_name: &str, statements: &[&str]) {
    let (cluster, _certs) = start_with_policy(test_name, 1, "online_or_plain").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let (mut sql, mut root) = (
        cluster.connect(primary).await,
        cluster.node(primary).root().await,
    );
    let flushes = async {
        loop {
            root.run_all(statements).await;
        }
    };
    let changes = async {
        for table in 0..5 {
            sql.run_all(&[&format!("CREATE TABLE t{table} SELECT 7 n")])
                .await;
            let alter = format!("ALTER TABLE t{table} {ADD_ID}");
            sql.run_within(&alter, TIMEOUT).await.expect(&alter);
            assert_eq!(
                rows(&mut sql, &format!("TABLE t{table}")).await,
                [["7", "1"]]
            );
        }
    };
    tokio::select! {
        () = flushes => {}
        () = changes => {}
    }
    cluster.stop();
}
