//! A frozen standalone proxy loses its locks, although its kernel keeps its connections open.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, Signal};

use crate::BINARY;

/// Longer than the gate waits for a silent proxy.
const LOCK_WAIT: Duration = Duration::from_secs(45);

#[tokio::test(flavor = "multi_thread")]
async fn only_the_frozen_proxy_loses_its_sessions() {
    let options = ClusterOptions {
        proxies: true,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("frozen-proxy", BINARY, options).await;
    let mut root = cluster
        .node(cluster.wait_for_primary(LOCK_WAIT).await)
        .root()
        .await;
    root.run_all(&["CREATE TABLE app.t (id INT PRIMARY KEY)"])
        .await;
    let (idle, frozen) = (cluster.start_proxy().await, cluster.start_proxy().await);
    let (mut survivor, mut victim) = (idle.connect().await, frozen.connect().await);
    survivor
        .run_all(&["BEGIN", "INSERT INTO t VALUES (1)"])
        .await;
    victim.run_all(&["BEGIN", "INSERT INTO t VALUES (2)"]).await;
    frozen.signal(Signal::STOP);
    let inserted = root
        .run_within("INSERT INTO app.t VALUES (2)", LOCK_WAIT)
        .await;
    frozen.signal(Signal::CONT);
    inserted.expect("the frozen proxy's transaction was not rolled back");
    survivor
        .run("COMMIT")
        .await
        .expect("the idle proxy has lost its session");
    victim
        .run("COMMIT")
        .await
        .expect_err("the transaction is gone");
    frozen.wait_until_ready().await;
    assert_eq!(
        frozen
            .connect()
            .await
            .value("SELECT COUNT(*) FROM t")
            .await
            .unwrap(),
        "2"
    );
    cluster.stop();
}
