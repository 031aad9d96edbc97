//! An online schema change checks its rows before the cutover, and finishes despite slow commits, many partitions and
//! unusual keys.

use quorate_tests::{Cluster, SqlClient, SqlError, assert_servers_equal, eventually};

use super::{
    ROWS, TIMEOUT, connect, create_large_table, indexes, last_change, spawn_statement,
    start_cluster,
};

/// Opens a transaction that keeps the cutover from locking `app.t`.
async fn block_cutover(cluster: &Cluster) -> SqlClient {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut reader = cluster.node(primary).root().await;
    reader
        .run_all(&["BEGIN", "SELECT 1 FROM app.t LIMIT 1"])
        .await;
    reader
}

/// Waits until the change has copied and checked all rows, and has failed to lock the table.
async fn wait_for_blocked_cutover(cluster: &Cluster) {
    let is_blocked = eventually(TIMEOUT, async || {
        let change = last_change(cluster).await;
        let doing = change["doing"].as_str();
        doing.is_some_and(|doing| doing.contains("waiting for a transaction"))
    });
    assert!(is_blocked.await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_shadow_table_never_replaces_the_original() {
    let (cluster, _certs) = start_cluster("alter-damaged").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    create_large_table(&mut root, "app.t").await;
    root.run_all(&["ALTER TABLE app.t ADD INDEX kept (name)"])
        .await;
    let checksum = root.rows("CHECKSUM TABLE app.t").await.expect("checksum");
    for damage in [
        "DELETE FROM quorate_alter.t WHERE id = 1000".to_owned(),
        format!("INSERT INTO quorate_alter.t (id) VALUES ({ROWS})"),
        "UPDATE quorate_alter.t SET name = UPPER(name) WHERE id = 0".to_owned(),
    ] {
        let mut reader = block_cutover(&cluster).await;
        let sql = connect(&cluster, primary).await;
        let pending = spawn_statement(sql, "ALTER TABLE t ADD INDEX never (n)");
        wait_for_blocked_cutover(&cluster).await;
        root.run_all(&[&damage]).await;
        reader.run_all(&["COMMIT"]).await;
        let result = pending.await.expect("the statement's task panicked").1;
        let is_reported = matches!(&result, Err(SqlError::Server { code: 1105, message })
            if message.contains("does not match the original"));
        assert!(is_reported, "{damage}: {result:?}");
        assert_eq!(indexes(&cluster).await, "kept");
        let after = root.rows("CHECKSUM TABLE app.t").await.expect("checksum");
        assert_eq!(after, checksum);
    }
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_finishes_with_slow_commits_many_partitions_and_an_unusual_key() {
    const CREATE: &str = "CREATE TABLE t (e ENUM('z', 'a') NOT NULL, at TIMESTAMP(1) NOT NULL, f FLOAT NOT NULL, \
        d DECIMAL(12, 2) NOT NULL, id INT, n INT, PRIMARY KEY (e, at DESC, f, d, id)) \
        PARTITION BY HASH (id) PARTITIONS 365";
    const FILL: &str = "INSERT INTO t WITH RECURSIVE s (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM s WHERE i < 399) \
        SELECT 1 + a.i % 2, FROM_UNIXTIME(1700000000.5 + a.i), b.i / 10, -b.i / 4, a.i * 400 + b.i, 0 FROM s a, s b";
    let (cluster, _certs) = start_cluster("alter-finishes").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = connect(&cluster, primary).await;
    sql.run_all(&[CREATE, FILL, "CREATE TABLE small (id INT PRIMARY KEY)"])
        .await;
    let info = sql.run_for_info("ALTER TABLE small FORCE").await;
    let info = info.expect("failed to alter the small table");
    assert!(info.contains("Quorate: not online: "), "{info}");

    let mut root = cluster.node(primary).root().await;
    let slow_commits = "SET GLOBAL binlog_group_commit_sync_delay = 70000";
    root.run_all(&["ANALYZE TABLE app.t", slow_commits]).await;
    let change =
        tokio::spawn(async move { sql.run_for_info("ALTER TABLE t ADD INDEX a (n)").await });
    // The row check must not mistake these writes for damage.
    let mut updates = 0;
    let is_finished = eventually(3 * TIMEOUT, async || {
        updates += 1;
        let update =
            format!("UPDATE app.t SET n = n + 1, f = f + 0.1 WHERE id = {updates} * 7919 % 160000");
        root.run_all(&[&update]).await;
        change.is_finished()
    });
    assert!(is_finished.await, "{}", last_change(&cluster).await);
    let info = change.await.expect("the statement's task panicked");
    let info = info.expect("the schema change failed");
    assert!(info.ends_with("Quorate: online"), "{info}");
    let totals = root
        .rows("SELECT COUNT(*), SUM(n) FROM app.t FORCE INDEX (a)")
        .await;
    assert_eq!(
        totals.expect("read"),
        [["160000".to_owned(), updates.to_string()]]
    );
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
}
