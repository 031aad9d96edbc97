//! When the lock of a table is tried again, and how long it is waited for. Everybody who comes later waits behind it.

use std::time::Duration;

use super::LOCK_WAIT;

/// The longest pause between two tries, and the longest wait.
const LONGEST: Duration = Duration::from_secs(5);
/// So many tries are short in any case.
const SHORT_TRIES: u32 = 4;

/// Tries that failed in a row.
pub(super) struct Tries {
    count: u32,
    wait: Duration,
    /// Who held the table after the last one.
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

    /// Before the next try.
    pub(super) fn pause(&self) -> Duration {
        match self.count {
            0 => Duration::ZERO,
            count => (LOCK_WAIT * 2_u32.pow(count.min(8))).min(LONGEST),
        }
    }

    /// For the lock, at the next try.
    pub(super) fn wait(&self) -> Duration {
        self.wait
    }

    /// Transactions that overlap never leave the table free, so the wait grows until it outlasts them. Behind a transaction
    /// that stays, a longer wait would hold everybody up in vain.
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
