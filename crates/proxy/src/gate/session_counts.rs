//! Observable session counters for the gate.

use std::collections::BTreeMap;

use tokio::sync::watch;

/// Counts sessions by a key, such as their epoch. Clones are cheap and share the counts.
///
/// Each session is counted by an [`SessionCountGuard`], which is dropped however the session ends, even if
/// its task is cancelled or panics. A session is therefore never counted for longer than it lives.
#[derive(Clone, Debug)]
pub(super) struct SessionCounts<K> {
    counts: watch::Sender<BTreeMap<K, u64>>,
}

impl<K: Copy + Ord> SessionCounts<K> {
    pub(super) fn new() -> Self {
        Self {
            counts: watch::Sender::default(),
        }
    }

    pub(super) fn register(&self, key: K) -> SessionCountGuard<K> {
        self.counts
            .send_modify(|counts| *counts.entry(key).or_default() += 1);
        SessionCountGuard {
            owner: self.clone(),
            key,
        }
    }

    /// Subscribes to the counts. Keys without sessions are absent from the map.
    pub(super) fn subscribe(&self) -> watch::Receiver<BTreeMap<K, u64>> {
        self.counts.subscribe()
    }

    /// Returns the number of sessions whose key matches the predicate.
    pub(super) fn count(&self, predicate: impl Fn(&K) -> bool) -> u64 {
        let counts = self.counts.borrow();
        let matching = counts.iter().filter(|(key, _)| predicate(key));
        matching.map(|(_, count)| count).sum()
    }
}

/// A guard that counts one session until it is dropped.
#[derive(Debug)]
pub(super) struct SessionCountGuard<K: Copy + Ord> {
    owner: SessionCounts<K>,
    pub(super) key: K,
}

impl<K: Copy + Ord> Drop for SessionCountGuard<K> {
    fn drop(&mut self) {
        self.owner.counts.send_modify(|counts| {
            if let Some(count) = counts.get_mut(&self.key) {
                *count -= 1;
            }
            counts.retain(|_, count| *count > 0);
        });
    }
}
