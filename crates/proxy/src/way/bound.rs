//! Sessions that would end with their server, by what binds them to it: for people who plan a switchover.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::locked::locked;
use crate::login::passwords::Passwords;

/// Those of a node's read-write port.
#[derive(Debug, Default)]
pub(crate) struct BoundSessions {
    /// Never held across an await.
    counts: Mutex<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    by_state: BTreeMap<&'static str, u64>,
    /// These sessions began while their password was not known.
    by_user: BTreeMap<String, u64>,
}

impl BoundSessions {
    /// Their numbers by reason, in words for people.
    pub(crate) fn by_reason(&self, known: &Passwords) -> BTreeMap<String, u64> {
        let counts = locked(&self.counts);
        let states = counts.by_state.iter();
        let states = states.map(|(state, count)| ((*state).to_owned(), *count));
        // Another client may have shown the password since.
        let users = counts.by_user.iter().filter(|(user, _)| !known.has(user));
        let users = users.map(|(user, count)| {
            let reason =
                format!("the password of `{user}`, which no client with TLS has shown here");
            (reason, *count)
        });
        states.chain(users).collect()
    }
}

/// One session, as long as it lives.
pub(crate) struct Bound<'b> {
    all: &'b BoundSessions,
    by_state: Option<&'static str>,
    by_user: Option<String>,
}

impl<'b> Bound<'b> {
    pub(crate) fn new(all: &'b BoundSessions) -> Self {
        Self {
            all,
            by_state: None,
            by_user: None,
        }
    }

    /// Its password is not known.
    pub(crate) fn is_unproved(&mut self, user: &str) {
        count(&mut locked(&self.all.counts).by_user, user.to_owned());
        self.by_user = Some(user.to_owned());
    }

    /// What binds it now. Cheap if nothing changed: said after every command.
    pub(crate) fn by(&mut self, state: Option<&'static str>) {
        if state == self.by_state {
            return;
        }
        let mut counts = locked(&self.all.counts);
        if let Some(before) = self.by_state {
            leave(&mut counts.by_state, &before);
        }
        if let Some(now) = state {
            count(&mut counts.by_state, now);
        }
        self.by_state = state;
    }
}

impl Drop for Bound<'_> {
    fn drop(&mut self) {
        self.by(None);
        if let Some(user) = &self.by_user {
            leave(&mut locked(&self.all.counts).by_user, user);
        }
    }
}

fn count<K: Ord>(counts: &mut BTreeMap<K, u64>, key: K) {
    *counts.entry(key).or_default() += 1;
}

/// One less of them; those of which none is left are forgotten.
pub(crate) fn leave<K: Ord>(counts: &mut BTreeMap<K, u64>, key: &K) {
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
    fn a_session_counts_for_what_binds_it_now() {
        let (all, known) = (BoundSessions::default(), Passwords::default());
        let mut first = Bound::new(&all);
        let mut second = Bound::new(&all);
        second.is_unproved("app");
        for session in [&mut first, &mut second] {
            session.by(Some("a temporary table"));
            session.by(Some("a temporary table"));
        }
        let temporary = |count| BTreeMap::from([("a temporary table".to_owned(), count)]);
        let both = all.by_reason(&known);
        assert_eq!(both.len(), 2);
        assert_eq!(both.get("a temporary table"), Some(&2));
        known.learn("app", "secret");
        assert_eq!(all.by_reason(&known), temporary(2));
        first.by(None);
        assert_eq!(all.by_reason(&known), temporary(1));
        drop((first, second));
        assert_eq!(all.by_reason(&Passwords::default()), BTreeMap::new());
    }
}
