//! A session of `quorate proxy` outlives the only node that the proxy was told about.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, Signal, SqlClient, TrafficMode, eventually};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn session_survives_its_node_and_learns_its_insert_id() {
    let options = ClusterOptions {
        certs: true,
        proxies: true,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("standalone-proxy", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut proxy = cluster.spawn_proxy(&[primary]).await;
    proxy.wait_until_ready().await;
    let mut sql = proxy.connect_to_socket("app", "app").await.unwrap();
    sql.run_all(&[
        "USE app",
        "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, v INT)",
        "SET @kept = 7",
        "INSERT INTO t VALUES (41, 0)",
    ])
    .await;

    proxy.signal(Signal::HUP);
    let mut root = cluster.node(primary).root().await;
    root.run_all(&["LOCK TABLES app.t WRITE"]).await;
    let lose_response = async {
        let waiting = "SELECT COUNT(*) FROM performance_schema.metadata_locks WHERE LOCK_STATUS = 'PENDING' AND OBJECT_NAME = 't'";
        assert!(eventually(TIMEOUT, async || root.value(waiting).await.unwrap() == "1").await);
        proxy.relays[&primary].set_traffic(TrafficMode::Pass, TrafficMode::Hold);
        root.run_all(&["UNLOCK TABLES"]).await;
        assert!(
            eventually(TIMEOUT, async || root
                .value("SELECT COUNT(*) FROM app.t")
                .await
                .unwrap()
                == "2")
            .await
        );
        cluster.kill_node(primary).await;
    };
    assert_eq!(
        tokio::join!(
            sql.run_for_id("INSERT INTO t (v) VALUES (1)"),
            lose_response
        )
        .0,
        Ok(42)
    );
    assert_eq!(
        sql.rows("SELECT @kept, COUNT(*) FROM t").await.unwrap(),
        [["7", "2"]]
    );

    sql.run_all(&["BEGIN", "INSERT INTO t (v) VALUES (2)"])
        .await;
    proxy.signal(Signal::TERM);
    assert!(
        eventually(TIMEOUT, async || SqlClient::connect(proxy.read_write)
            .await
            .is_err())
        .await
    );
    sql.run_all(&["COMMIT"]).await;
    proxy.restart_after_exit().await;
    for port in [proxy.read_write, proxy.read_only, proxy.split] {
        let mut sql = SqlClient::connect(port).await.unwrap();
        assert_eq!(sql.value("SELECT COUNT(*) FROM t").await.unwrap(), "3");
    }
    cluster.stop();
}
