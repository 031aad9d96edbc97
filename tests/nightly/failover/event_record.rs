//! A new primary without a record of the scheduled events enables all of them, and warns about that.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, eventually, messages};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The next primary keeps whatever this one has enabled, so a crash must not be able to lose the warning.
#[tokio::test(flavor = "multi_thread")]
async fn warning_precedes_the_first_enabled_event() {
    let mut cluster = Cluster::start("event-record", BINARY, ClusterOptions::default()).await;
    let old = cluster.wait_for_primary(TIMEOUT).await;
    let create = "CREATE EVENT app.off ON SCHEDULE EVERY 1 DAY DISABLE DO DO 0";
    cluster.node(old).root().await.run_all(&[create]).await;
    let replicas = cluster.others(old);
    let record = |cluster: &Cluster, id| cluster.node(id).dir.join("scheduled_events.json");
    let is_recorded = |id: &_| {
        std::fs::read_to_string(record(&cluster, *id)).is_ok_and(|text| text.contains("\"off\""))
    };
    assert!(eventually(TIMEOUT, async || replicas.iter().all(is_recorded)).await);

    for id in replicas.iter().chain([&old]) {
        cluster.kill_node(*id).await;
    }
    for id in &replicas {
        std::fs::remove_file(record(&cluster, *id)).expect("remove the record");
        cluster.node_mut(*id).start(false);
    }
    let new = cluster.wait_for_primary_among(&replicas, TIMEOUT).await;
    let node = cluster.node(new);
    node.wait_for_log(messages::EVENTS_ENABLED).await;
    node.wait_for_log(messages::NO_EVENT_RECORD).await;
    let log = std::fs::read_to_string(node.log()).expect("read the node's log");
    assert!(
        log.find(messages::NO_EVENT_RECORD) < log.find(messages::EVENTS_ENABLED),
        "the warning came after the events were enabled"
    );
    cluster.stop();
}
