//! Without `explicit_defaults_for_timestamp`, any `ALTER TABLE` adds `ON UPDATE` to a bare `TIMESTAMP NOT NULL` column. The
//! binlog does not record the setting for most statements, but all servers must get the same definition.

use quorate_tests::{Cluster, SqlClient, assert_servers_equal};

use super::{ROWS, TIMEOUT, start_cluster};

/// The global value, the value in the session of the `ALTER TABLE`, and the value in an earlier session that creates another table.
const CASES: [(u8, u8, u8); 5] = [(1, 0, 1), (1, 1, 0), (0, 1, 0), (0, 0, 1), (1, 1, 1)];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_servers_get_the_same_timestamp_column() {
    let (cluster, _certs) = start_cluster("alter-timestamps").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    let port = cluster.node(primary).ports.read_write;
    let mut sql = SqlClient::connect(port).await.expect("connect");
    let set = |scope, value| format!("SET {scope} explicit_defaults_for_timestamp = {value}");
    let mut differences = Vec::new();
    // Only the large table is changed online.
    for rows in [1, ROWS] {
        for (number, (global, own, earlier)) in CASES.into_iter().enumerate() {
            let table = format!("app.t{rows}_{number}");
            root.run_all(&[&set("GLOBAL", global)]).await;
            sql.run_all(&[
                &set("SESSION", 1),
                "SET SESSION cte_max_recursion_depth = 100000",
                &format!("CREATE TABLE {table} (id INT PRIMARY KEY, at TIMESTAMP NOT NULL, body TEXT)"),
                &format!(
                    "INSERT INTO {table} WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) \
                     SELECT i, '2026-01-01', REPEAT('x', 5000) FROM n"
                ),
                &format!("ANALYZE TABLE {table}"),
                &set("SESSION", earlier),
                &format!("CREATE TABLE {table}_other (id INT PRIMARY KEY, at TIMESTAMP NULL)"),
                &set("SESSION", own),
                &format!("ALTER TABLE {table} MODIFY id BIGINT"),
            ])
            .await;
            assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
            let found = updates_itself(&cluster, &table).await;
            if found != [own == 0; 3] {
                differences.push(format!("{table}: {found:?}"));
            }
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
    cluster.stop();
}

/// Returns for each server whether `table` has a column with `ON UPDATE`.
async fn updates_itself(cluster: &Cluster, table: &str) -> Vec<bool> {
    let mut found = Vec::new();
    for socket in cluster.sockets() {
        let mut sql = SqlClient::connect_root(&socket).await.expect("connect");
        let rows = sql.rows(&format!("SHOW CREATE TABLE {table}")).await;
        found.push(rows.expect("read the definition")[0][1].contains("ON UPDATE"));
    }
    found
}
