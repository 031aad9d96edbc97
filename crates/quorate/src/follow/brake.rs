//! Slows the commits of a server down before a switch, while its follower would not catch up otherwise.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use super::server::Server;
use super::side::Side;

const LOOK: Duration = Duration::from_secs(2);
const DELAY_MIN_US: u64 = 2_000;
const DELAY_MAX_US: u64 = 128_000;
const DELAY: &str = "binlog_group_commit_sync_delay";

/// It has sessions of its own, since it works beside the wait for the follower.
pub(super) struct Brake {
    server: Server,
    /// The server's own delay, once another one may be set.
    usual_us: Option<u64>,
}

/// Transactions of the source in the time between two looks.
#[derive(Clone, Copy, Debug)]
struct Pace {
    committed: u64,
    applied: u64,
    /// At the end of that time.
    lacking: u64,
}

impl Pace {
    /// The follower is more than half a second behind, and has less than a third of its speed to spare. One that stands
    /// still is not helped by a slower source.
    fn needs_help(self) -> bool {
        self.applied > 0 && self.lacking > self.applied / 4 && self.committed > self.applied * 2 / 3
    }
}

/// Doubles the delay up to its bound, and never goes below the server's own.
fn next_delay_us(delay_us: u64, usual_us: u64) -> u64 {
    let doubled = delay_us.max(usual_us) * 2;
    doubled.clamp(DELAY_MIN_US, DELAY_MAX_US).max(usual_us)
}

impl Brake {
    /// None for a cluster, whose node decides the settings of its server.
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

    /// Runs until it is dropped. Without it a switch only takes longer, so an error ends nothing else.
    pub(super) async fn apply(&mut self, mut follower: Side) -> Infallible {
        if let Err(error) = self.keep_pace(&mut follower).await {
            eprintln!("The source is not slowed down further: {error:#}");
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
                    "The follower does not keep up, so commits at the source wait {} ms. If this command is killed: \
                     SET GLOBAL {DELAY}={usual_us}",
                    delay_us / 1000
                );
            }
            sleep(LOOK).await;
        }
        Ok(())
    }

    pub(super) async fn release(mut self) {
        if let Some(usual_us) = self.usual_us
            && let Err(error) = self.server.set(DELAY, usual_us).await
        {
            eprintln!("See that the source has {DELAY}={usual_us}: {error:#}");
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
