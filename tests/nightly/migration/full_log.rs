//! A cluster that stops following its source while its Raft log is full stays read-only. Once the log has room, it
//! accepts writes and runs the scheduled events that were enabled on the source.

use std::time::Duration;

use quorate_tests::{
    CREATE_ADMIN_SQL, Cluster, ClusterOptions, EVENT_STATUSES, SqlClient, StandaloneServer,
    eventually, run_follow,
};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(90);
const CONFIG: &str = "[retention]\nlog_bytes = 2097152\nlog_age_s = 0\nbudget_bytes = 16777216\n";
const SOURCE_SQL: [&str; 6] = [
    "CREATE DATABASE app",
    "USE app",
    "CREATE TABLE bulk (id INT PRIMARY KEY AUTO_INCREMENT, w LONGBLOB)",
    "CREATE EVENT daily ON SCHEDULE EVERY 1 DAY STARTS NOW() + INTERVAL 1 DAY DO DELETE FROM bulk",
    "CREATE EVENT never ON SCHEDULE EVERY 1 SECOND DISABLE DO DELETE FROM bulk",
    "SET SESSION group_concat_max_len = 1000000",
];
/// Inserts 256 KiB that cannot be compressed.
const INSERT_SQL: &str = "INSERT INTO bulk (w) SELECT GROUP_CONCAT(RANDOM_BYTES(1024)) \
    FROM (WITH RECURSIVE n AS (SELECT 1 i UNION ALL SELECT i + 1 FROM n WHERE i < 256) SELECT i FROM n) many";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn following_ends_while_the_log_is_full() {
    let options = ClusterOptions {
        config: CONFIG.to_owned(),
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::prepare("follow-full", BINARY, options).await;
    let dir = cluster.dir.clone();
    let server = StandaloneServer::create(&dir.join("server"), 5).await;
    let mut source = SqlClient::connect_root(&server.socket)
        .await
        .expect("connect as root");
    source.run_all(&CREATE_ADMIN_SQL).await;
    source.run_all(&SOURCE_SQL).await;
    cluster.write_follow_configs(&server).await;
    cluster.copy_server_and_start().await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;

    // The log keeps every transaction that only the primary has executed.
    let mut lockers = Vec::new();
    for replica in cluster.others(primary) {
        let mut locker = cluster.node(replica).root().await;
        locker.run_all(&["FLUSH TABLES WITH READ LOCK"]).await;
        lockers.push(locker);
    }
    let is_full = async || {
        source.run_all(&[INSERT_SQL]).await;
        cluster.node(primary).metric("quorate_log_full").await == Some(1.0)
    };
    assert!(
        eventually(TIMEOUT, is_full).await,
        "the log did not fill up"
    );

    let take_over = run_follow(BINARY, &dir, "take-over --follower cluster.toml --force").await;
    take_over.expect("take over");
    let mut root = cluster.node(primary).root().await;
    let mut state = async || {
        let sql = format!("SELECT CONCAT(@@super_read_only, ' ', ({EVENT_STATUSES}))");
        root.value(&sql).await.expect(&sql)
    };
    assert_eq!(state().await, "1 ?D");
    drop(lockers);
    eventually(TIMEOUT, async || state().await == "0 ED").await;
    assert_eq!(
        state().await,
        "0 ED",
        "the primary must be writable, and only the first event enabled"
    );
    drop(server);
    cluster.stop();
}
