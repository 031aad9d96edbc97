//! The status of the scheduled events survives purges, backups and archives. An event whose status is lost stays
//! disabled, and is listed.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, EVENT_STATUSES, RowWriter, eventually};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const CREATE: [&str; 2] = [
    "CREATE EVENT app.a ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DISABLE DO DO 0",
    "CREATE EVENT app.b ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO DO 0",
];
const SWAP: [&str; 2] = ["ALTER EVENT app.a ENABLE", "ALTER EVENT app.b DISABLE"];

async fn wait_for_statuses(cluster: &Cluster, node: NodeId, expected: &str) {
    let mut root = cluster.node(node).root().await;
    let reached = eventually(TIMEOUT, async || {
        root.value(EVENT_STATUSES)
            .await
            .is_ok_and(|found| found == expected)
    })
    .await;
    assert!(
        reached,
        "{:?}, expected {expected}",
        root.value(EVENT_STATUSES).await
    );
}

async fn wait_for_warning(cluster: &Cluster, node: NodeId, is_expected: bool) {
    let has_warning = async || {
        let status = cluster.node(node).status().await;
        status.is_some_and(|status| {
            status.node(node)["warnings"]
                .to_string()
                .contains("`app`.`b`")
                == is_expected
        })
    };
    assert!(eventually(TIMEOUT, has_warning).await);
}

/// Writes until the log has been purged beyond its present end.
async fn write_until_purged(cluster: &Cluster, primary: NodeId) {
    let log = async |field: &str| {
        let status = cluster
            .node(primary)
            .status()
            .await
            .expect("read the status");
        status.node(primary)["log"][field]
            .as_u64()
            .expect("a log index")
    };
    let (end, writer) = (
        log("last").await,
        RowWriter::start(cluster.read_write_ports(), 2),
    );
    assert!(eventually(TIMEOUT, async || log("first").await > end + 50).await);
    writer.finish().await;
}

async fn start_with_short_log(name: &str) -> (Cluster, NodeId) {
    let options = ClusterOptions {
        config: "[retention]\nlog_age_s = 1\n".to_owned(),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start(name, BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&["USE app", RowWriter::CREATE_TABLE, CREATE[0], CREATE[1]])
        .await;
    (cluster, primary)
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_right_after_a_purge_knows_the_status() {
    let (mut cluster, mut primary) = start_with_short_log("event-purge").await;
    for (statements, expected) in [(&[][..], "DE"), (&SWAP, "ED")] {
        cluster.node(primary).root().await.run_all(statements).await;
        write_until_purged(&cluster, primary).await;
        let old = primary;
        cluster.kill_node(old).await;
        primary = cluster
            .wait_for_primary_among(&cluster.others(old), TIMEOUT)
            .await;
        wait_for_statuses(&cluster, primary, expected).await;
        cluster.node_mut(old).start(false);
        cluster.wait_until_healthy(TIMEOUT).await;
    }
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn events_without_a_record_stay_disabled_and_are_listed() {
    let (mut cluster, old) = start_with_short_log("event-record").await;
    write_until_purged(&cluster, old).await;
    let replicas = cluster.others(old);
    for id in replicas.iter().chain([&old]) {
        cluster.kill_node(*id).await;
    }
    for id in &replicas {
        let record = cluster.node(*id).dir.join("scheduled_events.json");
        std::fs::remove_file(record).expect("remove the record");
        cluster.node_mut(*id).start(false);
    }
    let primary = cluster.wait_for_primary_among(&replicas, TIMEOUT).await;
    wait_for_warning(&cluster, primary, true).await;
    wait_for_statuses(&cluster, primary, "??").await;
    let decisions = ["ALTER EVENT app.a DISABLE", "ALTER EVENT app.b ENABLE"];
    cluster.node(primary).root().await.run_all(&decisions).await;
    wait_for_warning(&cluster, primary, false).await;
    cluster.stop();
}
