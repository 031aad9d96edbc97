//! The transaction of a client that disappears without closing its connection is rolled back.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, SqlClient, python_mysql_replication, run_as_root};
use tokio::time::Instant;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(15);
/// The time within which the client's row lock must be released. Quorate drops a silent peer after
/// 30 s, whereas mysqld waits 50 s for a lock and 8 hours for an idle client.
const LOCK_RELEASE_TIMEOUT: Duration = Duration::from_secs(45);
/// The minimum wait for the lock. An earlier release means that the client closed its connection
/// instead of vanishing.
const MIN_LOCK_WAIT: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread")]
async fn transaction_is_rolled_back() {
    let python = python_mysql_replication().await;
    let cluster = Cluster::start("vanished", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    // Connect through a replica's node, so that the path to the primary has two TCP connections.
    let port = cluster.node(cluster.others(primary)[0]).ports.read_write;
    let mut sql = SqlClient::connect(port)
        .await
        .expect("failed to open a session");
    sql.run_all(&[
        "CREATE TABLE app.held (id INT PRIMARY KEY, v INT NOT NULL)",
        "INSERT INTO app.held VALUES (1, 0)",
    ])
    .await;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/dead_client/vanish.py");
    run_as_root(Command::new(python).arg(script).arg(port.to_string()));

    let vanished_at = Instant::now();
    let update = "UPDATE app.held SET v = 2 WHERE id = 1";
    sql.run_within(update, LOCK_RELEASE_TIMEOUT)
        .await
        .expect(update);
    let waited = vanished_at.elapsed();
    println!("the dead client's lock was released after {waited:?}");
    assert!(
        waited > MIN_LOCK_WAIT,
        "the lock was released after only {waited:?}, so the client did not \
         vanish silently"
    );
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}
