//! Access to the wall clock and the boot clock, which the simulation replaces.

use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::TimerGrid;
use quorate_net::Net;
use quorate_proxy::StreamConnector;
use tokio::time::{Instant, Sleep, sleep_until};

/// The wall clock and the monotonic boot clock of the machine.
#[derive(Clone)]
pub(crate) struct Clock {
    wall_ms: Arc<dyn Fn() -> u64 + Send + Sync>,
    net: Arc<dyn StreamConnector>,
    pub(crate) timers: TimerGrid,
}

impl Clock {
    pub(crate) fn new(
        wall_ms: Arc<dyn Fn() -> u64 + Send + Sync>,
        net: impl Net,
        timers: TimerGrid,
    ) -> Self {
        Self {
            wall_ms,
            net: Arc::new(net),
            timers,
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

    /// Sleeps for about `interval`, until a time at which other periodic tasks wake up too.
    pub(crate) fn sleep_aligned(&self, interval: Duration) -> Sleep {
        sleep_until(self.timers.round(Instant::now(), interval))
    }
}
