//! Tests of upgrades from each released version of Quorate, and of rolling upgrades of MySQL.

mod backups;
mod follow;
mod mysql_series;
mod rolling;
mod schema_change;

use std::time::Duration;

use quorate_tests::{RowWriter, messages};

/// Fragments of the warnings and errors that an upgrade may log.
///
/// Released binaries write to the same logs. When a message is reworded, keep the old fragment in
/// `messages::released`.
const EXPECTED_WARNINGS: &[&str] = &[
    // Logged by openraft when a node shuts down.
    messages::RAFT_CORE_STOPPED,
    messages::RAFT_STOPPED,
    messages::released::RAFT_REQUEST_AT_SHUTDOWN,
    // Servers of 0.1.0 do not have this account until the first upgraded primary creates it.
    messages::FEED_PASSWORD_RESTORED,
    messages::released::FEED_PASSWORD_RESTORED,
];

const TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until the writer has committed some more rows.
async fn wait_for_commits(writer: &RowWriter) {
    let rows = writer.snapshot().acknowledged.len();
    writer.wait_for_more_than(rows + 20, TIMEOUT).await;
}
