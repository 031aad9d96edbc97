//! Tests of upgrades from each released version of Quorate, and of rolling upgrades of MySQL.

mod all_stopped;
mod backups;
mod follow;
mod mysql_series;
mod refusal;
mod rolling;
mod schema_change;

use std::time::Duration;

use quorate_tests::{Cluster, Release, RowWriter, messages};
use quorate_types::release::is_supported_peer;

use crate::BINARY;

/// Fragments of the warnings and errors that an upgrade may log.
const EXPECTED_WARNINGS: &[&str] = &[
    // Logged by openraft when a node shuts down.
    messages::RAFT_CORE_STOPPED,
    messages::RAFT_STOPPED,
    // Servers of 0.1.0 do not have this account until the first upgraded primary creates it.
    messages::FEED_PASSWORD_RESTORED,
];

/// The same for released binaries only, which write to the same logs. When a message is reworded, keep the old fragment
/// here.
const RELEASED_WARNINGS: &[&str] = &[
    messages::released::RAFT_REQUEST_AT_SHUTDOWN,
    messages::released::FEED_PASSWORD_RESTORED,
];

const TIMEOUT: Duration = Duration::from_secs(30);

fn assert_only_expected_warnings(cluster: &Cluster) {
    let expected = [EXPECTED_WARNINGS, RELEASED_WARNINGS].concat();
    assert_eq!(cluster.unexpected_log_lines(&expected), [""; 0]);
    for (id, node) in &cluster.nodes {
        let log = node.log_written_by(BINARY.as_ref());
        assert!(!log.is_empty(), "node {id} never ran the current version");
        for fragment in RELEASED_WARNINGS {
            assert!(
                !log.contains(fragment),
                "the current version logged {fragment:?} on node {id}"
            );
        }
    }
}

/// Upgrades the nodes one by one where the release allows that, and otherwise all at once. Calls `after_step` each time.
async fn upgrade(
    cluster: &mut Cluster,
    release: Release,
    mut after_step: impl AsyncFnMut(&Cluster),
) {
    if !is_supported_peer(release.version) {
        cluster.restart_all_with(BINARY).await;
        return after_step(cluster).await;
    }
    for id in cluster.upgrade_order().await {
        cluster.restart_with(id, BINARY).await;
        after_step(cluster).await;
    }
}

/// Waits until the writer has committed some more rows.
async fn wait_for_commits(writer: &RowWriter) {
    let rows = writer.snapshot().acknowledged.len();
    writer.wait_for_more_than(rows + 20, TIMEOUT).await;
}
