//! A watch receiver that takes the channel's lock only after a change.

use tokio::sync::watch;

/// A session's own copy of a value that all sessions read for every statement. Even a read lock
/// would make all CPUs write to one cache line.
pub(crate) struct CachedWatch<T> {
    receiver: watch::Receiver<T>,
    value: T,
}

impl<T: Clone> CachedWatch<T> {
    pub(crate) fn new(mut receiver: watch::Receiver<T>) -> Self {
        let value = receiver.borrow_and_update().clone();
        Self { receiver, value }
    }

    /// Returns the current value.
    pub(crate) fn get(&mut self) -> &T {
        // A closed channel does not report whether its last value is new.
        if self.receiver.has_changed().unwrap_or(true) {
            self.value = self.receiver.borrow_and_update().clone();
        }
        &self.value
    }

    pub(crate) fn receiver(&self) -> &watch::Receiver<T> {
        &self.receiver
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_changes_including_the_last_one() {
        let sender = watch::Sender::new(1);
        let mut cached = CachedWatch::new(sender.subscribe());
        assert_eq!(*cached.get(), 1);
        sender.send_replace(2);
        assert_eq!(*cached.get(), 2);
        sender.send_replace(3);
        drop(sender);
        assert_eq!(*cached.get(), 3);
    }
}
