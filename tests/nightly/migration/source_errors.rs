//! Tests errors of a cluster that follows an external source. The cluster skips a transaction that
//! it cannot apply only on request. It refuses a source that has lost transactions and reused their
//! GTIDs, even after a restart.

use std::path::Path;
use std::time::Duration;

use quorate_tests::{ADMIN, Alone, Cluster, Options, eventually, follow, messages, write_side};
use quorate_types::NodeId;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(60);
const ONLY: NodeId = NodeId(1);
const SIDES: &str = "--source server.toml --follower cluster.toml";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_stops_at_bad_or_lost_transactions() {
    let options = Options {
        nodes: 1,
        ..Options::default()
    };
    let mut cluster = Cluster::lay_out("stuck", PROGRAM, options).await;
    let dir = cluster.dir.clone();
    let mut server = source(&dir).await;
    write_side(dir.join("server.toml"), &server.side());
    write_side(
        dir.join("cluster.toml"),
        &cluster.side(async |port| port).await,
    );
    let run = async |words: &str| follow(PROGRAM, &dir, words).await;
    let config = cluster.node(ONLY).config();
    let half = cluster.node(ONLY).dir.join("first-copy");
    std::fs::create_dir(half).expect("simulate an interrupted initial copy");
    cluster.node_mut(ONLY).start(true);
    assert_eq!(cluster.node_mut(ONLY).exited(SOON).await, Some(false));
    run(&format!(
        "copy --source server.toml --config {}",
        config.display()
    ))
    .await
    .expect("run the initial copy");
    cluster.start_all().await;

    let before = server.executed().await;
    server
        .run("CREATE TABLE app.other (id INT) ENGINE=MEMORY")
        .await;
    let refused = server.executed().await.difference(&before).to_string();
    server.run("INSERT INTO app.t VALUES (1)").await;
    let next = refused.replace(":5", ":6");
    let stuck = run(&format!("switch {SIDES}"))
        .await
        .expect_err("a switch is refused while replication is stuck");
    assert!(stuck.contains(&refused), "{stuck}");
    run(&format!("skip --follower cluster.toml {next}"))
        .await
        .expect_err("only the failing transaction can be skipped");
    run(&format!("skip --follower cluster.toml {refused}"))
        .await
        .expect("skip the failing transaction");
    assert!(eventually(SOON, async || rows(&cluster).await == "1").await);

    forget_the_last(&mut server, &format!("{before},{refused}")).await;
    let is_halted = async |cluster: &Cluster| {
        let status = cluster.ask(ONLY, &["status"]).await;
        status.is_ok_and(|status| status.contains(messages::SOURCE_REFUSED))
    };
    assert!(eventually(SOON, async || is_halted(&cluster).await).await);
    for id in [2, 3] {
        server
            .run(&format!("INSERT INTO app.t VALUES ({id})"))
            .await;
    }
    cluster.kill_node(ONLY).await;
    cluster.node_mut(ONLY).start(false);
    assert!(eventually(SOON, async || is_halted(&cluster).await).await);
    run(&format!("switch {SIDES}"))
        .await
        .expect_err("a switch is refused after the histories diverged");
    run(&format!("start {SIDES}"))
        .await
        .expect_err("following a diverged source is refused");
    assert_eq!(rows(&cluster).await, "1");
    drop(server);
    cluster.stop();
}

async fn source(dir: &Path) -> Alone {
    let server = Alone::plant(&dir.join("server"), 5).await;
    for statement in ADMIN.iter().chain(&[
        "CREATE DATABASE app",
        "CREATE TABLE app.t (id INT PRIMARY KEY)",
    ]) {
        server.run(statement).await;
    }
    server
}

/// Resets the source's GTID set to `kept`, as if a power loss had destroyed the end of its binlog.
async fn forget_the_last(server: &mut Alone, kept: &str) {
    server.run("RESET BINARY LOGS AND GTIDS").await;
    server
        .run(&format!("SET GLOBAL gtid_purged='{kept}'"))
        .await;
    server.end(false).await;
    server.start_again().await;
}

async fn rows(cluster: &Cluster) -> String {
    let mut root = cluster.node(ONLY).root().await;
    root.value("SELECT GROUP_CONCAT(id) FROM app.t")
        .await
        .expect("read the rows")
}
