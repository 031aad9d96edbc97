//! Enables the scheduled events that the previous primary would have run (protocol 4.1).

use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_types::{Epoch, error_chain};
use tokio::time::{sleep, timeout};

use super::gtid_recovery::log_read_error;
use super::{JobError, JobRunner};
use crate::core::event_record::history_until;

/// Enabling takes one write per event, after a search of the log. No client waits for it.
const ENABLE_EVENTS_TIMEOUT: Duration = Duration::from_secs(600);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Enables the scheduled events, which MySQL keeps disabled on replicas. Called after the gate
    /// has opened, because the new primary must now run them. Retries until the epoch ends.
    pub(crate) async fn enable_events(&self, epoch: Epoch) {
        while self.context.config.mysqld.enable_events
            && !self.server.writability.has_other_writer()
            && self.ensure_epoch_current(epoch).is_ok()
        {
            let take_over = self.take_over_events(epoch);
            let error = match timeout(ENABLE_EVENTS_TIMEOUT, take_over).await {
                Ok(Ok(())) => return self.context.report_events_enabled(epoch, None),
                // The next primary enables them.
                _ if self.ensure_epoch_current(epoch).is_err() => return,
                Ok(Err(error)) => error_chain(&error),
                Err(elapsed) => elapsed.to_string(),
            };
            self.context.report_events_enabled(epoch, Some(error));
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn take_over_events(&self, epoch: Epoch) -> Result<(), JobError> {
        let mut session = self.server.session().await?;
        if session.scheduled_events().await?.is_empty() {
            return Ok(());
        }
        let history = history_until(&self.context, epoch.0.index).await;
        let (history, now_s) = (
            history.map_err(log_read_error)?,
            self.context.clock.wall_ms() / 1000,
        );
        let count = session
            .take_over_events(|event| history.would_run(event, now_s))
            .await?;
        if count > 0 {
            tracing::info!(count, "restored the status of the scheduled events");
        }
        Ok(())
    }
}
