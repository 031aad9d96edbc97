//! Tests errors of a cluster that follows an external source. The cluster skips a transaction that
//! it cannot apply only on request. It refuses a source that has lost transactions and reused their
//! GTIDs, even after a restart.

use std::path::Path;
use std::time::Duration;

use quorate_tests::{
    CREATE_ADMIN_SQL, Cluster, ClusterOptions, StandaloneServer, eventually, messages, run_follow,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const NODE: NodeId = NodeId(1);
const SIDE_ARGS: &str = "--source server.toml --follower cluster.toml";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_stops_at_bad_or_lost_transactions() {
    let options = ClusterOptions {
        nodes: 1,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::prepare("stuck", BINARY, options).await;
    let dir = cluster.dir.clone();
    let mut server = start_source(&dir).await;
    cluster.write_follow_configs(&server).await;
    let run = async |args: &str| run_follow(BINARY, &dir, args).await;
    let partial_copy = cluster.node(NODE).dir.join("first-copy");
    std::fs::create_dir(partial_copy).expect("simulate an interrupted initial copy");
    cluster.node_mut(NODE).start(true);
    assert_eq!(
        cluster.node_mut(NODE).wait_for_exit(TIMEOUT).await,
        Some(false)
    );
    cluster.copy_server_and_start().await;

    let before = server.gtid_executed().await;
    server
        .run("CREATE TABLE app.other (id INT) ENGINE=MEMORY")
        .await;
    let refused = server.gtid_executed().await.difference(&before).to_string();
    server.run("INSERT INTO app.t VALUES (1)").await;
    let next = refused.replace(":5", ":6");
    let stuck = run(&format!("switch {SIDE_ARGS}"))
        .await
        .expect_err("a switch is refused while replication is stuck");
    assert!(stuck.contains(&refused), "{stuck}");
    run(&format!("skip --follower cluster.toml {next}"))
        .await
        .expect_err("only the failing transaction can be skipped");
    run(&format!("skip --follower cluster.toml {refused}"))
        .await
        .expect("skip the failing transaction");
    assert!(eventually(TIMEOUT, async || read_rows(&cluster).await == "1").await);

    lose_binlog_tail(&mut server, &format!("{before},{refused}")).await;
    let is_halted = async |cluster: &Cluster| {
        let status = cluster.run_command(NODE, &["status"]).await;
        status.is_ok_and(|status| status.contains(messages::SOURCE_REFUSED))
    };
    assert!(eventually(TIMEOUT, async || is_halted(&cluster).await).await);
    for id in [2, 3] {
        server
            .run(&format!("INSERT INTO app.t VALUES ({id})"))
            .await;
    }
    cluster.kill_node(NODE).await;
    cluster.node_mut(NODE).start(false);
    assert!(eventually(TIMEOUT, async || is_halted(&cluster).await).await);
    run(&format!("switch {SIDE_ARGS}"))
        .await
        .expect_err("a switch is refused after the histories diverged");
    run(&format!("start {SIDE_ARGS}"))
        .await
        .expect_err("following a diverged source is refused");
    assert_eq!(read_rows(&cluster).await, "1");
    drop(server);
    cluster.stop();
}

async fn start_source(dir: &Path) -> StandaloneServer {
    let server = StandaloneServer::create(&dir.join("server"), 5).await;
    for statement in CREATE_ADMIN_SQL.iter().chain(&[
        "CREATE DATABASE app",
        "CREATE TABLE app.t (id INT PRIMARY KEY)",
    ]) {
        server.run(statement).await;
    }
    server
}

/// Resets the source's GTID set to `kept`, as if a power loss had destroyed the end of its binlog.
async fn lose_binlog_tail(server: &mut StandaloneServer, kept: &str) {
    server.run("RESET BINARY LOGS AND GTIDS").await;
    server
        .run(&format!("SET GLOBAL gtid_purged='{kept}'"))
        .await;
    server.stop(false).await;
    server.restart().await;
}

async fn read_rows(cluster: &Cluster) -> String {
    let mut root = cluster.node(NODE).root().await;
    root.value("SELECT GROUP_CONCAT(id) FROM app.t")
        .await
        .expect("read the rows")
}
