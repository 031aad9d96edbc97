//! In both directions, a follower applies what its source accepted, and `quorate follow switch`
//! refuses to move the writes to a side with other rows. `follow status` detects two writers.

use std::path::Path;
use std::time::Duration;

use quorate_tests::{
    CREATE_ADMIN_SQL, Cluster, ClusterOptions, SqlClient, StandaloneServer, eventually, messages,
    run_follow, write_follow_config,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const NODE: NodeId = NodeId(1);
const TO_CLUSTER: &str = "--source server.toml --follower cluster.toml";
const TO_SERVER: &str = "--source cluster.toml --follower server.toml";
const STRICT_SETTINGS: &str =
    "SELECT CONCAT(@@GLOBAL.innodb_strict_mode, @@GLOBAL.log_bin_trust_function_creators)";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_move_only_to_an_equal_side() {
    let options = ClusterOptions {
        nodes: 1,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::prepare("compare", BINARY, options).await;
    let dir = cluster.dir.clone();
    let server = StandaloneServer::create(&dir.join("server"), 5).await;
    let mut old = SqlClient::connect_root(&server.socket)
        .await
        .expect("connect as root");
    old.run_all(&CREATE_ADMIN_SQL).await;
    old.run_all(&[
        "CREATE DATABASE app",
        "CREATE TABLE app.edited (id INT PRIMARY KEY, n INT)",
        "CREATE TABLE app.intact (id INT PRIMARY KEY)",
        "INSERT INTO app.edited VALUES (1, 0)",
    ])
    .await;
    cluster.write_follow_configs(&server).await;
    cluster.copy_server_and_start().await;
    let mut new = cluster.node(NODE).root().await;

    assert_lenient_ddl_is_applied(&mut old, &mut new, "first").await;
    assert_stop_names_setting(&dir, &mut old, &mut new).await;
    edit_unlogged(&mut old, 1).await;
    assert_difference_blocks_switch(&dir, TO_CLUSTER, &mut old).await;
    edit_unlogged(&mut old, 0).await;
    run_follow(BINARY, &dir, &format!("switch {TO_CLUSTER}"))
        .await
        .expect("switch to the cluster");
    // A cluster has `log_bin_trust_function_creators=ON` by default.
    assert_eq!(new.value(STRICT_SETTINGS).await.expect("read"), "11");

    let mut new = cluster.node(NODE).root().await;
    assert_lenient_ddl_is_applied(&mut new, &mut old, "second").await;
    // A server with `read_only` still accepts an administrator's writes.
    server.run("SET GLOBAL super_read_only=OFF").await;
    edit_unlogged(&mut old, 2).await;
    assert_difference_blocks_switch(&dir, TO_SERVER, &mut new).await;
    assert_status_detects_two_writers(&dir, &server).await;
    let cluster_config = cluster.follow_config(async |port| port).await;
    assert_cluster_is_not_a_server(&dir, &cluster_config).await;
    run_follow(BINARY, &dir, &format!("switch {TO_SERVER} --no-compare"))
        .await
        .expect("switch without a comparison");
    assert_eq!(old.value(STRICT_SETTINGS).await.expect("read"), "10");
    drop(server);
    cluster.stop();
}

async fn edit_unlogged(sql: &mut SqlClient, value: u32) {
    let update = format!("UPDATE app.edited SET n = {value}");
    sql.run_all(&["SET sql_log_bin=0", &update, "SET sql_log_bin=1"])
        .await;
}

async fn assert_applied(source: &mut SqlClient, follower: &mut SqlClient) {
    let wanted = source.gtid_executed().await;
    let applied = eventually(TIMEOUT, async || {
        follower.gtid_executed().await.contains_set(&wanted)
    });
    assert!(applied.await, "the follower has not applied {wanted}");
}

async fn assert_lenient_ddl_is_applied(
    source: &mut SqlClient,
    follower: &mut SqlClient,
    name: &str,
) {
    source
        .run_all(&[
            "SET SESSION innodb_strict_mode=OFF",
            &format!("CREATE TABLE app.{name}_table (id INT PRIMARY KEY) ROW_FORMAT=FIXED"),
            "SET GLOBAL log_bin_trust_function_creators=ON",
            &format!("CREATE FUNCTION app.{name}_function() RETURNS INT RETURN 1"),
        ])
        .await;
    assert_applied(source, follower).await;
    source
        .run_all(&["SET GLOBAL log_bin_trust_function_creators=OFF"])
        .await;
}

async fn assert_stop_names_setting(dir: &Path, source: &mut SqlClient, follower: &mut SqlClient) {
    source
        .run_all(&[
            "SET GLOBAL partial_revokes=ON",
            "CREATE USER reader",
            "GRANT SELECT ON *.* TO reader",
            "REVOKE SELECT ON app.* FROM reader",
        ])
        .await;
    let status = format!("status {TO_CLUSTER}");
    let is_named = eventually(TIMEOUT, async || {
        let output = run_follow(BINARY, dir, &status).await;
        output.is_err_and(|output| output.contains("partial_revokes"))
    });
    assert!(is_named.await, "the status does not name the setting");
    follower.run_all(&["SET GLOBAL partial_revokes=ON"]).await;
    assert_applied(source, follower).await;
    let is_healthy = eventually(TIMEOUT, async || {
        run_follow(BINARY, dir, &status).await.is_ok()
    });
    assert!(is_healthy.await, "the status still reports an error");
}

async fn assert_difference_blocks_switch(dir: &Path, sides: &str, source: &mut SqlClient) {
    let output = run_follow(BINARY, dir, &format!("switch {sides}")).await;
    let output = output.expect_err("the switch ignored a difference");
    assert!(output.contains(messages::SIDES_DIFFER), "{output}");
    assert!(
        output.contains("app.edited") && !output.contains("app.intact"),
        "{output}"
    );
    assert_eq!(source.value("SELECT @@read_only").await.expect("read"), "0");
}

async fn assert_status_detects_two_writers(dir: &Path, follower: &StandaloneServer) {
    let status = format!("status {TO_SERVER} --json");
    run_follow(BINARY, dir, &status)
        .await
        .expect("the status of a read-only follower");
    let before = follower.gtid_executed().await;
    follower.run("SET GLOBAL read_only=OFF").await;
    follower.run("INSERT INTO app.intact VALUES (1)").await;
    let errant = follower.gtid_executed().await.difference(&before);
    let output = run_follow(BINARY, dir, &status).await;
    let output = output.expect_err("the status ignored two writers");
    assert!(
        output.contains(&format!("\"errant_gtid_set\":\"{errant}\"")),
        "{output}"
    );
    follower.run("SET GLOBAL super_read_only=ON").await;
}

/// A cluster that is described by its `[sql]` section alone is refused.
async fn assert_cluster_is_not_a_server(dir: &Path, cluster_config: &str) {
    let (sql_section, _) = cluster_config
        .split_once("[cluster]")
        .expect("a [cluster] section");
    write_follow_config(dir.join("port.toml"), sql_section);
    let output = run_follow(
        BINARY,
        dir,
        "switch --source port.toml --follower server.toml",
    )
    .await;
    let output = output.expect_err("a cluster was treated as a server");
    assert!(
        output.contains(messages::SERVER_BELONGS_TO_CLUSTER),
        "{output}"
    );
}
