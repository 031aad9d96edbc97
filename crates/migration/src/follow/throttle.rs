//! Throttles commits on a standalone source server before a switch, if its follower would not catch
//! up otherwise.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use super::server::StandaloneServerClient;
use super::side::ReplicationEndpoint;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const DELAY_MIN_US: u64 = 2_000;
const DELAY_MAX_US: u64 = 128_000;
const DELAY_VARIABLE: &str = "binlog_group_commit_sync_delay";

/// Slows down commits on the source by raising `binlog_group_commit_sync_delay`. It has its own
/// connections, because it runs concurrently with the wait for the follower.
pub(super) struct SourceCommitThrottle {
    server: StandaloneServerClient,
    /// The server's original delay, recorded before the first attempt to change it.
    original_delay_us: Option<u64>,
}

/// The numbers of source transactions that were committed and applied between two polls.
#[derive(Clone, Copy, Debug)]
struct ReplicationThroughputSample {
    committed: u64,
    applied: u64,
    /// Transactions that the follower was missing at the end of the interval.
    backlog: u64,
}

impl ReplicationThroughputSample {
    /// Returns whether the follower lags by more than half a second and has less than a third of
    /// its apply rate to spare. Returns `false` for a stalled follower, which a slower source would
    /// not help.
    fn needs_throttling(self) -> bool {
        self.applied > 0 && self.backlog > self.applied / 4 && self.committed > self.applied * 2 / 3
    }
}

/// Doubles the delay up to `DELAY_MAX_US`, but never returns less than the server's original delay.
fn next_delay_us(delay_us: u64, original_delay_us: u64) -> u64 {
    let doubled = delay_us.max(original_delay_us) * 2;
    doubled
        .clamp(DELAY_MIN_US, DELAY_MAX_US)
        .max(original_delay_us)
}

impl SourceCommitThrottle {
    /// Creates a throttle for `source`. Returns `None` for a cluster, whose nodes control their
    /// servers' settings.
    pub(super) fn for_source(source: &ReplicationEndpoint) -> Option<Self> {
        let login = source
            .config
            .sql()
            .ok()
            .filter(|_| source.config.nodes.is_empty())?;
        Some(Self {
            server: StandaloneServerClient::new(login.clone()),
            original_delay_us: None,
        })
    }

    /// Throttles the source until the future is dropped. Errors are only printed, because without
    /// throttling the switch merely takes longer.
    pub(super) async fn run(&mut self, mut follower: ReplicationEndpoint) -> Infallible {
        if let Err(error) = self.adjust_delay(&mut follower).await {
            eprintln!("Failed to throttle the source further: {error:#}");
        }
        std::future::pending().await
    }

    async fn adjust_delay(&mut self, follower: &mut ReplicationEndpoint) -> anyhow::Result<()> {
        let (mut previous, mut delay_us) = (None, 0);
        while delay_us < DELAY_MAX_US {
            let (follower_gtids, source_gtids) = (
                follower.fetch_state().await?.executed,
                self.server.fetch_state().await?.executed,
            );
            let counts = (
                source_gtids.count(),
                source_gtids.intersection(&follower_gtids).count(),
            );
            let sample =
                previous
                    .replace(counts)
                    .map(|(committed, applied)| ReplicationThroughputSample {
                        committed: counts.0.saturating_sub(committed),
                        applied: counts.1.saturating_sub(applied),
                        backlog: counts.0 - counts.1,
                    });
            if sample.is_some_and(ReplicationThroughputSample::needs_throttling) {
                let original_delay_us = match self.original_delay_us {
                    Some(original_delay_us) => original_delay_us,
                    None => self.server.variable(DELAY_VARIABLE).await?.parse()?,
                };
                self.original_delay_us = Some(original_delay_us);
                delay_us = next_delay_us(delay_us, original_delay_us);
                self.server.set_variable(DELAY_VARIABLE, delay_us).await?;
                eprintln!(
                    "The follower is not keeping up, so commits on the source are now delayed by \
                     {} ms. If this command is killed, undo that with: SET GLOBAL \
                     {DELAY_VARIABLE}={original_delay_us}",
                    delay_us / 1000
                );
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Restores the server's original delay if it was changed.
    pub(super) async fn release(mut self) {
        if let Some(original_delay_us) = self.original_delay_us
            && let Err(error) = self
                .server
                .set_variable(DELAY_VARIABLE, original_delay_us)
                .await
        {
            eprintln!(
                "Failed to stop throttling the source: {error:#}. Make sure that it has \
                 {DELAY_VARIABLE}={original_delay_us}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_stays_between_original_and_max() {
        assert_eq!(next_delay_us(0, 0), DELAY_MIN_US);
        assert_eq!(next_delay_us(8_000, 3_000), 16_000);
        assert_eq!(next_delay_us(0, 100_000), DELAY_MAX_US);
        assert_eq!(next_delay_us(0, 500_000), 500_000);
    }

    #[test]
    fn throttles_only_for_lagging_active_follower() {
        for (committed, applied, backlog, is_needed) in [
            (1000, 900, 5000, true),
            (1000, 1100, 5000, true),
            (1000, 2000, 9_000_000, false),
            (1000, 1000, 40, false),
            (1000, 0, 5000, false),
            (0, 1000, 5000, false),
        ] {
            let sample = ReplicationThroughputSample {
                committed,
                applied,
                backlog,
            };
            assert_eq!(sample.needs_throttling(), is_needed, "{sample:?}");
        }
    }
}
