//! Common wake-up times for a node's periodic tasks. Waking a thread costs more than most of those tasks do.

use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// The largest unit to which [`TimerGrid::round`] rounds.
const UNIT_MAX: Duration = Duration::from_millis(100);

/// The origin from which the intervals of periodic tasks are counted.
#[derive(Clone, Copy, Debug)]
pub struct TimerGrid {
    origin: Instant,
}

impl TimerGrid {
    #[must_use]
    pub fn starting_now() -> Self {
        Self {
            origin: Instant::now(),
        }
    }

    /// Rounds `start + interval` by at most half the interval, and by at most 50 ms.
    #[must_use]
    pub fn round(self, start: Instant, interval: Duration) -> Instant {
        let unit = interval.clamp(Duration::from_millis(1), UNIT_MAX);
        self.round_down(start + interval + unit / 2, unit)
    }

    /// Sleeps until the next multiple of `interval`, so never for longer than that.
    pub fn tick(self, interval: Duration) -> Sleep {
        sleep_until(self.round_down(Instant::now() + interval, interval))
    }

    fn round_down(self, time: Instant, unit: Duration) -> Instant {
        let excess = (time - self.origin).as_nanos() % unit.as_nanos().max(1);
        time - Duration::from_nanos(excess as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_deadlines_to_common_times() {
        let (grid, ms) = (TimerGrid::starting_now(), Duration::from_millis);
        for (start, interval, expected) in [
            (3, 100, 100),
            (52, 50, 100),
            (99, 100, 200),
            (130, 5000, 5100),
            (7, 0, 7),
        ] {
            assert_eq!(
                grid.round(grid.origin + ms(start), ms(interval)) - grid.origin,
                ms(expected)
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn ticks_at_multiples_of_the_interval() {
        let (grid, ms) = (TimerGrid::starting_now(), Duration::from_millis);
        for (interval, expected) in [(50, 50), (50, 100), (150, 150), (500, 500)] {
            grid.tick(ms(interval)).await;
            assert_eq!(grid.origin.elapsed(), ms(expected));
        }
    }
}
