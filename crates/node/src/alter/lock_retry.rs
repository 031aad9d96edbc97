//! The retry policy for the table lock of an online schema change. Lock waits are kept short,
//! because all later statements on the table queue behind the lock request.

use std::time::Duration;

use super::LOCK_TIMEOUT;

/// The upper limit both for the delay between two attempts and for the lock timeout.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The number of initial attempts that always use the short lock timeout.
const SHORT_ATTEMPTS: u32 = 4;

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
    fn timeout_grows_only_without_lasting_lock_holder() {
        let growing = [200, 200, 200, 400, 800, 1600, 3200, 5000, 5000];
        assert_eq!(timeouts(|attempt| vec![attempt.to_string()]), growing);
        let has_lasting_holder = |attempt: u32| vec![attempt.to_string(), "stays".to_owned()];
        assert_eq!(timeouts(has_lasting_holder), [200; 9]);
    }
}
