//! Access to the wall clock and the boot clock, which the simulation replaces.

use std::sync::Arc;
use std::time::Duration;

use quorate_net::Net;
use quorate_proxy::StreamConnector;
use tokio::time::{Instant, Sleep, sleep_until};

/// The largest unit to which the deadline of a periodic task is rounded.
const ALIGNMENT_MAX: Duration = Duration::from_millis(100);

/// The wall clock and the monotonic boot clock of the machine.
#[derive(Clone)]
pub(crate) struct Clock {
    wall_ms: Arc<dyn Fn() -> u64 + Send + Sync>,
    net: Arc<dyn StreamConnector>,
    created_at: Instant,
}

impl Clock {
    pub(crate) fn new(wall_ms: Arc<dyn Fn() -> u64 + Send + Sync>, net: impl Net) -> Self {
        Self {
            wall_ms,
            net: Arc::new(net),
            created_at: Instant::now(),
        }
    }

    /// Returns the milliseconds since the Unix epoch. Not monotonic: the clock can be set at any
    /// time.
    pub(crate) fn wall_ms(&self) -> u64 {
        (self.wall_ms)()
    }

    /// Returns the time since the machine booted. Lease validity is measured with this clock.
    pub(crate) fn boot_time(&self) -> Duration {
        self.net.since_boot()
    }

    /// Sleeps for about `interval`, until a time at which other periodic tasks wake up too. Waking
    /// a thread costs more than most of these tasks do.
    pub(crate) fn sleep_aligned(&self, interval: Duration) -> Sleep {
        sleep_until(self.aligned_deadline(Instant::now(), interval))
    }

    /// Rounds `start + interval` by at most half the interval, and by at most 50 ms.
    pub(crate) fn aligned_deadline(&self, start: Instant, interval: Duration) -> Instant {
        let unit = interval.clamp(Duration::from_millis(1), ALIGNMENT_MAX);
        let latest = start + interval + unit / 2;
        let excess = (latest - self.created_at).as_nanos() % unit.as_nanos();
        latest - Duration::from_nanos(excess as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_deadlines_to_common_times() {
        let clock = Clock::new(Arc::new(|| 0), quorate_net::TokioNet);
        let ms = Duration::from_millis;
        for (start, interval, expected) in [
            (3, 100, 100),
            (52, 50, 100),
            (99, 100, 200),
            (130, 5000, 5100),
            (7, 0, 7),
        ] {
            let deadline = clock.aligned_deadline(clock.created_at + ms(start), ms(interval));
            assert_eq!(deadline - clock.created_at, ms(expected));
        }
    }
}
