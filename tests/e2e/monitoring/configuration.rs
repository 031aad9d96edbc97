//! The status, `quorate check` and a metric name what differs between nodes.

use std::process::Command;
use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, eventually};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(40);
const INSTALL: &str = "INSTALL PLUGIN mysql_no_login SONAME 'mysql_no_login.so'";

/// Waits until the parts of a node's status message contain `expected`, and there are no others.
async fn wait_for_report(cluster: &Cluster, id: NodeId, expected: &[&str]) {
    let (node, mut message) = (cluster.node(id), String::new());
    let is_reported = eventually(TIMEOUT, async || {
        let status = node.status().await.expect("the node is running");
        message = status.node(id)["message"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        let count = node.metric("quorate_configuration_differences").await;
        count == Some(expected.len() as f64) && expected.iter().all(|text| message.contains(text))
    });
    assert!(
        is_reported.await,
        "node {id} should report {expected:?}: {message}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long tier"]
async fn differences_are_reported_until_they_are_removed() {
    let cluster = Cluster::start("configuration", BINARY, ClusterOptions::default()).await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    let [second, third] = cluster.others(first)[..] else {
        panic!("expected three nodes");
    };
    cluster
        .node(first)
        .root()
        .await
        .run_all(&[INSTALL, "SET GLOBAL long_query_time = 3"])
        .await;
    let mut replica = cluster.node(second).root().await;
    replica
        .run_all(&["SET PERSIST tmp_table_size = 1048576"])
        .await;
    let config = cluster.node(third).config();
    let original = std::fs::read_to_string(&config).expect("read the config");
    let edited = original.replace("[mysqld]", "[mysqld]\nenable_events = false");
    std::fs::write(&config, edited).expect("edit the config");

    let plugin = "only the primary has the plugin mysql_no_login";
    let on_second = [
        plugin,
        "SET PERSIST tmp_table_size",
        "tmp_table_size is 1048576, but 16777216",
    ];
    let on_third = [
        plugin,
        "needs a restart for the edits of mysqld.enable_events",
    ];
    wait_for_report(&cluster, second, &on_second).await;
    wait_for_report(&cluster, third, &on_third).await;
    wait_for_report(&cluster, first, &[]).await;
    let check = Command::new(BINARY)
        .args(["check", "--config"])
        .arg(cluster.node(first).config())
        .output();
    let check = check.expect("run quorate check").stdout;
    let check = String::from_utf8_lossy(&check)
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ");
    assert!(
        on_second
            .iter()
            .chain(&on_third)
            .all(|text| check.contains(text)),
        "{check}"
    );

    std::fs::write(&config, original).expect("restore the config");
    replica
        .run_all(&["RESET PERSIST", "SET GLOBAL tmp_table_size = DEFAULT"])
        .await;
    for id in [second, third] {
        cluster.switch_over(id).await;
        let mut root = cluster.node(id).root().await;
        root.run_all(&[INSTALL]).await;
    }
    for id in [first, second, third] {
        wait_for_report(&cluster, id, &[]).await;
    }
    cluster.stop();
}
