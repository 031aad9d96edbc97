//! Tests statements on tables without a primary key, whose rows a replica must change in the same
//! order as the source.

use quorate_tests::{Cluster, ClusterOptions, SqlClient, SqlError, assert_servers_equal};
use quorate_types::SplitMix64;

use super::{TIMEOUT, assert_writes_resume, kill_primary_during_commit};
use crate::BINARY;

/// Key definitions that make the order of row changes matter.
const KEYS: [&str; 5] = [
    "UNIQUE (pos)",
    "UNIQUE (list, pos)",
    "UNIQUE ((pos * 2)), KEY (list)",
    "UNIQUE (pos), FOREIGN KEY (parent) REFERENCES $T (pos)",
    "KEY (pos)",
];

fn random_statement(random: &mut SplitMix64) -> String {
    let (bound, step) = (random.below(30), 1 + random.below(3));
    match random.below(7) {
        0 => format!("UPDATE $T SET pos = pos + {step} WHERE pos > {bound} ORDER BY pos DESC"),
        1 => format!("UPDATE $T SET pos = pos - {step} WHERE pos < {bound} ORDER BY pos"),
        2 => "UPDATE $T SET pos = pos + 1, doc = JSON_SET(doc, '$.n', pos) ORDER BY pos DESC"
            .to_owned(),
        3 => format!(
            "DELETE FROM $T WHERE pos > {} ORDER BY pos DESC",
            bound + 20
        ),
        4 => format!(
            "INSERT INTO $T (pos, list) VALUES ({bound}, 0), ({}, 0), ({bound}, 0), ({bound}, 0) \
             ON DUPLICATE KEY UPDATE pos = pos + {step}",
            bound + step
        ),
        5 => "UPDATE $T SET parent = NULL".to_owned(),
        _ => {
            format!("INSERT IGNORE INTO $T (pos, list) SELECT pos + {bound}, list FROM $T LIMIT 5")
        }
    }
}

async fn create_list(sql: &mut SqlClient, table: &str, keys: &str, rows: u32) {
    let statements = [
        format!(
            "CREATE TABLE $T (pos INT, list INT, parent INT, doc JSON DEFAULT ('{{\"n\": 0, \"pad\": \"{}\"}}'), {keys})",
            "x".repeat(100)
        ),
        format!(
            "INSERT /*+ SET_VAR(cte_max_recursion_depth = 1M) */ INTO $T (pos, list, parent) \
             WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) \
             SELECT i, 0, NULLIF(i - 1, 0) FROM n"
        ),
    ];
    for statement in statements.map(|statement| statement.replace("$T", table)) {
        sql.run(&statement).await.expect(&statement);
    }
}

/// The replicas must end up with the same rows as the primary, without a clone, whichever
/// statements it commits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_apply_random_order_sensitive_statements() {
    let cluster = Cluster::start("row-order", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.node(primary).root().await;
    let mut random = SplitMix64::new(57);
    let mut committed = 0;
    let formats = [
        "binlog_transaction_compression = OFF",
        "binlog_transaction_compression = ON",
        "binlog_transaction_compression = OFF, binlog_row_value_options = PARTIAL_JSON",
        "binlog_row_value_options = '', binlog_row_image = MINIMAL",
    ];
    for (format_number, format) in formats.iter().enumerate() {
        sql.run_all(&[&format!("SET {format}")]).await;
        for (key_number, keys) in KEYS.iter().enumerate() {
            let table = format!("app.t{format_number}_{key_number}");
            create_list(&mut sql, &table, keys, 40).await;
            for _ in 0..25 {
                match sql
                    .run(&random_statement(&mut random).replace("$T", &table))
                    .await
                {
                    Ok(()) => committed += 1,
                    Err(SqlError::Server {
                        code: 1062 | 1451 | 1452,
                        ..
                    }) => {}
                    Err(error) => panic!("{table}: {error}"),
                }
            }
        }
    }
    assert!(committed > 200, "only {committed} statements committed");
    // Without a workaround, MySQL's applier would silently lose the new JSON values of the second
    // `UPDATE`.
    for image in ["MINIMAL", "NOBLOB", "FULL"] {
        let table = format!("app.chain_{image}");
        create_list(&mut sql, &table, "KEY (list)", 4).await;
        sql.run_all(&[
            &format!("ALTER TABLE {table} ADD note TEXT"),
            &format!("SET binlog_row_image = {image}"),
            &format!("UPDATE {table} SET parent = NULL, doc = JSON_ARRAY(pos)"),
            &format!("UPDATE {table} SET pos = pos + 1, doc = JSON_ARRAY(pos)"),
        ])
        .await;
    }
    // This transaction is large enough to be split into fragments in the Raft log.
    create_list(&mut sql, "app.large", KEYS[0], 5000).await;
    sql.run_all(&["UPDATE app.large SET pos = pos + 1 ORDER BY pos DESC"])
        .await;

    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [""; 0]);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_takes_over_when_the_primary_is_lost_during_such_a_commit() {
    let mut cluster = Cluster::start("row-order-failover", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.node(primary).root().await;
    create_list(&mut sql, "app.list", KEYS[0], 3).await;
    sql.run_all(&[
        "BEGIN",
        "UPDATE app.list SET pos = pos + 1 ORDER BY pos DESC",
    ])
    .await;
    kill_primary_during_commit(&mut cluster, primary, sql).await;

    let survivor = cluster.others(primary)[0];
    assert_writes_resume(&cluster, survivor).await;
    let mut sql = cluster.connect(survivor).await;
    let positions = sql
        .value("SELECT GROUP_CONCAT(pos ORDER BY pos) FROM list")
        .await;
    assert_eq!(positions.expect("read"), "2,3,4");

    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [""; 0]);
    cluster.stop();
}
