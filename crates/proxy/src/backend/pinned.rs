//! Counts pinned sessions, which cannot migrate and would be closed by a switchover. The status
//! output shows the counts to operators.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::login::passwords::PasswordCache;
use crate::session_directory::SessionIdentity;

/// Counts the pinned sessions on a node's writable ports, by reason.
#[derive(Debug, Default)]
pub(crate) struct PinnedSessions {
    /// The lock is never held across an await.
    counts: Mutex<PinnedSessionCounts>,
}

#[derive(Debug, Default)]
struct PinnedSessionCounts {
    /// Sessions pinned by their session state, by reason.
    by_state: BTreeMap<&'static str, u64>,
    /// Sessions that logged in while their password was not cached, by user.
    by_user: BTreeMap<String, u64>,
}

impl PinnedSessions {
    /// Returns the number of pinned sessions for each human-readable reason.
    pub(crate) fn by_reason(&self, passwords: &PasswordCache) -> BTreeMap<String, u64> {
        let counts = self.counts.lock();
        let states = counts.by_state.iter();
        let states = states.map(|(state, count)| ((*state).to_owned(), *count));
        // Another client may have supplied the password since these sessions logged in.
        let users = counts
            .by_user
            .iter()
            .filter(|(user, _)| !passwords.has_user(user));
        let users = users.map(|(user, count)| {
            // This text is a key of `bound_sessions` in the JSON status, so it must not change.
            let reason =
                format!("the password of `{user}`, which no client with TLS has shown here");
            (reason, *count)
        });
        states.chain(users).collect()
    }
}

/// Keeps one session's entries in [`PinnedSessions`] up to date, and removes them when dropped.
pub(crate) struct PinnedSessionCountGuard<'b> {
    /// `None` for a session that no switchover affects, which only notes its reason.
    all: Option<&'b PinnedSessions>,
    session: Arc<SessionIdentity>,
    by_state: Option<&'static str>,
    by_user: Option<String>,
    /// A reason that lasts as long as the session.
    by_login: Option<&'static str>,
}

impl<'b> PinnedSessionCountGuard<'b> {
    pub(crate) fn new(all: Option<&'b PinnedSessions>, session: Arc<SessionIdentity>) -> Self {
        Self {
            all,
            session,
            by_state: None,
            by_user: None,
            by_login: None,
        }
    }

    /// Records that the session's password is not cached, so it cannot log in to another server.
    pub(crate) fn mark_password_unknown(&mut self, user: &str) {
        if let Some(all) = self.all {
            increment(&mut all.counts.lock().by_user, user.to_owned());
        }
        self.by_user = Some(user.to_owned());
        self.session.notes.lock().needs_password = true;
    }

    pub(crate) fn mark_plugin_unsupported(&mut self) {
        self.by_login = Some("an unsupported authentication plugin");
        self.set_reason(None);
    }

    /// Sets the reason why the session's state pins it, or clears it. Called after every command,
    /// and cheap if nothing changed.
    pub(crate) fn set_reason(&mut self, state: Option<&'static str>) {
        let state = self.by_login.or(state);
        if state == self.by_state {
            return;
        }
        self.session.notes.lock().pinned_by = state;
        let before = std::mem::replace(&mut self.by_state, state);
        let Some(mut counts) = self.all.map(|all| all.counts.lock()) else {
            return;
        };
        if let Some(before) = before {
            decrement(&mut counts.by_state, &before);
        }
        if let Some(now) = state {
            increment(&mut counts.by_state, now);
        }
    }
}

impl Drop for PinnedSessionCountGuard<'_> {
    fn drop(&mut self) {
        self.by_login = None;
        self.set_reason(None);
        if let Some((all, user)) = self.all.zip(self.by_user.as_ref()) {
            decrement(&mut all.counts.lock().by_user, user);
        }
    }
}

fn increment<K: Ord>(counts: &mut BTreeMap<K, u64>, key: K) {
    *counts.entry(key).or_default() += 1;
}

/// Decrements the count for a key, and removes the key when it reaches zero.
pub(crate) fn decrement<K: Ord>(counts: &mut BTreeMap<K, u64>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_sessions_by_current_pin_reason() {
        let (all, passwords) = (PinnedSessions::default(), PasswordCache::default());
        let mut first = PinnedSessionCountGuard::new(Some(&all), Arc::default());
        let mut second = PinnedSessionCountGuard::new(Some(&all), Arc::default());
        second.mark_password_unknown("app");
        for session in [&mut first, &mut second] {
            session.set_reason(Some("a temporary table"));
            session.set_reason(Some("a temporary table"));
        }
        let temporary = |count| BTreeMap::from([("a temporary table".to_owned(), count)]);
        let both = all.by_reason(&passwords);
        assert_eq!(both.len(), 2);
        assert_eq!(both.get("a temporary table"), Some(&2));
        passwords.insert("app", "secret");
        assert_eq!(all.by_reason(&passwords), temporary(2));
        first.set_reason(None);
        assert_eq!(all.by_reason(&passwords), temporary(1));
        drop((first, second));
        assert_eq!(all.by_reason(&PasswordCache::default()), BTreeMap::new());
    }
}
