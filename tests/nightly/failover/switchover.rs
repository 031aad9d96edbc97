//! Tests that `quorate switchover` waits for temporary obstacles, refuses immediately if an
//! obstacle is permanent, and is never counted as a failover.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, eventually, messages};
use quorate_types::NodeId;
use tokio::time::{Instant, sleep};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for an immediate refusal. It is shorter than any wait for a temporary obstacle.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread")]
async fn waits_for_a_target_that_is_starting_or_lagging() {
    let mut cluster = Cluster::start("switchover-waits", BINARY, ClusterOptions::default()).await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    let second = cluster.others(first)[0];
    for target in [first, NodeId(9)] {
        let started_at = Instant::now();
        assert!(switch_over(&cluster, first, target).await.is_err());
        assert!(started_at.elapsed() < REFUSAL_TIMEOUT, "node {target}");
    }

    // The target has just been started, and has to catch up on DDL whose values each server
    // computes itself.
    cluster.kill_node(second).await;
    let mut root = cluster.node(first).root().await;
    root.run_all(&[
        "CREATE TABLE app.t (v INT)",
        "INSERT INTO app.t VALUES (1), (2)",
        "ALTER TABLE app.t ADD id INT AUTO_INCREMENT PRIMARY KEY",
    ])
    .await;
    cluster.node_mut(second).start(false);
    let is_listening = eventually(TIMEOUT, async || {
        cluster.node(second).status().await.is_some()
    });
    assert!(is_listening.await);
    assert_eq!(switch_over(&cluster, first, second).await, Ok(second));

    // The target lags for longer than the timeout of a single switchover attempt.
    cluster.wait_until_healthy(TIMEOUT).await;
    let mut locker = cluster.node(first).root().await;
    locker.run("LOCK TABLES app.t READ").await.expect("lock");
    let mut root = cluster.node(second).root().await;
    root.run("UPDATE app.t SET v = 3").await.expect("update");
    let unlock = async {
        sleep(Duration::from_secs(7)).await;
        locker.run("UNLOCK TABLES").await.expect("unlock");
    };
    let (switched, ()) = tokio::join!(switch_over(&cluster, second, first), unlock);
    assert_eq!(switched, Ok(first));
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn quick_succession_is_not_counted_as_a_failover() {
    let cluster = Cluster::start("switchover-series", BINARY, ClusterOptions::default()).await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    let others = cluster.others(first);
    // The event history records a state only after it has lasted for two seconds.
    sleep(Duration::from_secs(3)).await;
    for target in [others[0], others[1]] {
        assert_eq!(switch_over(&cluster, first, target).await, Ok(target));
    }
    let last_change = format!("node {}{}", others[1], messages::TOOK_OVER);
    for node in cluster.nodes.values() {
        let recorded = eventually(TIMEOUT, async || {
            let history = node.http_get("/api/history").await;
            history.is_some_and(|history| history.contains(&last_change))
        });
        assert!(recorded.await, "node {}", node.id);
        assert_eq!(node.metric("quorate_failovers_total").await, Some(0.0));
    }
    cluster.stop();
}

/// Runs `quorate switchover` on node `at`, and returns the primary afterwards.
async fn switch_over(cluster: &Cluster, at: NodeId, to: NodeId) -> Result<NodeId, String> {
    cluster
        .run_command(at, &["switchover", "--to", &to.to_string()])
        .await?;
    Ok(cluster.wait_for_primary(TIMEOUT).await)
}
