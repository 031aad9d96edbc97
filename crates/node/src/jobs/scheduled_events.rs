//! Enables MySQL's scheduled events on a newly promoted primary.

use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_types::Epoch;
use tokio::time::timeout;

use super::{JobError, JobRunner};

/// Enabling takes one write per event. The timeout is generous because no client waits for it.
const ENABLE_EVENTS_TIMEOUT: Duration = Duration::from_secs(60);

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Enables the scheduled events, which MySQL keeps disabled on replicas. Called after the gate
    /// has opened, because the new primary must now run them.
    pub(crate) async fn enable_events(&self, epoch: Epoch) {
        if !self.context.config.mysqld.enable_events || self.server.forbids_client_writes(epoch) {
            return;
        }
        let enable = async {
            let mut session = self.server.session().await?;
            Ok::<_, JobError>(session.enable_replica_events().await?)
        };
        match timeout(ENABLE_EVENTS_TIMEOUT, enable).await {
            Ok(Ok(0)) => {}
            Ok(Ok(count)) => tracing::info!(count, "enabled the scheduled events"),
            // The epoch has ended, so the next primary enables them.
            _ if self.ensure_epoch_current(epoch).is_err() => {}
            Ok(Err(error)) => tracing::warn!(
                error = quorate_types::error_chain(&error),
                "failed to enable scheduled events"
            ),
            Err(_) => {
                tracing::warn!(
                    timeout = ?ENABLE_EVENTS_TIMEOUT,
                    "failed to enable scheduled events: timed out"
                )
            }
        }
    }
}
