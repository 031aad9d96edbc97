//! Observable session counters for the gate.

use std::collections::BTreeMap;

use tokio::sync::watch;

/// Counts sessions by a key, such as their epoch. Clones are cheap and share the counts.
///
/// Each session is counted by an [`Entered`], which is dropped however the session ends, even if
/// its task is cancelled or panics. A session is therefore never counted for longer than it lives.
#[derive(Clone, Debug)]
pub(super) struct Sessions<K> {
    numbers: watch::Sender<BTreeMap<K, u64>>,
}

impl<K: Copy + Ord> Sessions<K> {
    pub(super) fn new() -> Self {
        Self {
            numbers: watch::Sender::default(),
        }
    }

    pub(super) fn enter(&self, key: K) -> Entered<K> {
        self.numbers
            .send_modify(|numbers| *numbers.entry(key).or_default() += 1);
        Entered {
            sessions: self.clone(),
            key,
        }
    }

    /// Subscribes to the counts. Keys without sessions are absent from the map.
    pub(super) fn numbers(&self) -> watch::Receiver<BTreeMap<K, u64>> {
        self.numbers.subscribe()
    }

    /// Returns the number of sessions whose key matches the predicate.
    pub(super) fn count(&self, fits: impl Fn(&K) -> bool) -> u64 {
        let numbers = self.numbers.borrow();
        let fitting = numbers.iter().filter(|(key, _)| fits(key));
        fitting.map(|(_, number)| number).sum()
    }
}

/// A guard that counts one session until it is dropped.
#[derive(Debug)]
pub(super) struct Entered<K: Copy + Ord> {
    sessions: Sessions<K>,
    pub(super) key: K,
}

impl<K: Copy + Ord> Drop for Entered<K> {
    fn drop(&mut self) {
        self.sessions.numbers.send_modify(|numbers| {
            if let Some(number) = numbers.get_mut(&self.key) {
                *number -= 1;
            }
            numbers.retain(|_, number| *number > 0);
        });
    }
}
