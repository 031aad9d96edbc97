//! Lists the files of discarded transactions that repairs have saved, for the status, and deletes
//! them when they expire.

use std::time::Duration;

use quorate_mysqld::{Host, prune_discarded};
use quorate_net::Net;

use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::server::connector::ServerAccessError;
use crate::core::shared_state::set_if_changed;
use crate::feature_state::FeatureState;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Deletes expired files and publishes the remaining ones.
pub(super) struct DiscardedTransactionScan;

impl<N: Net, H: Host> PeriodicCheck<N, H> for DiscardedTransactionScan {
    const NAME: &'static str = "discarded transactions";
    const INTERVAL: Duration = Duration::from_secs(600);
    /// Only the repair before a start of mysqld discards transactions.
    const RUNS_ON_PROCESS_CHANGE: bool = true;

    async fn run(&mut self, run: CheckRun<'_, N, H>) -> CheckResult {
        let context = run.context;
        let keep_ms = u64::from(context.config.repair.keep_discarded_days) * DAY_MS;
        let since_ms = context.clock.wall_ms().saturating_sub(keep_ms);
        match prune_discarded(&run.server.host, since_ms).await {
            Ok(remaining) => {
                set_if_changed(&FeatureState::of(context).discarded_transactions, remaining)
            }
            Err(error) => {
                tracing::warn!(%error, "failed to list or prune the files of discarded transactions");
                return Err(ServerAccessError::Files(std::io::Error::other(error)));
            }
        }
        Ok(())
    }
}
