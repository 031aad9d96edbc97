//! Polls the external source for its `gtid_executed` to measure replication lag. Only the local
//! clock is used, so clock skew between machines does not matter.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_mysqld::{AdminSession, SourceAddress};
use quorate_net::Net;
use quorate_types::{GtidSet, SourceLogin, error_chain};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::core::context::NodeContext;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Delay before reconnecting to the source, which counts failed logins against the client.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of stored samples. At the limit every second sample is dropped, so a long lag is
/// measured less precisely.
const MAX_SAMPLES: usize = 512;

/// The results of polling the external source: its recent `gtid_executed` values and whether it is
/// reachable.
#[derive(Clone, Debug)]
pub(super) struct ExternalSourceGtidSamples {
    /// The address of the source that responded most recently.
    pub(super) address: Option<SourceAddress>,
    /// The error from the most recent poll, or an empty string if it succeeded.
    pub(super) error: String,
    started_at: Instant,
    /// Timestamped samples of the source's `gtid_executed`, oldest first. The most recent sample is
    /// always kept.
    samples: VecDeque<(Instant, GtidSet)>,
}

impl ExternalSourceGtidSamples {
    pub(super) fn new() -> Self {
        Self {
            address: None,
            error: String::new(),
            started_at: Instant::now(),
            samples: VecDeque::new(),
        }
    }

    pub(super) fn executed(&self) -> Option<&GtidSet> {
        self.samples.back().map(|(_, executed)| executed)
    }

    /// Returns the time since the source last responded, or since polling began if it never has.
    pub(super) fn since_last_response(&self) -> Duration {
        let last = self.samples.back().map_or(self.started_at, |(at, _)| *at);
        last.elapsed()
    }

    /// Returns the replication lag: the age of the oldest sample that contains a transaction which
    /// the cluster has not accepted.
    pub(super) fn lag(&self, accepted: &GtidSet) -> Duration {
        let mut samples = self.samples.iter();
        let first = samples.find(|(_, executed)| !accepted.contains_set(executed));
        first.map(|(at, _)| at.elapsed()).unwrap_or_default()
    }

    fn record_sample(&mut self, mut executed: GtidSet, accepted: &GtidSet) {
        // Another address of the source may lag behind the one that was polled before.
        if let Some(before) = self.executed() {
            executed.union(before);
        }
        self.samples
            .retain(|(_, executed)| !accepted.contains_set(executed));
        if self.samples.len() >= MAX_SAMPLES {
            self.samples = self.samples.drain(..).step_by(2).collect();
        }
        self.samples.push_back((Instant::now(), executed));
    }
}

/// Polls the source and publishes the results in `progress`, reconnecting after errors. Runs until the
/// future is dropped.
pub(super) async fn poll(
    context: &NodeContext,
    net: &impl Net,
    mut login: SourceLogin,
    progress: &watch::Sender<ExternalSourceGtidSamples>,
) {
    loop {
        let failure = match AdminSession::connect_to_source(net, &login).await {
            Ok((session, address)) => poll_until_error(context, session, address, progress).await,
            Err(error) => error_chain(&error),
        };
        progress.send_modify(|progress| progress.error = failure);
        // Rotate the addresses, so that the next attempt starts with a different one.
        if !login.addresses.is_empty() {
            login.addresses.rotate_left(1);
        }
        sleep(RECONNECT_DELAY).await;
    }
}

/// Polls the source on one session until a query fails or times out, and returns the error message.
async fn poll_until_error(
    context: &NodeContext,
    mut session: AdminSession,
    address: SourceAddress,
    progress: &watch::Sender<ExternalSourceGtidSamples>,
) -> String {
    loop {
        let executed = match timeout(RESPONSE_TIMEOUT, session.gtid_executed()).await {
            Ok(Ok(executed)) => executed,
            Ok(Err(error)) => return error_chain(&error),
            Err(_) => return format!("source {address} is not responding"),
        };
        progress.send_modify(|progress| {
            progress.record_sample(executed, &context.accepted());
            progress.address = Some(address.clone());
            progress.error.clear();
        });
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::up_to;

    #[tokio::test(start_paused = true)]
    async fn lag_is_age_of_oldest_unaccepted_sample() {
        let mut progress = ExternalSourceGtidSamples::new();
        let many = 3 * MAX_SAMPLES as u64;
        for last in 1..=many {
            progress.record_sample(up_to(last), &up_to(1));
            tokio::time::advance(POLL_INTERVAL).await;
        }
        assert!(progress.samples.len() <= MAX_SAMPLES);
        assert_eq!(progress.lag(&up_to(1)), POLL_INTERVAL * (many as u32 - 1));
        assert_eq!(progress.lag(&up_to(many - 1)), POLL_INTERVAL);
        assert_eq!(progress.lag(&up_to(many)), Duration::ZERO);
        assert_eq!(progress.executed(), Some(&up_to(many)));
        assert_eq!(progress.since_last_response(), POLL_INTERVAL);
    }
}
