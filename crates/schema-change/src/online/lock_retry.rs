//! The retry policy for the table lock of an online schema change. Lock waits are kept short,
//! because all later statements on the table queue behind the lock request. The time for which the lock may
//! be held grows until the cutover fits into it.

use std::time::Duration;

use super::{LOCK_HOLD_INITIAL, LOCK_TIMEOUT};

/// The upper limit both for the delay between two attempts and for the lock timeout.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The number of initial attempts that always use the short lock timeout.
const SHORT_ATTEMPTS: u32 = 4;
/// The additional time for which the lock may be held for each partition of either table. The cutover renames a file
/// for each.
const LOCK_HOLD_PER_PARTITION: Duration = Duration::from_millis(10);
/// How many steps under the lock may exceed their time limit before the change is abandoned.
const TIMEOUTS_MAX: u32 = 7;
/// How many consecutive steps under the lock may be interrupted for any reason before the change is abandoned.
const INTERRUPTIONS_MAX: u32 = 20;

/// The steps that were granted the table lock, but did not finish.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UnfinishedLockedSteps {
    /// The number of consecutive steps that were interrupted, including by their time limit.
    pub(super) interruptions: u32,
    /// The number of steps that exceeded their time limit.
    pub(super) timeouts: u32,
}

impl UnfinishedLockedSteps {
    /// Returns the time for which the next step may hold the lock, if both tables together have this many partitions.
    pub(super) fn time_limit(self, partitions: u32) -> Duration {
        let doublings = self.timeouts.min(TIMEOUTS_MAX - 1);
        (LOCK_HOLD_INITIAL + LOCK_HOLD_PER_PARTITION * partitions) * 2_u32.pow(doublings)
    }

    pub(super) fn must_give_up(self) -> bool {
        self.timeouts >= TIMEOUTS_MAX || self.interruptions >= INTERRUPTIONS_MAX
    }
}

/// The backoff state after consecutive failed attempts to lock the table.
pub(super) struct LockBackoff {
    failures: u32,
    lock_timeout: Duration,
    /// The metadata locks that were held on the table after the last attempt.
    holders: Vec<String>,
}

impl LockBackoff {
    pub(super) fn new(failures: u32) -> Self {
        Self {
            failures,
            lock_timeout: LOCK_TIMEOUT,
            holders: Vec::new(),
        }
    }

    /// Returns the delay before the next attempt.
    pub(super) fn retry_delay(&self) -> Duration {
        match self.failures {
            0 => Duration::ZERO,
            failures => (LOCK_TIMEOUT * 2_u32.pow(failures.min(8))).min(BACKOFF_MAX),
        }
    }

    /// Returns the lock timeout for the next attempt.
    pub(super) fn lock_timeout(&self) -> Duration {
        self.lock_timeout
    }

    /// Records a failed attempt, given the locks that other sessions now hold on the table.
    ///
    /// Overlapping transactions never leave the table free, so the timeout grows until it outlasts
    /// them. If the same transaction keeps holding the table, the timeout stays short, because a
    /// longer wait would block other clients in vain.
    pub(super) fn record_failure(&mut self, holders: Vec<String>) {
        self.failures += 1;
        let has_lasting_holder = holders.iter().any(|holder| self.holders.contains(holder));
        self.lock_timeout = match has_lasting_holder || self.failures < SHORT_ATTEMPTS {
            true => LOCK_TIMEOUT,
            false => (self.lock_timeout * 2).min(BACKOFF_MAX),
        };
        self.holders = holders;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeouts(holders: impl Fn(u32) -> Vec<String>) -> Vec<u128> {
        let mut backoff = LockBackoff::new(0);
        let timeouts = (0..9).map(|attempt| {
            backoff.record_failure(holders(attempt));
            backoff.lock_timeout().as_millis()
        });
        timeouts.collect()
    }

    #[test]
    fn time_limit_grows_with_partitions_and_timeouts_only() {
        let steps = |interruptions, timeouts| UnfinishedLockedSteps {
            interruptions,
            timeouts,
        };
        assert_eq!(steps(9, 0).time_limit(0), Duration::from_millis(700));
        assert_eq!(steps(0, 0).time_limit(730), Duration::from_secs(8));
        assert_eq!(steps(6, 6).time_limit(0), Duration::from_millis(44_800));
        assert!(!steps(6, 6).must_give_up());
        assert!(steps(7, 7).must_give_up());
        assert!(steps(20, 0).must_give_up());
    }

    #[test]
    fn timeout_grows_only_without_lasting_lock_holder() {
        let growing = [200, 200, 200, 400, 800, 1600, 3200, 5000, 5000];
        assert_eq!(timeouts(|attempt| vec![attempt.to_string()]), growing);
        let has_lasting_holder = |attempt: u32| vec![attempt.to_string(), "stays".to_owned()];
        assert_eq!(timeouts(has_lasting_holder), [200; 9]);
    }
}
