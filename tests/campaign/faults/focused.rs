//! The faults of a focused round: a few kinds, repeated before the cluster has recovered.

use std::time::Duration;

use quorate_tests::Cluster;
use quorate_types::SplitMix64;
use tokio::time::{Instant, sleep, sleep_until};

use super::{COMMON, Faults, Kind, relieve, wait_for_service};
use crate::checks::Violation;
use crate::round_plan::pick;

/// Every focused round includes one of these kills. They take down the `quorate` process, which
/// stays down, and so show how long the other nodes need to fail over.
const KILLS: &[Kind] = &[Kind::KillNode, Kind::KillNode, Kind::KillSidecar];

/// Minimum number of faults per round. This is enough to hit each of the three servers as the
/// primary, even on a slow machine.
const MIN_FAULTS: u32 = 6;

/// Chooses the faults of a focused round: a kill and up to two other kinds.
pub(crate) fn draw_focus(random: &mut SplitMix64) -> Vec<Kind> {
    let mut kinds = vec![pick(random, KILLS)];
    for _ in 0..random.below(3) {
        kinds.push(pick(random, COMMON));
    }
    // SIGTERM makes a primary commit unaccepted transactions. Three in a row would leave no usable server, which is a
    // documented case for an operator.
    kinds.retain(|kind| *kind != Kind::TermServer);
    kinds
}

impl Faults {
    /// Injects one fault at a time. The next one follows as soon as writes resume, while the previous victim is still
    /// restarting, catching up or being cloned.
    pub(crate) async fn focused_round(
        &mut self,
        cluster: &mut Cluster,
        kinds: &[Kind],
        duration: Duration,
    ) -> Result<(), Violation> {
        self.begin_round(cluster);
        sleep(self.between(1000, 6000)).await;
        let end = Instant::now() + duration;
        let (mut count, mut serves) = (0, true);
        while Instant::now() < end || (serves && count < MIN_FAULTS) {
            count += 1;
            let kind = pick(&mut self.random, kinds);
            let fault_duration = self.between(200, 2500);
            if let Some(fault) = self.strike(cluster, kind).await? {
                let fault_end = Instant::now() + fault_duration;
                self.check_prediction(cluster, fault).await?;
                sleep_until(fault_end).await;
                relieve(cluster, &self.disks, fault).await?;
                self.keep_distance(cluster);
                self.say("fault ended");
            }
            serves = wait_for_service(&self.shared).await;
            match self.random.below(4) {
                // Sometimes allow a full recovery: a prediction is checked only if the status
                // reports that the cluster survives a failure.
                0 => sleep(self.between(3000, 8000)).await,
                _ => sleep(self.between(100, 1500)).await,
            }
        }
        Ok(())
    }
}
