//! Throttles commits on a standalone source server before a switch, if its follower would not catch
//! up otherwise.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use super::server::Server;
use super::side::Side;

const LOOK: Duration = Duration::from_secs(2);
const DELAY_MIN_US: u64 = 2_000;
const DELAY_MAX_US: u64 = 128_000;
const DELAY: &str = "binlog_group_commit_sync_delay";

/// Slows down commits on the source by raising `binlog_group_commit_sync_delay`. It has its own
/// connections, because it runs concurrently with the wait for the follower.
pub(super) struct Brake {
    server: Server,
    /// The server's original delay, recorded before the first attempt to change it.
    usual_us: Option<u64>,
}

/// The numbers of source transactions that were committed and applied between two polls.
#[derive(Clone, Copy, Debug)]
struct Pace {
    committed: u64,
    applied: u64,
    /// Transactions that the follower was missing at the end of the interval.
    lacking: u64,
}

impl Pace {
    /// Returns whether the follower lags by more than half a second and has less than a third of
    /// its apply rate to spare. Returns `false` for a stalled follower, which a slower source would
    /// not help.
    fn needs_help(self) -> bool {
        self.applied > 0 && self.lacking > self.applied / 4 && self.committed > self.applied * 2 / 3
    }
}

/// Doubles the delay up to `DELAY_MAX_US`, but never returns less than the server's original delay.
fn next_delay_us(delay_us: u64, usual_us: u64) -> u64 {
    let doubled = delay_us.max(usual_us) * 2;
    doubled.clamp(DELAY_MIN_US, DELAY_MAX_US).max(usual_us)
}

impl Brake {
    /// Creates a throttle for `source`. Returns `None` for a cluster, whose nodes control their
    /// servers' settings.
    pub(super) fn of(source: &Side) -> Option<Self> {
        let login = source
            .file
            .sql()
            .ok()
            .filter(|_| source.file.nodes.is_empty())?;
        Some(Self {
            server: Server::new(login.clone()),
            usual_us: None,
        })
    }

    /// Throttles the source until the future is dropped. Errors are only printed, because without
    /// throttling the switch merely takes longer.
    pub(super) async fn apply(&mut self, mut follower: Side) -> Infallible {
        if let Err(error) = self.keep_pace(&mut follower).await {
            eprintln!("Failed to throttle the source further: {error:#}");
        }
        std::future::pending().await
    }

    async fn keep_pace(&mut self, follower: &mut Side) -> anyhow::Result<()> {
        let (mut before, mut delay_us) = (None, 0);
        while delay_us < DELAY_MAX_US {
            let (has, all) = (
                follower.look().await?.executed,
                self.server.look().await?.executed,
            );
            let now = (all.count(), all.intersection(&has).count());
            let pace = before.replace(now).map(|(committed, applied)| Pace {
                committed: now.0.saturating_sub(committed),
                applied: now.1.saturating_sub(applied),
                lacking: now.0 - now.1,
            });
            if pace.is_some_and(Pace::needs_help) {
                let usual_us = match self.usual_us {
                    Some(usual_us) => usual_us,
                    None => self.server.variable(DELAY).await?.parse()?,
                };
                self.usual_us = Some(usual_us);
                delay_us = next_delay_us(delay_us, usual_us);
                self.server.set(DELAY, delay_us).await?;
                eprintln!(
                    "The follower is not keeping up, so commits on the source are now delayed by \
                     {} ms. If this command is killed, undo that with: SET GLOBAL \
                     {DELAY}={usual_us}",
                    delay_us / 1000
                );
            }
            sleep(LOOK).await;
        }
        Ok(())
    }

    /// Restores the server's original delay if it was changed.
    pub(super) async fn release(mut self) {
        if let Some(usual_us) = self.usual_us
            && let Err(error) = self.server.set(DELAY, usual_us).await
        {
            eprintln!("Failed to stop throttling the source: {error:#}. Make sure that it has \
                 {DELAY}={usual_us}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_stays_within_its_bound_and_the_servers_own() {
        assert_eq!(next_delay_us(0, 0), DELAY_MIN_US);
        assert_eq!(next_delay_us(8_000, 3_000), 16_000);
        assert_eq!(next_delay_us(0, 100_000), DELAY_MAX_US);
        assert_eq!(next_delay_us(0, 500_000), 500_000);
    }

    #[test]
    fn only_a_follower_that_works_and_is_behind_slows_its_source_down() {
        for (committed, applied, lacking, is_needed) in [
            (1000, 900, 5000, true),
            (1000, 1100, 5000, true),
            (1000, 2000, 9_000_000, false),
            (1000, 1000, 40, false),
            (1000, 0, 5000, false),
            (0, 1000, 5000, false),
        ] {
            let pace = Pace {
                committed,
                applied,
                lacking,
            };
            assert_eq!(pace.needs_help(), is_needed, "{pace:?}");
        }
    }
}
