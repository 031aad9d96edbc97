//! Lists the files of discarded transactions that repairs have saved, for the status, and deletes
//! them when they expire.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{Host, prune_discarded};
use quorate_net::Net;
use tokio::time::timeout;

use crate::context::NodeContext;
use crate::server::ManagedServer;
use crate::shared_state::set_if_changed;

/// The interval between scans. A change of the mysqld process also triggers one, because only the
/// repair before a start discards transactions.
const SCAN_INTERVAL: Duration = Duration::from_secs(600);
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Deletes expired files and publishes the remaining ones. Runs for the lifetime of the node.
pub(crate) async fn prune<N: Net, H: Host>(
    context: Arc<NodeContext>,
    server: Arc<ManagedServer<N, H>>,
) {
    let keep_ms = u64::from(context.config.repair.keep_discarded_days) * DAY_MS;
    let mut running = server.running.subscribe();
    loop {
        running.mark_unchanged();
        let since_ms = context.clock.wall_ms().saturating_sub(keep_ms);
        match prune_discarded(&server.host, since_ms).await {
            Ok(remaining) => set_if_changed(&context.shared.discarded_transactions, remaining),
            Err(error) => tracing::warn!(%error, "failed to list or prune the files of discarded \
                 transactions"),
        }
        let _ = timeout(SCAN_INTERVAL, running.changed()).await;
    }
}
