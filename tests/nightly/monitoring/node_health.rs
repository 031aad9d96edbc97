//! Tests that nodes that are running and replicating, but could not serve applications, are
//! reported as unhealthy.

use std::time::Duration;

use quorate_config::Secrets;
use quorate_mysql_wire::{ConnectOptions, Connection};
use quorate_mysqld::FEED_USER;
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_tests::{Cluster, ClusterOptions, eventually};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn offline_server_is_no_candidate_and_an_offline_primary_hands_over() {
    let cluster = Cluster::start("offline-mode", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let [offline, online] = cluster.others(primary)[..] else {
        panic!("expected two replicas")
    };
    for id in [offline, primary] {
        set_offline_mode(&cluster, id, "ON").await;
        wait_until_unhealthy(&cluster, id, "offline_mode").await;
    }
    cluster.wait_for_primary_among(&[online], TIMEOUT).await;
    for id in [offline, primary] {
        set_offline_mode(&cluster, id, "OFF").await;
    }
    cluster.wait_until_healthy(TIMEOUT).await;
    assert_eq!(cluster.primary().await, Some(online));
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_outdated_secrets_is_unhealthy() {
    let mut cluster = Cluster::start("outdated-secrets", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let [refused, restarted] = cluster.others(primary)[..] else {
        panic!("expected two replicas")
    };

    // One mysqld gets a password that its running node does not know.
    let mut root = cluster.node(refused).root().await;
    let change = "SET sql_log_bin = 0; SET GLOBAL super_read_only = OFF; \
                  ALTER USER quorate_capture@localhost IDENTIFIED BY 'newer'; SET GLOBAL super_read_only = ON";
    root.run(change).await.expect(change);

    // The other node restarts with a different secrets file, and resets the passwords of its
    // mysqld.
    cluster.kill_node(restarted).await;
    let node = cluster.node_mut(restarted);
    let outdated = node.dir.join("secrets.toml");
    let secrets = Secrets::generate().expect("generate secrets");
    secrets.save(&outdated).expect("write the secrets");
    let config = std::fs::read_to_string(node.config()).expect("read the configuration");
    let line = config.lines().find(|line| line.starts_with("secrets = "));
    let changed = config.replace(
        line.expect("find the secrets setting"),
        &format!("secrets = {outdated:?}"),
    );
    std::fs::write(node.config(), changed).expect("write the configuration");
    node.start(false);

    for id in [refused, restarted] {
        wait_until_unhealthy(&cluster, id, "secrets.toml").await;
    }
    let status = cluster
        .node(primary)
        .status()
        .await
        .expect("read the status");
    assert_eq!(status.node(primary)["healthy"], true, "{status}");

    // Promoting an unhealthy node is still better than having no primary.
    cluster.kill_node(primary).await;
    cluster
        .wait_for_primary_among(&[refused, restarted], TIMEOUT)
        .await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn feed_of_a_removed_node_returns_an_error() {
    let cluster = Cluster::start("removed-feed", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let removed = cluster.others(primary)[0];
    let secrets = Secrets::load(&cluster.dir.join("secrets.toml")).expect("read the secrets");
    let feed = Endpoint::Tcp(format!("127.0.0.1:{}", cluster.node(removed).ports.feed));
    let options = ConnectOptions {
        user: FEED_USER.to_owned(),
        password: secrets.feed,
        ..ConnectOptions::default()
    };
    let io = TokioNet.connect(&feed).await.expect("connect");
    let mut consumer = Connection::connect(io, &options).await.expect("log in");
    consumer
        .ping()
        .await
        .expect("the feed of a member responds");

    let remove = ["members", "remove", "--id", &removed.to_string(), "--yes"];
    cluster
        .run_command(primary, &remove)
        .await
        .expect("remove the node");
    cluster.wait_for_role(removed, "fenced", "", TIMEOUT).await;
    let error = consumer
        .ping()
        .await
        .expect_err("the feed of a removed node fails");
    assert_eq!(error.server_error().map(|error| error.code), Some(1053));
    cluster.stop();
}

async fn set_offline_mode(cluster: &Cluster, id: NodeId, value: &str) {
    let sql = format!("SET GLOBAL offline_mode = {value}");
    cluster.node(id).root().await.run(&sql).await.expect(&sql);
}

async fn wait_until_unhealthy(cluster: &Cluster, id: NodeId, reason: &str) {
    let unhealthy = eventually(TIMEOUT / 2, async || {
        let status = cluster.node(id).status().await;
        status.is_some_and(|status| {
            let node = status.node(id);
            let message = node["message"].as_str().unwrap_or_default();
            node["healthy"] == false && message.contains(reason)
        })
    });
    assert!(unhealthy.await, "{:?}", cluster.node(id).status().await);
}
