//! Tests an accepted transaction that no applier can replay, not even on the server that originally
//! executed it.

use quorate_tests::{Cluster, ClusterOptions, SqlClient, assert_servers_equal, messages};
use quorate_types::NodeId;

use super::{TIMEOUT, assert_writes_resume, kill_primary_during_commit};
use crate::BINARY;

/// Returns a session with an open transaction that inserts 7 into `app.copied`. It is logged as a statement that reads
/// a temporary table, which exists in this session only.
pub(super) async fn begin_unreplayable_transaction(
    cluster: &Cluster,
    primary: NodeId,
) -> SqlClient {
    let mut sql = cluster.node(primary).root().await;
    sql.run_all(&[
            "CREATE TABLE app.copied (id INT PRIMARY KEY)",
            "SET binlog_format = STATEMENT",
            // Send these in one round trip, because the node kills sessions that it finds with
            // `sql_log_bin = 0`.
            "SET sql_log_bin = 0; CREATE TEMPORARY TABLE app.unlogged SELECT 7 AS id; SET sql_log_bin = 1",
            "BEGIN",
            "INSERT INTO app.copied SELECT id FROM app.unlogged",
        ],
    )
    .await;
    sql
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_primary_commits_the_transaction_and_the_replicas_are_cloned() {
    let mut cluster = Cluster::start("unreplayable", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let session = begin_unreplayable_transaction(&cluster, primary).await;
    kill_primary_during_commit(&mut cluster, primary, session).await;
    cluster.node_mut(primary).start(false);

    assert_writes_resume(&cluster, primary).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT * 2).await;
    let mut sql = cluster.node(primary).root().await;
    assert_eq!(
        sql.rows("SELECT id FROM app.copied").await.expect("read"),
        [["7"]]
    );

    // The next repair discards that binlog, and must not lose the transaction's GTID with it.
    cluster.wait_until_healthy(TIMEOUT).await;
    cluster.kill_node(primary).await;
    assert_writes_resume(&cluster, cluster.others(primary)[0]).await;
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let log = std::fs::read_to_string(cluster.node(primary).log()).expect("read the log");
    assert!(
        !log.contains(messages::CLONE_REQUIRED) && !log.contains(messages::RECOVERY_REQUIRES_CLONE),
        "{log}"
    );
    cluster.stop();
}
