//! A multi-table `DELETE` removes parent and child rows, and a cascading foreign key deletes the
//! same child rows. The replicas' appliers then fail to find those rows, and must recover with
//! identical data and without a clone.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, SqlClient, assert_servers_equal, messages};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const TABLES: [&str; 9] = [
    "CREATE TABLE orders (id INT PRIMARY KEY)",
    "CREATE TABLE goods (id INT PRIMARY KEY)",
    "CREATE TABLE items (id INT PRIMARY KEY, o INT, g INT, \
     FOREIGN KEY (o) REFERENCES orders (id) ON DELETE CASCADE, \
     FOREIGN KEY (g) REFERENCES goods (id) ON DELETE CASCADE)",
    "CREATE TABLE gone (id INT AUTO_INCREMENT PRIMARY KEY, what VARCHAR(9))",
    "CREATE TRIGGER o AFTER DELETE ON orders FOR EACH ROW INSERT INTO gone (what) VALUES ('order')",
    "CREATE TRIGGER i AFTER DELETE ON items FOR EACH ROW INSERT INTO gone (what) VALUES ('item')",
    "INSERT INTO orders VALUES (1), (2), (3)",
    "INSERT INTO goods VALUES (1), (2), (3)",
    "INSERT INTO items VALUES (1, 1, 1), (2, 1, 2), (3, 2, 2), (4, 3, 3)",
];
const DELETES: [&str; 2] = [
    "DELETE orders, items FROM orders JOIN items ON o = orders.id WHERE orders.id = 1",
    "DELETE orders, items, goods FROM orders JOIN items ON o = orders.id \
     JOIN goods ON g = goods.id WHERE orders.id = 2",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn multi_table_delete_causes_no_clone() {
    let binary = BINARY;
    let cluster = Cluster::start("cascading-deletes", binary, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let port = cluster.node(primary).ports.read_write;
    let mut sql = SqlClient::connect(port)
        .await
        .expect("failed to open a session");
    for statement in TABLES.iter().chain(&DELETES) {
        sql.run(statement).await.expect(statement);
    }
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let remaining = sql
        .rows("SELECT id FROM items")
        .await
        .expect("failed to run the query");
    assert_eq!(remaining, [["4"]]);
    cluster.wait_until_healthy(TIMEOUT).await;
    let workaround = format!("{}app.items", messages::DELETE_ORDER_WORKAROUND);
    for id in cluster.others(primary) {
        let log = std::fs::read_to_string(cluster.node(id).log())
            .expect("failed to read the node's log file");
        assert!(
            log.contains(&workaround),
            "node {id} did not log the workaround for the applier error"
        );
    }
    assert_eq!(cluster.unexpected_log_lines(&[&workaround]), [""; 0]);
    cluster.stop();
}
