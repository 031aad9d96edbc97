//! A cluster that lags behind its source accepts a repeated request to follow it, with the same account or
//! another one. A switch refuses a clashing `server_id`, and rows that a cascade has made differ.

use std::path::Path;
use std::time::Duration;

use quorate_tests::{
    CREATE_ADMIN_SQL, Cluster, ClusterOptions, SqlClient, StandaloneServer, eventually, run_follow,
    write_follow_config,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than the commands wait for a follower that is not connected to its source.
const LAG: Duration = Duration::from_secs(20);
const TO_CLUSTER: &str = "switch --source server.toml --follower cluster.toml";
const RECEIVER_SQL: &str = "SELECT SERVICE_STATE FROM performance_schema.replication_connection_status \
    WHERE CHANNEL_NAME = 'quorate_source'";
const CASCADE_SQL: [&str; 8] = [
    "USE app",
    "CREATE TABLE parent (id INT PRIMARY KEY, code INT UNIQUE)",
    "CREATE TABLE child (id INT PRIMARY KEY, owner INT, origin INT, \
     FOREIGN KEY (owner) REFERENCES parent (id) ON DELETE CASCADE, \
     FOREIGN KEY (origin) REFERENCES parent (code) ON DELETE SET NULL)",
    "CREATE TABLE leaf (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES child (id) ON DELETE CASCADE)",
    "INSERT INTO parent VALUES (1, 10), (2, 20)",
    "INSERT INTO child VALUES (1, 1, 10), (2, 2, 10)",
    "INSERT INTO leaf VALUES (1), (2)",
    "DELETE FROM parent WHERE id = 1",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_requests_succeed_and_unsafe_switches_fail() {
    let options = ClusterOptions {
        nodes: 1,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::prepare("lagging", BINARY, options).await;
    let dir = cluster.dir.clone();
    let server = StandaloneServer::create(&dir.join("server"), 5).await;
    let mut old = SqlClient::connect_root(&server.socket)
        .await
        .expect("connect as root");
    old.run_all(&CREATE_ADMIN_SQL).await;
    old.run_all(&[
        "CREATE USER second IDENTIFIED BY 'second'",
        "GRANT REPLICATION SLAVE ON *.* TO second",
        "CREATE DATABASE app",
        "CREATE TABLE app.t (id INT PRIMARY KEY AUTO_INCREMENT)",
    ])
    .await;
    cluster.write_follow_configs(&server).await;
    cluster.copy_server_and_start().await;
    let mut new = cluster.node(NodeId(1)).root().await;

    assert_repeated_switch_waits(&dir, &mut old, &mut new).await;
    assert_new_account_replaces_channel(&dir, &server, &mut old, &mut new).await;

    let node_id = new.value("SELECT @@server_id").await.expect("read");
    server.run(&format!("SET GLOBAL server_id={node_id}")).await;
    let output = run_follow(BINARY, &dir, TO_CLUSTER).await;
    let output = output.expect_err("the switch ignored the server_id");
    assert!(output.contains(&format!("server_id {node_id}")), "{output}");
    server.run("SET GLOBAL server_id=5").await;

    assert_cascades_do_not_diverge_silently(&dir, &mut old, &mut new).await;
    drop(server);
    cluster.stop();
}

/// Makes the follower receive a transaction that it cannot apply until it runs `UNLOCK TABLES`.
async fn block_applier(source: &mut SqlClient, follower: &mut SqlClient) {
    follower.run_all(&["LOCK TABLES app.t READ"]).await;
    source.run_all(&["INSERT INTO app.t VALUES ()"]).await;
    let sql = "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
               WHERE STATE = 'Waiting for table metadata lock'";
    let is_blocked = eventually(TIMEOUT, async || {
        follower.value(sql).await.expect(sql) != "0"
    });
    assert!(is_blocked.await, "the applier is not blocked");
}

async fn assert_repeated_switch_waits(
    dir: &Path,
    source: &mut SqlClient,
    follower: &mut SqlClient,
) {
    block_applier(source, follower).await;
    let unblock = async {
        tokio::time::sleep(LAG).await;
        follower.run_all(&["UNLOCK TABLES"]).await;
    };
    // The server has the writes already, so this only sets up reverse replication again.
    let args = "switch --source cluster.toml --follower server.toml";
    let (switched, ()) = tokio::join!(run_follow(BINARY, dir, args), unblock);
    switched.expect("the repeated switch failed");
}

/// The old channel must stop receiving, or it would never drain under continuous writes.
async fn assert_new_account_replaces_channel(
    dir: &Path,
    server: &StandaloneServer,
    source: &mut SqlClient,
    follower: &mut SqlClient,
) {
    let config = format!(
        "{}[binlog]\naddress = '127.0.0.1:{}'\nuser = 'second'\npassword = 'second'\n",
        server.follow_config(),
        server.port
    );
    write_follow_config(dir.join("second.toml"), &config);
    block_applier(source, follower).await;
    let unblock = async {
        let is_stopped = eventually(TIMEOUT, async || {
            follower.value(RECEIVER_SQL).await.expect("read") == "OFF"
        });
        assert!(is_stopped.await, "the old channel keeps receiving");
        follower.run_all(&["UNLOCK TABLES"]).await;
    };
    let args = "start --source second.toml --follower cluster.toml";
    let (started, ()) = tokio::join!(run_follow(BINARY, dir, args), unblock);
    started.expect("failed to follow with another account");
    let sql = "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
               WHERE USER = 'second' AND COMMAND LIKE 'Binlog Dump%'";
    let is_connected = eventually(TIMEOUT, async || source.value(sql).await.expect(sql) == "1");
    assert!(
        is_connected.await,
        "the cluster does not use the new account"
    );
}

/// The copy refuses cascades on a source with `innodb_native_foreign_keys=OFF`, but they can be
/// added later. The switch must then either find equal rows, or name that setting.
async fn assert_cascades_do_not_diverge_silently(
    dir: &Path,
    source: &mut SqlClient,
    follower: &mut SqlClient,
) {
    source.run_all(&CASCADE_SQL).await;
    let switched = run_follow(BINARY, dir, &format!("{TO_CLUSTER} --pause 60s")).await;
    let mut is_equal = true;
    for table in ["parent", "child", "leaf"] {
        let sql = format!("SELECT * FROM app.{table} ORDER BY id");
        is_equal &= source.rows(&sql).await.expect(&sql) == follower.rows(&sql).await.expect(&sql);
    }
    match switched {
        Ok(output) => assert!(is_equal, "the sides differ: {output}"),
        Err(output) => assert!(output.contains("innodb_native_foreign_keys"), "{output}"),
    }
}
