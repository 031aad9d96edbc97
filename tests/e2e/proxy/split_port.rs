//! The read/write split port sends reads to replicas, and a session still sees its own writes.

use std::time::Duration;

use quorate_tests::{Cluster, SqlClient, can_log_in, eventually, mysql};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const REPLICA_READS: f64 = 20.0;

#[tokio::test(flavor = "multi_thread")]
async fn replicas_serve_reads_that_include_the_sessions_writes() {
    let (cluster, ports, _certs) = Cluster::start_with_split_ports("split-port", BINARY).await;
    let (node, port) = (NodeId(2), ports[1]);
    // The proxy learns the password from a login with TLS, which `SqlClient` does not use.
    assert!(can_log_in(&mysql().await, ("app", "app"), port, "REQUIRED"));
    let mut sql = SqlClient::connect(port).await.expect("connect");
    let setup = [
        "CREATE TABLE t (id INT PRIMARY KEY, v INT)",
        "INSERT INTO t VALUES (1, 0)",
    ];
    sql.run_all(&setup).await;
    let mut value = 0;
    let used_replicas = eventually(TIMEOUT, async || {
        value += 1;
        sql.run_all(&["UPDATE t SET v = v + 1"]).await;
        for _ in 0..5 {
            let read = sql.value("SELECT v FROM t").await.expect("read");
            assert_eq!(read, value.to_string());
        }
        let [by_replicas, _] = cluster.split_port_reads(node).await;
        by_replicas >= REPLICA_READS && value >= 20
    });
    assert!(used_replicas.await, "too few reads went to replicas");
    cluster.stop();
}
