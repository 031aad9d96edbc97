//! Tracks the commits acknowledged to this proxy's clients.
//!
//! A read at freshness level `node` may reuse an earlier read index only if no client can have
//! learned of a commit since that index was requested.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the commits acknowledged to the clients of one node's proxy.
#[derive(Debug, Default)]
pub(crate) struct ClientCommitTracker {
    /// The number of sessions that are currently writing to their client. The bytes may include the
    /// OK of a commit, which is only counted after the write.
    writes_in_flight: AtomicU64,
    commits: AtomicU64,
}

impl ClientCommitTracker {
    /// Returns the number of commits counted so far.
    pub(crate) fn commits(&self) -> u64 {
        self.commits.load(Ordering::SeqCst)
    }

    /// Returns whether no client can have learned of a commit since the counter had this value.
    pub(crate) fn has_no_commit_since(&self, commits: u64) -> bool {
        // The order of the loads matters: a write's commit is counted before the write stops being
        // in flight.
        self.writes_in_flight.load(Ordering::SeqCst) == 0 && self.commits() == commits
    }
}

/// Reports the responses and commits of one session to the shared [`ClientCommitTracker`].
#[derive(Debug)]
pub(crate) struct CommitNotifier {
    tracker: Arc<ClientCommitTracker>,
    is_writing: bool,
    /// The session's own commit count at the end of its last write to the client.
    commits: u64,
}

impl CommitNotifier {
    pub(crate) fn new(tracker: &Arc<ClientCommitTracker>) -> Self {
        Self {
            tracker: tracker.clone(),
            is_writing: false,
            commits: 0,
        }
    }

    /// Records that bytes are about to be written to the client.
    pub(crate) fn begin_write(&mut self) {
        if !self.is_writing {
            self.is_writing = true;
            self.tracker.writes_in_flight.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Records the end of a write that may have acknowledged a commit.
    pub(crate) fn end_write_assuming_commit(&mut self) {
        self.end_write(self.commits.wrapping_add(1));
    }

    /// Records the end of a write. `commits` is the session's own commit count. Any change counts
    /// as a commit, because the session may reset its count.
    pub(crate) fn end_write(&mut self, commits: u64) {
        if commits != self.commits {
            self.commits = commits;
            self.tracker.commits.fetch_add(1, Ordering::SeqCst);
        }
        if self.is_writing {
            self.is_writing = false;
            self.tracker.writes_in_flight.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

impl Drop for CommitNotifier {
    /// Counts a commit conservatively: part of a response may have been written, and the final
    /// error may mention a commit.
    fn drop(&mut self) {
        self.end_write_assuming_commit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_commit_before_client_can_see_it() {
        let tracker = Arc::new(ClientCommitTracker::default());
        let mut session = CommitNotifier::new(&tracker);
        let before = tracker.commits();
        session.begin_write();
        assert!(
            !tracker.has_no_commit_since(before),
            "a write in flight may contain an OK"
        );
        session.end_write(0);
        assert!(
            tracker.has_no_commit_since(before),
            "the write acknowledged no commit"
        );
        session.begin_write();
        // A partial write calls this again.
        session.begin_write();
        session.end_write(1);
        assert!(!tracker.has_no_commit_since(before));
        assert!(tracker.has_no_commit_since(tracker.commits()));

        session.begin_write();
        let now = tracker.commits();
        drop(session);
        assert!(
            !tracker.has_no_commit_since(now),
            "closing a session may reveal a commit"
        );
        assert!(tracker.has_no_commit_since(tracker.commits()));
    }
}
