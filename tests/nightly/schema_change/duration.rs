//! Measures how much longer an online schema change takes than `ALTER TABLE` on a plain server, for
//! docs/develop/performance.md. Both must give the same rows.

use std::time::Duration;

use quorate_tests::{ClusterOptions, SqlClient, StandaloneServer, assert_servers_equal};
use tokio::time::Instant;

use super::foreign_keys::start_cluster;
use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(300);
const BATCHES: u64 = 100;
const BATCH_ROWS: u64 = 10_000;
const BUFFER_POOL_BYTES: u64 = 512 << 20;
/// MySQL copies the table for the first change, and makes the second one in place.
const CHANGES: [&str; 2] = [
    "ALTER TABLE app.orders MODIFY id BIGINT",
    "ALTER TABLE app.orders ADD INDEX (total)",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node() {
    compare_durations(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes() {
    compare_durations(3).await;
}

async fn compare_durations(nodes: u64) {
    let options = ClusterOptions {
        nodes,
        buffer_pool: format!("{}M", BUFFER_POOL_BYTES >> 20),
        relays: false,
        ..ClusterOptions::default()
    };
    println!("measuring {BINARY}");
    let name = format!("alter-duration-{nodes}");
    let (cluster, _certs) = start_cluster(&name, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let online = SqlClient::connect(cluster.node(primary).ports.read_write).await;
    let mut online = online.expect("failed to connect to the cluster");
    let server = StandaloneServer::create(&cluster.dir.join("plain"), 100).await;
    let plain = SqlClient::connect_root(&server.socket).await;
    let mut plain = plain.expect("failed to connect to the plain server");
    let resize = format!("SET GLOBAL innodb_buffer_pool_size = {BUFFER_POOL_BYTES}");
    plain.run_all(&[&resize, "CREATE DATABASE app"]).await;
    create_orders(&mut plain).await;
    create_orders(&mut online).await;

    for change in CHANGES {
        assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
        let (plain_seconds, _) = run_timed(&mut plain, change).await;
        let (online_seconds, info) = run_timed(&mut online, change).await;
        assert!(info.ends_with("Quorate: online"), "{info}");
        println!(
            "{change}: {plain_seconds:.1} s plain, {online_seconds:.1} s online on {nodes} node(s), ratio {:.1}",
            online_seconds / plain_seconds
        );
    }
    let checksum = "CHECKSUM TABLE app.orders";
    let expected = plain.rows(checksum).await.expect(checksum);
    assert_eq!(online.rows(checksum).await.expect(checksum), expected);
    drop(server);
    cluster.stop();
}

async fn create_orders(sql: &mut SqlClient) {
    let create = "CREATE TABLE app.orders \
        (id INT PRIMARY KEY, customer INT, total INT, note VARCHAR(100), INDEX (customer))";
    sql.run_all(&[create]).await;
    for batch in 0..BATCHES {
        let fill = format!(
            "INSERT INTO app.orders WITH RECURSIVE s (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM s WHERE i < 99) \
             SELECT id, CRC32(id) % 100000, CRC32(-id) % 1000, SHA2(id, 256) \
             FROM (SELECT {} + a.i * 100 + b.i AS id FROM s a, s b) ids ORDER BY id",
            batch * BATCH_ROWS
        );
        sql.run_all(&[&fill]).await;
    }
    sql.run_all(&["ANALYZE TABLE app.orders"]).await;
}

/// Returns the statement's duration in seconds, and the info text of its response.
async fn run_timed(sql: &mut SqlClient, statement: &str) -> (f64, String) {
    let started = Instant::now();
    let info = sql.run_for_info(statement).await.expect(statement);
    (started.elapsed().as_secs_f64(), info)
}
