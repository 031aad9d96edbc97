//! The predicted failover delay reflects the transactions that the replicas have not applied.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, assert_servers_equal, eventually};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread")]
async fn delay_is_reported_while_the_replica_is_behind() {
    let options = ClusterOptions {
        nodes: 2,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("predicted-delay", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.node(primary).root().await;
    let create = "CREATE TABLE app.t (id INT PRIMARY KEY)";
    sql.run_all(&[create]).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let delay = async || {
        let metric = "quorate_failover_delay_seconds";
        cluster.node(primary).metric(metric).await
    };

    let mut blocker = cluster.node(cluster.others(primary)[0]).root().await;
    blocker.run_all(&["LOCK TABLES app.t READ"]).await;
    let insert = "INSERT INTO app.t WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 199) \
                  SELECT a.i * 200 + b.i FROM n a, n b";
    sql.run_all(&[insert]).await;
    let is_reported = eventually(TIMEOUT, async || delay().await > Some(0.0));
    assert!(is_reported.await, "no delay is predicted");

    blocker.run_all(&["UNLOCK TABLES"]).await;
    let is_cleared = eventually(TIMEOUT, async || delay().await == Some(0.0));
    assert!(is_cleared.await, "a delay is still predicted");
    cluster.stop();
}
