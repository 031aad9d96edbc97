//! A cluster that a release set up with `quorate follow` keeps replicating from its source across an upgrade.
//! The current version then switches the writes to the cluster without losing a row.

use std::collections::BTreeSet;

use quorate_tests::{
    CREATE_ADMIN_SQL, Cluster, Release, RowWriter, SqlClient, SqlError, StandaloneServer,
    assert_rows_survived, assert_servers_equal, eventually, released_binary, run_follow,
    write_follow_config,
};
use quorate_types::NodeId;

use super::{TIMEOUT, upgrade, wait_for_commits};
use crate::BINARY;

const ER_OPTION_PREVENTS_STATEMENT: u16 = 1290;
const SOURCE_SCHEMA: &[&str] = &[
    "CREATE DATABASE app",
    "CREATE USER app@'%' IDENTIFIED BY 'app'",
    "GRANT ALL ON app.* TO app@'%'",
    RowWriter::CREATE_TABLE,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_f3db468a() {
    follow_across_upgrade(Release::F3DB468A).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_fb3f357d() {
    follow_across_upgrade(Release::FB3F357D).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_45675700() {
    follow_across_upgrade(Release::V0_3_0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_874ebe05() {
    follow_across_upgrade(Release::V0_4_0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_11c505ce() {
    follow_across_upgrade(Release::V0_5_0).await;
}

async fn follow_across_upgrade(release: Release) {
    let released = released_binary(release).await;
    let name = format!("upgrade-follow-{}", release.commit);
    let mut cluster = Cluster::prepare(&name, &released, release.cluster_options()).await;
    let dir = cluster.dir.clone();
    let source = StandaloneServer::create(&dir.join("source"), 5).await;
    for statement in CREATE_ADMIN_SQL.iter().chain(SOURCE_SCHEMA) {
        source.run(statement).await;
    }
    write_follow_config(dir.join("source.toml"), &source.follow_config());
    let cluster_side = cluster.follow_config(async |port| port).await;
    write_follow_config(dir.join("cluster.toml"), &cluster_side);
    let writer =
        RowWriter::start_throttled([vec![source.port], cluster.read_write_ports()].concat(), 2);
    wait_for_commits(&writer).await;

    let config = cluster.node(NodeId(1)).config();
    let copy = format!("copy --source source.toml --config {}", config.display());
    let copied = run_follow(&released, &dir, &copy).await;
    copied.expect("the initial copy failed");
    cluster.start_all().await;
    assert_follows(&cluster, &source, &writer).await;

    upgrade(&mut cluster, release, async |cluster| {
        assert_follows(cluster, &source, &writer).await
    })
    .await;

    // The length of the pause is not under test here.
    let switch = "switch --source source.toml --follower cluster.toml --pause 60s";
    let switched = run_follow(BINARY, &dir, switch).await;
    switched.expect("`quorate follow switch` failed");
    assert_refuses_writes(source.port).await;
    wait_for_commits(&writer).await;

    let outcomes = writer.finish().await;
    let sockets = [cluster.sockets(), vec![source.socket.clone()]].concat();
    assert_servers_equal(&sockets, TIMEOUT).await;
    assert_rows_survived(&sockets, &outcomes, &BTreeSet::new()).await;
    drop(source);
    cluster.stop();
}

/// Asserts that every node applies new transactions of the external source, reports the source in
/// its status, and refuses writes.
async fn assert_follows(cluster: &Cluster, source: &StandaloneServer, writer: &RowWriter) {
    wait_for_commits(writer).await;
    let executed = source.gtid_executed().await;
    let address = format!("127.0.0.1:{}", source.port);
    for (id, node) in &cluster.nodes {
        let mut sql = node.root().await;
        let caught_up = eventually(TIMEOUT, async || {
            sql.gtid_executed().await.contains_set(&executed)
        });
        assert!(caught_up.await, "node {id} has not applied {executed}");
        let names_source = eventually(TIMEOUT, async || {
            let status = node.status().await;
            status.is_some_and(|status| status["following"]["source"] == address)
        });
        assert!(names_source.await, "node {id} does not report {address}");
        assert_refuses_writes(node.ports.read_write).await;
    }
}

async fn assert_refuses_writes(port: u16) {
    let mut sql = SqlClient::connect(port)
        .await
        .expect("failed to open a session");
    let result = sql.run("DELETE FROM app.written").await;
    assert!(
        matches!(result, Err(SqlError::Server { code, .. }) if code == ER_OPTION_PREVENTS_STATEMENT),
        "port {port}: {result:?}"
    );
}
