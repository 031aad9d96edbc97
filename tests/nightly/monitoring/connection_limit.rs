//! A pool that uses up `max_connections` shows in the status, the metrics, the log and the health checks.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, SqlClient, eventually, http_get, messages};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The node keeps 20 of mysqld's 60 connections for itself.
const CLIENT_LIMIT: usize = 40;
const REFUSALS: &str = r#"quorate_proxy_refusals_total{port="gate",reason="too_many_connections"}"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_clients_are_reported() {
    let options = ClusterOptions {
        mysqld_extra: vec!["--max-connections=60".to_owned()],
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::prepare("connection-limit", BINARY, options).await;
    let health = quorate_tests::free_ports(1)[0];
    let observer = quorate_types::NodeId(2);
    cluster.node(observer).add_listener("health", health);
    cluster.start_all().await;
    cluster.create_app_account().await;
    let primary = cluster.node(cluster.wait_for_primary(TIMEOUT).await);
    let check = async |path| http_get(health, path, None).await.unwrap_or_default();
    let has_limit = async || {
        primary.metric("quorate_server_connections_limit").await == Some(CLIENT_LIMIT as f64)
    };
    assert!(eventually(TIMEOUT, has_limit).await);

    let mut pool = Vec::new();
    let is_full = eventually(TIMEOUT, async || {
        while let Ok(sql) = SqlClient::connect(primary.ports.read_write).await {
            pool.push(sql);
        }
        pool.len() == CLIENT_LIMIT
    });
    assert!(is_full.await);
    let is_reported = eventually(TIMEOUT, async || {
        check("/read-write").await.contains("max_connections")
    });
    assert!(is_reported.await, "{}", check("/read-write").await);
    assert_eq!(
        [check("/read-only").await, check("/live").await],
        ["yes\n"; 2]
    );
    let status = cluster
        .node(observer)
        .status()
        .await
        .expect("read the status");
    let node = status.node(primary.id);
    assert_eq!(
        [&node["connections"], &node["connections_max"]],
        [CLIENT_LIMIT; 2]
    );
    assert!(
        node["healthy"] == true && status["no_writes"].is_null(),
        "{status}"
    );
    assert!(node["disk_free_bytes"].is_u64(), "{status}");
    primary.wait_for_log(messages::CONNECTIONS_REFUSED).await;
    assert!(primary.metric(REFUSALS).await >= Some(1.0));

    pool.pop();
    assert!(eventually(TIMEOUT, async || check("/read-write").await == "yes\n").await);
    cluster.stop();
}
