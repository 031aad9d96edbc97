//! Tracks the commits acknowledged to this proxy's clients.
//!
//! A read at freshness level `node` may reuse an earlier read index only if no client can have
//! learned of a commit since that index was requested.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the commits acknowledged to the clients of one node's proxy.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    /// The number of sessions that are currently writing to their client. The bytes may include the
    /// OK of a commit, which is only counted after the write.
    on_their_way: AtomicU64,
    commits: AtomicU64,
}

impl Answers {
    /// Returns the number of commits counted so far.
    pub(crate) fn commits(&self) -> u64 {
        self.commits.load(Ordering::SeqCst)
    }

    /// Returns whether no client can have learned of a commit since the counter had this value.
    pub(crate) fn are_quiet_since(&self, commits: u64) -> bool {
        // The order of the loads matters: a write's commit is counted before the write stops being
        // in flight.
        self.on_their_way.load(Ordering::SeqCst) == 0 && self.commits() == commits
    }
}

/// Reports the responses and commits of one session to the shared [`Answers`].
#[derive(Debug)]
pub(crate) struct Telling {
    answers: Arc<Answers>,
    is_on_its_way: bool,
    /// The session's own commit count at the end of its last write to the client.
    commits: u64,
}

impl Telling {
    pub(crate) fn new(answers: &Arc<Answers>) -> Self {
        Self {
            answers: answers.clone(),
            is_on_its_way: false,
            commits: 0,
        }
    }

    /// Records that bytes are about to be written to the client.
    pub(crate) fn begins(&mut self) {
        if !self.is_on_its_way {
            self.is_on_its_way = true;
            self.answers.on_their_way.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Records the end of a write that may have acknowledged a commit.
    pub(crate) fn ends_unclear(&mut self) {
        self.ends(self.commits.wrapping_add(1));
    }

    /// Records the end of a write. `commits` is the session's own commit count. Any change counts
    /// as a commit, because the session may reset its count.
    pub(crate) fn ends(&mut self, commits: u64) {
        if commits != self.commits {
            self.commits = commits;
            self.answers.commits.fetch_add(1, Ordering::SeqCst);
        }
        if self.is_on_its_way {
            self.is_on_its_way = false;
            self.answers.on_their_way.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

impl Drop for Telling {
    /// Counts a commit conservatively: part of a response may have been written, and the final
    /// error may mention a commit.
    fn drop(&mut self) {
        self.ends_unclear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_counts_from_before_its_client_can_know_of_it() {
        let answers = Arc::new(Answers::default());
        let mut session = Telling::new(&answers);
        let before = answers.commits();
        session.begins();
        assert!(!answers.are_quiet_since(before), "a write in flight may contain an OK");
        session.ends(0);
        assert!(answers.are_quiet_since(before), "the write acknowledged no commit");
        session.begins();
        // A partial write calls this again.
        session.begins();
        session.ends(1);
        assert!(!answers.are_quiet_since(before));
        assert!(answers.are_quiet_since(answers.commits()));

        session.begins();
        let now = answers.commits();
        drop(session);
        assert!(!answers.are_quiet_since(now), "closing a session may reveal a commit");
        assert!(answers.are_quiet_since(answers.commits()));
    }
}
