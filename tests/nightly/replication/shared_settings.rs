//! A global setting that is changed on the primary reaches all servers, and survives a switchover, a clone and a
//! restart of all nodes. A setting that is changed on a replica is reported.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, SqlClient, assert_servers_equal, eventually, messages,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const EXPECTED_WARNINGS: &[&str] = &[
    messages::SETTING_CHANGED_LOCALLY,
    messages::CLONE_REQUIRED,
    messages::DATADIR_MISSING,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_of_the_primary_reach_all_servers() {
    let binary = BINARY;
    let mut cluster = Cluster::start("settings", binary, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let replica = cluster.others(primary)[0];
    let uuid = cluster.server_uuid(replica).await;

    let mut root = cluster.node(primary).root().await;
    change_settings_and_create_wide_table(&mut root).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_settings_shared(&cluster).await;
    assert_eq!(
        cluster.server_uuid(replica).await,
        uuid,
        "the replica was cloned"
    );

    let mut replica_root = cluster.node(replica).root().await;
    replica_root
        .run("SET GLOBAL long_query_time=1.5")
        .await
        .expect("failed to set the variable");
    cluster
        .node(replica)
        .wait_for_log(messages::SETTING_CHANGED_LOCALLY)
        .await;

    let to = replica.to_string();
    let switchover = cluster
        .run_command(primary, &["switchover", "--to", &to])
        .await;
    switchover.expect("the switchover failed");
    cluster.wait_until_healthy(TIMEOUT).await;
    let value = select_as_root(&cluster, primary, "@@GLOBAL.long_query_time").await;
    assert!(
        value.starts_with("10"),
        "a setting that was changed on one replica reached another \
         server: {value}"
    );

    // Force a clone by removing the data directory. The clone does not copy the settings.
    cluster.kill_node(primary).await;
    let datadir = cluster.node(primary).dir.join("mysql");
    std::fs::remove_dir_all(datadir).expect("failed to remove the data directory");
    // Also give the node another system time zone.
    let zone = ("TZ".to_owned(), "Asia/Tokyo".to_owned());
    cluster.node_mut(primary).environment.push(zone);
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    assert_settings_shared(&cluster).await;
    let mut root = cluster.node(replica).root().await;
    root.run_all(&[
        "CREATE TABLE app.times (id INT PRIMARY KEY)",
        "INSERT INTO app.times VALUES (1)",
        "ALTER TABLE app.times ADD made DATETIME DEFAULT CURRENT_TIMESTAMP",
    ])
    .await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;

    cluster.shut_down_nodes().await;
    for node in cluster.nodes.values_mut() {
        node.start(false);
    }
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    assert_settings_shared(&cluster).await;
    assert_eq!(
        cluster.unexpected_log_lines(EXPECTED_WARNINGS),
        [] as [String; 0]
    );
    cluster.stop();
}

/// Changes three global settings, and creates a table that requires `innodb_strict_mode` to be off.
async fn change_settings_and_create_wide_table(root: &mut SqlClient) {
    // These columns exceed the maximum row size, which is an error only with `innodb_strict_mode`.
    let columns: Vec<String> = (0..33).map(|n| format!("c{n} CHAR(255)")).collect();
    let wide = format!(
        "CREATE TABLE app.wide ({}) CHARSET latin1 ROW_FORMAT=COMPACT",
        columns.join(", ")
    );
    root.run("SET GLOBAL innodb_strict_mode=OFF")
        .await
        .expect("failed to set the variable");
    root.run("SET GLOBAL max_connections=777, GLOBAL sql_mode='ANSI'")
        .await
        .expect("failed to set the variable");
    root.run("SET SESSION innodb_strict_mode=OFF")
        .await
        .expect("failed to set the variable");
    root.run(&wide)
        .await
        .expect("failed to create the wide table with strict mode off");
}

async fn select_as_root(cluster: &Cluster, id: NodeId, expression: &str) -> String {
    let mut root = cluster.node(id).root().await;
    let value = root.value(&format!("SELECT {expression}")).await;
    value.expect("failed to evaluate the SQL expression")
}

/// Asserts that every server gets the three global settings that the test changed on the primary.
async fn assert_settings_shared(cluster: &Cluster) {
    let expression = "CONCAT_WS(' ', @@GLOBAL.innodb_strict_mode, @@GLOBAL.max_connections, \
                  LOCATE('ANSI_QUOTES', @@GLOBAL.sql_mode) > 0)";
    let mut last = Vec::new();
    let all_match = eventually(Duration::from_secs(5), async || {
        last.clear();
        for id in cluster.nodes.keys() {
            last.push(select_as_root(cluster, *id, expression).await);
        }
        last.iter().all(|values| values == "0 777 1")
    });
    assert!(all_match.await, "{last:?}");
}
