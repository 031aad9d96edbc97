//! Limits the load of the background consistency check.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_config::VerifyConfig;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::core::shared_state::pending_checks::PendingConsistencyChecks;

/// How long the primary should take to read one range.
const READ_TIME_TARGET: Duration = Duration::from_millis(100);
const ROWS_MIN: u64 = 100;
const ROWS_MAX: u64 = 1_000_000;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Returns the share of the time for which the check works. It doubles with each day for which a complete pass is
/// `overdue`, so that a pass over a large server ends before the alert fires.
pub(super) fn duty_percent(config: &VerifyConfig, overdue: Duration) -> u32 {
    let doublings = (overdue.as_secs() / DAY.as_secs()).min(7);
    let raised = config.duty_percent << doublings;
    raised.min(config.max_duty_percent).max(config.duty_percent)
}

/// Keeps the check idle for all but `percent` of the time, and sizes its ranges.
#[derive(Debug)]
pub(super) struct TableChecksumThrottle {
    percent: u32,
    idle_until: Arc<Mutex<Instant>>,
    /// Set for the comparison after unlogged writes.
    precedence: Option<Precedence>,
    range_rows: u64,
}

/// Lets a check take half of the duty of the regular pass, and run at full speed while a switchover waits.
#[derive(Debug)]
struct Precedence {
    pass_idle_until: Arc<Mutex<Instant>>,
    pending: watch::Receiver<PendingConsistencyChecks>,
}

impl TableChecksumThrottle {
    pub(super) const ROWS_AT_START: u64 = 2_000;

    pub(super) fn new(percent: u32) -> Self {
        Self {
            percent: percent.clamp(1, 100),
            idle_until: Arc::new(Mutex::new(Instant::now())),
            precedence: None,
            range_rows: Self::ROWS_AT_START,
        }
    }

    /// Returns a throttle that never waits for the work of this one, although both together keep to its duty.
    pub(super) fn with_precedence(
        &self,
        pending: watch::Receiver<PendingConsistencyChecks>,
    ) -> Self {
        let pass_idle_until = self.idle_until.clone();
        Self {
            precedence: Some(Precedence {
                pass_idle_until,
                pending,
            }),
            ..Self::new(self.percent)
        }
    }

    pub(super) fn set_percent(&mut self, percent: u32) {
        self.percent = percent.clamp(1, 100);
    }

    /// Waits until the idle period after the previous work has passed, and returns the start time
    /// of the next work.
    pub(super) async fn acquire(&self) -> Instant {
        loop {
            let idle_until = *self.idle_until.lock();
            if Instant::now() >= idle_until {
                return Instant::now();
            }
            let Some(precedence) = &self.precedence else {
                sleep_until(idle_until).await;
                continue;
            };
            let mut pending = precedence.pending.clone();
            drop(
                timeout_at(
                    idle_until,
                    pending.wait_for(|pending| pending.is_switchover_waiting),
                )
                .await,
            );
            return Instant::now();
        }
    }

    /// Starts an idle period in proportion to the duration of the work that has just ended.
    pub(super) fn charge(&mut self, work: Duration) {
        let (now, idle) = (Instant::now(), work * (100 - self.percent) / self.percent);
        let extend = |until: &Mutex<Instant>| {
            let mut until = until.lock();
            *until = now.max(*until) + idle;
        };
        match &self.precedence {
            None => extend(&self.idle_until),
            Some(precedence) if precedence.pending.borrow().is_switchover_waiting => {}
            Some(precedence) => {
                *self.idle_until.lock() = now + 2 * idle;
                extend(&precedence.pass_idle_until);
            }
        }
    }

    pub(super) fn range_rows(&self) -> u64 {
        self.range_rows
    }

    /// Sets the range size for another table, whose rows may be far wider than those of the previous one.
    pub(super) fn set_range_rows(&mut self, rows: u64) {
        self.range_rows = rows;
    }

    /// Resizes the next range so that reading it takes about [`READ_TIME_TARGET`]. `read_time` must
    /// exclude fixed costs such as waiting for replicas, which smaller ranges would not reduce.
    pub(super) fn adapt_range_rows(&mut self, read_time: Duration) {
        let fitting = u128::from(self.range_rows) * READ_TIME_TARGET.as_micros()
            / read_time.as_micros().max(1);
        let fitting = u64::try_from(fitting).unwrap_or(u64::MAX);
        self.range_rows = fitting.min(self.range_rows * 4).clamp(ROWS_MIN, ROWS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn check_with_precedence_shares_the_duty_of_the_pass() {
        let pending = watch::Sender::<PendingConsistencyChecks>::default();
        let pass = TableChecksumThrottle::new(2);
        let first = pass.with_precedence(pending.subscribe());
        let work_for_an_hour = async |mut throttle: TableChecksumThrottle| {
            let (end, mut worked_s) = (Instant::now() + Duration::from_secs(3600), 0);
            while throttle.acquire().await < end {
                tokio::time::sleep(Duration::from_secs(1)).await;
                throttle.charge(Duration::from_secs(1));
                worked_s += 1;
            }
            (worked_s, throttle)
        };
        let ((pass_s, _), (first_s, mut first)) =
            tokio::join!(work_for_an_hour(pass), work_for_an_hour(first));
        assert!(
            (30..=38).contains(&pass_s) && (30..=38).contains(&first_s),
            "{pass_s}, {first_s}"
        );

        first.charge(Duration::from_secs(1));
        pending.send_modify(|pending| pending.is_switchover_waiting = true);
        assert_eq!(Instant::now(), first.acquire().await);
    }

    #[tokio::test(start_paused = true)]
    async fn limits_work_to_configured_duty_cycle() {
        let mut throttle = TableChecksumThrottle::new(2);
        let start = Instant::now();
        for work_ms in [10, 4_000, 990] {
            let started = throttle.acquire().await;
            tokio::time::sleep(Duration::from_millis(work_ms)).await;
            throttle.charge(started.elapsed());
        }
        assert_eq!((throttle.acquire().await - start).as_secs(), 250);
    }

    /// The alert `QuorateConsistencyCheckOld` fires after seven days.
    #[test]
    fn reads_a_terabyte_twice_before_the_alert() {
        let config = VerifyConfig::default();
        let percents: Vec<u32> = (0..6)
            .map(|days| duty_percent(&config, DAY * days))
            .collect();
        assert_eq!(percents, [1, 2, 4, 8, 8, 8]);
        let working = DAY * percents.iter().sum::<u32>() / 100;
        let bytes_per_second = 100_000_000;
        assert!(working.as_secs() * bytes_per_second >= 2_000_000_000_000);
        let fast = VerifyConfig {
            duty_percent: 30,
            ..config
        };
        assert_eq!(duty_percent(&fast, DAY * 400), 30);
    }

    #[tokio::test]
    async fn ranges_grow_gradually_and_shrink_immediately() {
        let mut throttle = TableChecksumThrottle::new(2);
        let sizes = [0, 50, 1_000, 100_000].map(|read_ms| {
            throttle.adapt_range_rows(Duration::from_millis(read_ms));
            throttle.range_rows()
        });
        assert_eq!(sizes, [8_000, 16_000, 1_600, 100]);
    }
}
