//! Tests that a crash during an unaccepted DDL statement that changed nothing does not cause a
//! clone.

use quorate_tests::{Cluster, ClusterOptions, messages};

use super::{TIMEOUT, assert_writes_resume, kill_primary_with_unaccepted};
use crate::BINARY;

/// With a single node there is no donor, so every needless clone would be a permanent outage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_server_recovers_from_a_crash_during_no_op_ddl() {
    let options = ClusterOptions {
        nodes: 1,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("no-op-ddl", BINARY, options).await;
    let node = cluster.wait_for_primary(TIMEOUT).await;
    let table = "CREATE TABLE app.cars (id INT PRIMARY KEY, engine CHAR(9))";
    cluster.node(node).root().await.run_all(&[table]).await;
    let definition = async |cluster: &Cluster| {
        let mut sql = cluster.node(node).root().await;
        sql.rows("SHOW CREATE TABLE app.cars").await.expect("read")
    };
    let before = definition(&cluster).await;
    for statement in [
        "DROP TABLE IF EXISTS app.missing",
        "ALTER TABLE app.cars MODIFY engine CHAR(9)",
        "ALTER TABLE app.cars ADD CHECK (engine = 'diesel')",
    ] {
        kill_primary_with_unaccepted(&mut cluster, node, statement).await;
        cluster.node_mut(node).start(false);
        assert_writes_resume(&cluster, node).await;
        assert_eq!(definition(&cluster).await, before, "{statement}");
    }
    assert_eq!(
        cluster.unexpected_log_lines(&[messages::BINLOG_TRUNCATED]),
        [""; 0]
    );
    cluster.stop();
}
