//! The retry policy for the table lock of an online schema change. Lock waits are kept short,
//! because all later statements on the table queue behind the lock request.

use std::time::Duration;

use super::LOCK_WAIT;

/// The upper limit both for the delay between two attempts and for the lock timeout.
const LONGEST: Duration = Duration::from_secs(5);
/// The number of initial attempts that always use the short lock timeout.
const SHORT_TRIES: u32 = 4;

/// The backoff state after consecutive failed attempts to lock the table.
pub(super) struct Tries {
    count: u32,
    wait: Duration,
    /// The metadata locks that were held on the table after the last attempt.
    holders: Vec<String>,
}

impl Tries {
    pub(super) fn new(count: u32) -> Self {
        Self {
            count,
            wait: LOCK_WAIT,
            holders: Vec::new(),
        }
    }

    /// Returns the delay before the next attempt.
    pub(super) fn pause(&self) -> Duration {
        match self.count {
            0 => Duration::ZERO,
            count => (LOCK_WAIT * 2_u32.pow(count.min(8))).min(LONGEST),
        }
    }

    /// Returns the lock timeout for the next attempt.
    pub(super) fn wait(&self) -> Duration {
        self.wait
    }

    /// Records a failed attempt, given the locks that other sessions now hold on the table.
    ///
    /// Overlapping transactions never leave the table free, so the timeout grows until it outlasts
    /// them. If the same transaction keeps holding the table, the timeout stays short, because a
    /// longer wait would block other clients in vain.
    pub(super) fn failed(&mut self, holders: Vec<String>) {
        self.count += 1;
        let one_stays = holders.iter().any(|one| self.holders.contains(one));
        self.wait = match one_stays || self.count < SHORT_TRIES {
            true => LOCK_WAIT,
            false => (self.wait * 2).min(LONGEST),
        };
        self.holders = holders;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waits(holders: impl Fn(u32) -> Vec<String>) -> Vec<u128> {
        let mut tries = Tries::new(0);
        let waits = (0..9).map(|at| {
            tries.failed(holders(at));
            tries.wait().as_millis()
        });
        waits.collect()
    }

    #[test]
    fn the_wait_grows_only_while_all_holders_come_and_go() {
        let growing = [200, 200, 200, 400, 800, 1600, 3200, 5000, 5000];
        assert_eq!(waits(|at| vec![at.to_string()]), growing);
        let one_stays = |at: u32| vec![at.to_string(), "stays".to_owned()];
        assert_eq!(waits(one_stays), [200; 9]);
    }
}
