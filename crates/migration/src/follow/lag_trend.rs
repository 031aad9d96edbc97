//! Decides when to stop waiting for a follower that does not gain on its source.

use std::time::Duration;

/// A follower has caught up once its lag is below this.
const CAUGHT_UP_LAG: Duration = Duration::from_secs(1);
/// How long the lag may stay above its minimum. This allows for the throttle to reach its longest
/// delay, and for a short burst of writes.
const NO_GAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The result of waiting for a follower. In both cases, it has applied all transactions that the
/// source had when the wait began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CatchUpOutcome {
    CaughtUp,
    /// The source commits at least as fast as the follower applies. Holds the current lag.
    Lagging(Duration),
}

/// The lag over the rounds of a wait. A round applies the transactions that the source had at its
/// start, so its duration is the lag.
#[derive(Default)]
pub(super) struct LagTrend {
    lowest: Option<Duration>,
    previous: Duration,
    since_lowest: Duration,
}

impl LagTrend {
    /// Records the duration of a round. Returns the outcome, or `None` if the wait should continue.
    pub(super) fn record_round(&mut self, lag: Duration) -> Option<CatchUpOutcome> {
        if lag < CAUGHT_UP_LAG {
            return Some(CatchUpOutcome::CaughtUp);
        }
        let is_shrinking = lag < std::mem::replace(&mut self.previous, lag);
        if self.lowest.is_none_or(|lowest| lag < lowest) {
            (self.lowest, self.since_lowest) = (Some(lag), Duration::ZERO);
            return None;
        }
        self.since_lowest += lag;
        let gives_up = self.since_lowest >= NO_GAIN_TIMEOUT && !is_shrinking;
        gives_up.then_some(CatchUpOutcome::Lagging(lag))
    }
}

#[cfg(test)]
mod tests {
    use super::CatchUpOutcome::{CaughtUp, Lagging};
    use super::*;

    /// Returns the index of the round that ends the wait, and the outcome.
    fn wait(lags_s: &[u64]) -> Option<(usize, CatchUpOutcome)> {
        let mut trend = LagTrend::default();
        lags_s.iter().enumerate().find_map(|(round, lag_s)| {
            Some((round, trend.record_round(Duration::from_secs(*lag_s))?))
        })
    }

    #[test]
    fn wait_ends_if_the_lag_stays_or_grows() {
        let lagging = |lag_s| Lagging(Duration::from_secs(lag_s));
        assert_eq!(wait(&[2; 100]), Some((30, lagging(2))));
        assert_eq!(wait(&[5, 10, 20, 40, 80]), Some((3, lagging(40))));
        assert_eq!(wait(&[3, 2].repeat(50)), Some((26, lagging(3))));
    }

    #[test]
    fn wait_continues_while_the_lag_shrinks() {
        assert_eq!(wait(&[3600, 3500, 900, 70, 0]), Some((4, CaughtUp)));
        // The lag peaks before the throttle takes effect.
        assert_eq!(wait(&[2, 8, 30, 25, 20, 9, 3, 0]), Some((7, CaughtUp)));
    }
}
