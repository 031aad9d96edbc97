//! Tests that a reporting replica serves only reports, and that a long report there delays nothing else.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, SqlClient, SqlError, assert_servers_equal, eventually,
};
use quorate_types::NodeId;
use tokio::time::{Instant, sleep_until};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(90);
const REPORTING: NodeId = NodeId(3);
/// Longer than the time after which any other replica would kill the report, and then restart its server.
const REPORT_TIME: Duration = Duration::from_secs(45);
const SETUP: [&str; 4] = [
    "CREATE TABLE app.small (id INT PRIMARY KEY, secret INT)",
    "CREATE TABLE app.big (id INT PRIMARY KEY, n INT)",
    "SET cte_max_recursion_depth = 20000",
    "INSERT INTO app.big WITH RECURSIVE s (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 20000) SELECT i, i FROM s",
];

async fn server_at(port: u16) -> Result<String, SqlError> {
    SqlClient::connect(port)
        .await?
        .value("SELECT @@server_uuid")
        .await
}

async fn start() -> Cluster {
    let options = ClusterOptions {
        proxies: true,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::prepare("reporting", BINARY, options).await;
    let file = cluster.node(REPORTING).config();
    let config = std::fs::read_to_string(&file).expect("read the config file");
    std::fs::write(file, config + "\n[placement]\nreporting = true\n")
        .expect("write the config file");
    cluster.learners.insert(REPORTING);
    cluster.start_all().await;
    cluster.create_app_account().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_only_reports_and_delays_nothing() {
    let mut cluster = start().await;
    let (proxy, primary) = (
        cluster.start_proxy().await,
        cluster.wait_for_primary(TIMEOUT).await,
    );
    let mut sql = cluster.connect(primary).await;
    sql.run_all(&SETUP).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let own_port = cluster.node(REPORTING).ports.read_only;
    let uuid = cluster
        .node(REPORTING)
        .root()
        .await
        .value("SELECT @@server_uuid")
        .await;
    let uuid = uuid.expect("read the UUID");
    let refused = cluster.change_member(REPORTING, "promote").await;
    refused.expect_err("a reporting replica gets no vote");

    // Open sessions would make the reporting replica the one with the least load.
    let (mut sessions, mut servers) = (Vec::new(), BTreeSet::new());
    for port in [proxy.read_only, cluster.node(primary).ports.read_only].repeat(3) {
        let mut session = SqlClient::connect(port).await.expect("log in");
        servers.insert(session.value("SELECT @@server_uuid").await.expect("read"));
        sessions.push(session);
    }
    assert!(!servers.contains(&uuid));

    let mut report = SqlClient::connect(proxy.reporting).await.expect("log in");
    report
        .run_all(&[
            "BEGIN",
            "SELECT COUNT(*) FROM app.small WHERE secret = 4711",
        ])
        .await;
    let started_at = Instant::now();
    sql.run_all(&["ALTER TABLE app.small ADD note INT"]).await;
    check_nothing_waits(&cluster, primary).await;
    sleep_until(started_at + REPORT_TIME).await;
    for port in [own_port, proxy.reporting] {
        assert_eq!(
            server_at(port)
                .await
                .expect("a lagging replica serves reports"),
            uuid
        );
    }
    report
        .run_all(&["SELECT COUNT(*) FROM app.big", "COMMIT"])
        .await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;

    cluster.kill_node(REPORTING).await;
    let refused = server_at(proxy.reporting)
        .await
        .expect_err("reports use no other server");
    assert!(
        refused.to_string().contains("reporting replica"),
        "{refused}"
    );
    drop((proxy, sessions));
    cluster.stop();
}

async fn check_nothing_waits(cluster: &Cluster, primary: NodeId) {
    let mut status = String::new();
    let names_the_report = eventually(TIMEOUT, async || {
        status = cluster
            .run_command(primary, &["status"])
            .await
            .expect("status");
        status.contains("FROM `app` . `small`")
    });
    assert!(
        names_the_report.await && !status.contains("= 4711"),
        "{status}"
    );
    let alter = ["alter", "--table", "app.big", "MODIFY n BIGINT"];
    cluster
        .run_command(primary, &alter)
        .await
        .expect("change another table");
    cluster.switch_over(NodeId(3 - primary.0)).await;
    let wait = ["status", "--wait", "30s"];
    cluster
        .run_command(primary, &wait)
        .await
        .expect("the cluster counts as healthy");
}
