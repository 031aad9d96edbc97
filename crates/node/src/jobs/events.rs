//! Enables MySQL's scheduled events on a newly promoted primary.

use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_types::Epoch;
use tokio::time::timeout;

use super::{JobError, Jobs};

/// Enabling takes one write per event. The timeout is generous because no client waits for it.
const EVENTS_MAX: Duration = Duration::from_secs(60);

impl<N: Net, H: Host> Jobs<N, H> {
    /// Enables the scheduled events, which MySQL keeps disabled on replicas. Called after the gate
    /// has opened, because the new primary must now run them.
    pub(crate) async fn enable_events(&self, epoch: Epoch) {
        if !self.context.config.mysqld.enable_events || self.server.is_closed_in(epoch) {
            return;
        }
        let enable = async {
            let mut session = self.server.session().await?;
            Ok::<_, JobError>(session.enable_replica_events().await?)
        };
        match timeout(EVENTS_MAX, enable).await {
            Ok(Ok(0)) => {}
            Ok(Ok(count)) => tracing::info!(count, "enabled the scheduled events"),
            // The epoch has ended, so the next primary enables them.
            _ if self.still_ours(epoch).is_err() => {}
            Ok(Err(error)) => tracing::warn!(
                error = quorate_types::chain(&error),
                "failed to enable scheduled events"
            ),
            Err(_) => tracing::warn!(timeout = ?EVENTS_MAX, "failed to enable scheduled events: timed out"),
        }
    }
}
