//! A global setting that is changed on the primary reaches all servers, and survives a switchover, a clone and a
//! restart of all nodes. A setting that is changed on a replica is reported.

use std::time::Duration;

use quorate_tests::{Cluster, Options, assert_servers_equal, eventually, messages};
use quorate_types::NodeId;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(30);
const EXPECTED: &[&str] = &[
    messages::SETTING_CHANGED_LOCALLY,
    messages::CLONE_REQUIRED,
    messages::DATADIR_MISSING,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_of_the_primary_reach_all_servers() {
    let program = PROGRAM;
    let mut cluster = Cluster::start("settings", program, Options::default()).await;
    let primary = cluster.wait_for_primary(SOON).await;
    let replica = cluster.others(primary)[0];
    let uuid = cluster.server_uuid(replica).await;

    // These columns exceed the maximum row size, which is an error only with `innodb_strict_mode`.
    let columns: Vec<String> = (0..33).map(|n| format!("c{n} CHAR(255)")).collect();
    let wide = format!(
        "CREATE TABLE app.wide ({}) CHARSET latin1 ROW_FORMAT=COMPACT",
        columns.join(", ")
    );
    let mut root = cluster.node(primary).root().await;
    root.run("SET GLOBAL innodb_strict_mode=OFF")
        .await
        .expect("failed to set the variable");
    root.run("SET GLOBAL max_connections=777, GLOBAL sql_mode='ANSI'")
        .await
        .expect("failed to set the variable");
    root.run("SET SESSION innodb_strict_mode=OFF")
        .await
        .expect("failed to set the variable");
    root.run(&wide).await.expect("failed to create the wide table with strict mode off");
    assert_servers_equal(&cluster.sockets(), SOON).await;
    all_have_them(&cluster).await;
    assert_eq!(
        cluster.server_uuid(replica).await,
        uuid,
        "the replica was cloned"
    );

    let mut own = cluster.node(replica).root().await;
    own.run("SET GLOBAL long_query_time=1.5")
        .await
        .expect("failed to set the variable");
    cluster
        .node(replica)
        .says(messages::SETTING_CHANGED_LOCALLY)
        .await;

    let to = replica.to_string();
    let moved = cluster.ask(primary, &["switchover", "--to", &to]).await;
    moved.expect("the switchover failed");
    cluster.wait_until_whole(SOON).await;
    let value = root_value(&cluster, primary, "@@GLOBAL.long_query_time").await;
    assert!(value.starts_with("10"), "a setting that was changed on one replica reached another \
         server: {value}");

    // Force a clone by removing the data directory. The clone does not copy the settings.
    cluster.kill_node(primary).await;
    let data = cluster.node(primary).dir.join("mysql");
    std::fs::remove_dir_all(data).expect("failed to remove the data directory");
    // Also give the node another system time zone.
    let zone = ("TZ".to_owned(), "Asia/Tokyo".to_owned());
    cluster.node_mut(primary).environment.push(zone);
    cluster.node_mut(primary).start(false);
    cluster.wait_until_whole(Duration::from_secs(60)).await;
    all_have_them(&cluster).await;
    let mut root = cluster.node(replica).root().await;
    for sql in [
        "CREATE TABLE app.times (id INT PRIMARY KEY)",
        "INSERT INTO app.times VALUES (1)",
        "ALTER TABLE app.times ADD made DATETIME DEFAULT CURRENT_TIMESTAMP",
    ] {
        root.run(sql).await.expect(sql);
    }
    assert_servers_equal(&cluster.sockets(), SOON).await;

    cluster.end_nodes().await;
    for node in cluster.nodes.values_mut() {
        node.start(false);
    }
    cluster.wait_until_whole(Duration::from_secs(60)).await;
    all_have_them(&cluster).await;
    assert_eq!(cluster.unexpected_log_lines(EXPECTED), [] as [String; 0]);
    cluster.stop();
}

async fn root_value(cluster: &Cluster, id: NodeId, name: &str) -> String {
    let mut root = cluster.node(id).root().await;
    let value = root.value(&format!("SELECT {name}")).await;
    value.expect("failed to evaluate the SQL expression")
}

/// Asserts that every server gets the three global settings that the test changed on the primary.
async fn all_have_them(cluster: &Cluster) {
    let wanted = "CONCAT_WS(' ', @@GLOBAL.innodb_strict_mode, @@GLOBAL.max_connections, \
                  LOCATE('ANSI_QUOTES', @@GLOBAL.sql_mode) > 0)";
    let mut last = Vec::new();
    let have = eventually(Duration::from_secs(5), async || {
        last.clear();
        for id in cluster.nodes.keys() {
            last.push(root_value(cluster, *id, wanted).await);
        }
        last.iter().all(|values| values == "0 777 1")
    });
    assert!(have.await, "{last:?}");
}
