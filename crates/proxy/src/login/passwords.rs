//! A cache of the passwords that clients sent through the proxy. Session migration needs them to
//! log in to another server.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_mysql_wire::{Scramble, verify_auth_response};
use quorate_types::Secret;
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::login::password_key::PasswordKey;
use crate::login::rsa_key::LoginRsaKey;

/// Maximum number of passwords cached per user name. An account can have two passwords, and
/// accounts for different hosts can share a name.
const MAX_PASSWORDS_PER_USER: usize = 4;
const MAX_PASSWORDS: usize = 100_000;
/// The longest password that mysqld accepts.
const MAX_PASSWORD_BYTES: usize = 256;
const MAX_USER_BYTES: usize = 255;
/// The number of passwords in one export, which then stays far below gRPC's limit.
const PASSWORDS_PER_EXPORT: usize = 2000;

/// Caches client passwords, which are numbered from 1 in the order of their arrival.
#[derive(Default)]
pub(crate) struct PasswordCache {
    /// The lock is never held across an await.
    entries: Mutex<CacheEntries>,
    /// The number of the newest password.
    insert_count: watch::Sender<u64>,
    /// The key with which clients without TLS encrypt their passwords.
    pub(crate) login_key: LoginRsaKey,
    /// Whether the cache stays empty, because sessions do not migrate.
    is_disabled: bool,
}

/// An encrypted password. A session keeps its own, even after the cache has evicted it.
#[derive(Debug)]
pub(crate) struct SealedPassword {
    number: u64,
    user: String,
    /// Emptied when the account no longer has the password.
    sealed: Mutex<Vec<u8>>,
}

/// A cached password in clear.
#[derive(Debug)]
pub struct KnownPassword {
    pub number: u64,
    pub user: String,
    pub password: Secret,
}

#[derive(Default)]
struct CacheEntries {
    /// Created when the first password is stored.
    key: Option<PasswordKey>,
    by_number: BTreeMap<u64, Arc<SealedPassword>>,
    /// Each user's passwords, with the most recently stored one first.
    by_user: BTreeMap<String, Vec<Arc<SealedPassword>>>,
}

impl CacheEntries {
    fn open(&mut self, entry: &SealedPassword) -> Option<Secret> {
        self.key.as_mut()?.open(entry.number, &entry.sealed.lock())
    }

    fn find(
        &mut self,
        user: &str,
        matches: impl Fn(&Secret) -> bool,
    ) -> Option<Arc<SealedPassword>> {
        let mut all = self.by_user.get(user)?.clone().into_iter();
        all.find(|entry| self.open(entry).is_some_and(|password| matches(&password)))
    }

    fn seal(&mut self, number: u64, user: &str, password: &str) -> Option<Arc<SealedPassword>> {
        if self.key.is_none() {
            let generated = PasswordKey::generate().inspect_err(|error| {
                tracing::warn!(%error, "failed to create the key that protects cached passwords; client \
                     sessions will not survive a change of primary");
            });
            self.key = generated.ok();
        }
        let sealed = Mutex::new(self.key.as_mut()?.seal(number, password)?);
        let user = user.to_owned();
        Some(Arc::new(SealedPassword {
            number,
            user,
            sealed,
        }))
    }

    fn add(&mut self, entry: Arc<SealedPassword>) {
        self.by_number.insert(entry.number, entry.clone());
        let of_user = self.by_user.entry(entry.user.clone()).or_default();
        of_user.insert(0, entry);
    }

    fn evict(&mut self, entry: &SealedPassword) {
        self.by_number.remove(&entry.number);
        let mut of_user = self.by_user.remove(&entry.user).unwrap_or_default();
        of_user.retain(|other| other.number != entry.number);
        if !of_user.is_empty() {
            self.by_user.insert(entry.user.clone(), of_user);
        }
    }

    /// Returns the entry that must go before `user` can get another one.
    fn next_to_evict(&self, user: &str) -> Option<Arc<SealedPassword>> {
        let of_user = self
            .by_user
            .get(user)
            .and_then(|all| all.get(MAX_PASSWORDS_PER_USER - 1));
        let oldest = self
            .by_number
            .values()
            .next()
            .filter(|_| self.by_number.len() >= MAX_PASSWORDS);
        of_user.or(oldest).cloned()
    }
}

impl PasswordCache {
    pub(crate) fn new(is_enabled: bool) -> Self {
        Self {
            is_disabled: !is_enabled,
            ..Self::default()
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        !self.is_disabled
    }

    /// Stores a password that mysqld accepted for this user.
    pub(crate) fn insert(&self, user: &str, password: &str) {
        let mut entries = self.entries.lock();
        if let Some(known) = entries.find(user, |known| known.expose() == password) {
            entries.evict(&known);
            return entries.add(known);
        }
        if let Some(oldest) = entries.next_to_evict(user) {
            entries.evict(&oldest);
        }
        self.add_new(&mut entries, user, password);
    }

    fn add_new(&self, entries: &mut CacheEntries, user: &str, password: &str) {
        let number = *self.insert_count.borrow() + 1;
        if self.is_enabled()
            && user.len() <= MAX_USER_BYTES
            && password.len() <= MAX_PASSWORD_BYTES
            && let Some(entry) = entries.seal(number, user, password)
        {
            entries.add(entry);
            self.insert_count.send_replace(number);
        }
    }

    /// Returns up to `limit` passwords whose numbers are above `number`, oldest first.
    pub(crate) fn after(&self, number: u64, limit: usize) -> Vec<KnownPassword> {
        let mut entries = self.entries.lock();
        let later = entries.by_number.range(number.saturating_add(1)..);
        let later: Vec<_> = later.take(limit).map(|(_, entry)| entry.clone()).collect();
        let open = |entry: Arc<SealedPassword>| {
            Some(KnownPassword {
                password: entries.open(&entry)?,
                number: entry.number,
                user: entry.user.clone(),
            })
        };
        later.into_iter().filter_map(open).collect()
    }

    /// Serializes the next passwords after `number` for another node, newest first. Also returns the number to pass next.
    pub(crate) fn export(&self, number: u64) -> (Zeroizing<Vec<u8>>, u64) {
        let known = self.after(number, PASSWORDS_PER_EXPORT);
        let sizes = known
            .iter()
            .map(|one| entry_bytes(&one.user, one.password.expose()));
        // A reallocation would leave a copy of the passwords in freed memory.
        let mut bytes = Zeroizing::new(Vec::with_capacity(sizes.sum()));
        for one in known.iter().rev() {
            put_entry(&mut bytes, &one.user, one.password.expose());
        }
        (bytes, known.last().map_or(number, |last| last.number))
    }

    /// Adds the passwords that another node exported. They evict nothing, or the nodes could pass
    /// evicted passwords back and forth forever.
    pub(crate) fn import(&self, mut exported: &[u8]) {
        let mut imported = Vec::new();
        while let Some((user, rest)) = read_field(exported)
            && let Some((password, rest)) = read_field(rest)
        {
            imported.push((user, password));
            exported = rest;
        }
        for (user, password) in imported.into_iter().rev() {
            let mut entries = self.entries.lock();
            if entries.next_to_evict(user).is_none()
                && entries
                    .find(user, |known| known.expose() == password)
                    .is_none()
            {
                self.add_new(&mut entries, user, password);
            }
        }
    }

    /// Subscribes to the number of the newest password.
    pub(crate) fn subscribe_inserts(&self) -> watch::Receiver<u64> {
        self.insert_count.subscribe()
    }

    /// Forgets a password that the account no longer has, also in the sessions that keep it.
    pub(crate) fn remove(&self, user: &str, password: &Secret) {
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.find(user, |known| known == password) {
            entry.sealed.lock().clear();
            entries.evict(&entry);
        }
    }

    pub(crate) fn has_user(&self, user: &str) -> bool {
        self.entries.lock().by_user.contains_key(user)
    }

    /// Returns the cached password that produced this challenge response, if any.
    pub(crate) fn find_sealed(
        &self,
        user: &str,
        proof: &AuthChallengeResponse,
    ) -> Option<Arc<SealedPassword>> {
        self.entries.lock().find(user, |known| proof.matches(known))
    }

    /// Returns `None` if the password has been removed.
    pub(crate) fn open(&self, entry: &SealedPassword) -> Option<Secret> {
        self.entries.lock().open(entry)
    }

    /// Like [`Self::find_sealed`], in clear.
    pub(crate) fn find(&self, user: &str, proof: &AuthChallengeResponse) -> Option<Secret> {
        self.open(&*self.find_sealed(user, proof)?)
    }

    /// Returns the only password with which a session may log in again: the one that its client
    /// proved to know. The empty password needs no entry in the cache.
    pub(crate) fn proven(&self, user: &str, proof: &AuthChallengeResponse) -> Option<Secret> {
        let empty = Some(Secret::default()).filter(|empty| proof.matches(empty));
        empty.or_else(|| self.find(user, proof))
    }

    /// Returns the user's passwords, newest first.
    pub(crate) fn passwords_of(&self, user: &str) -> Vec<Secret> {
        let mut entries = self.entries.lock();
        let all = entries.by_user.get(user).cloned().unwrap_or_default();
        all.iter().filter_map(|entry| entries.open(entry)).collect()
    }
}

fn entry_bytes(user: &str, password: &str) -> usize {
    2 * size_of::<u16>() + user.len() + password.len()
}

fn put_entry(out: &mut Vec<u8>, user: &str, password: &str) {
    for part in [user, password] {
        out.extend((part.len() as u16).to_le_bytes());
        out.extend(part.as_bytes());
    }
}

fn read_field(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (part, rest) = rest.split_at_checked(u16::from_le_bytes(*length).into())?;
    Some((str::from_utf8(part).ok()?, rest))
}

/// The server's random challenge and the client's hashed response, which proves that the client
/// knows a password without revealing it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AuthChallengeResponse {
    pub(crate) scramble: Scramble,
    pub(crate) response: Vec<u8>,
}

impl AuthChallengeResponse {
    pub(crate) fn matches(&self, password: &Secret) -> bool {
        verify_auth_response(&self.scramble, password, &self.response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disabled_cache_keeps_nothing() {
        let passwords = PasswordCache::new(false);
        passwords.insert("app", "secret");
        assert!(!passwords.has_user("app"));
    }

    /// The `caching_sha2_password` response for the password `old` and a scramble of 20 bytes with
    /// value 7.
    const OLD_RESPONSE: [u8; 32] = [
        137, 15, 157, 3, 244, 95, 224, 229, 151, 88, 154, 225, 22, 168, 20, 246, 94, 190, 68, 9,
        241, 228, 14, 91, 224, 18, 113, 71, 243, 99, 176, 154,
    ];

    fn proof(password: &str) -> AuthChallengeResponse {
        let response: &[u8] = match password {
            "old" => &OLD_RESPONSE,
            _ => &[1; 32],
        };
        AuthChallengeResponse {
            scramble: [7; 20],
            response: response.to_vec(),
        }
    }

    #[test]
    fn finds_password_only_with_matching_proof() {
        let passwords = PasswordCache::default();
        let mut inserts = passwords.subscribe_inserts();
        for (user, password) in [
            ("app", "old"),
            ("app", "new"),
            ("other", "else"),
            ("app", "new"),
        ] {
            passwords.insert(user, password);
        }
        assert_eq!(*inserts.borrow_and_update(), 3);
        assert_eq!(
            passwords.find("app", &proof("old")).unwrap().expose(),
            "old"
        );
        assert!(passwords.find("other", &proof("old")).is_none());
        passwords.remove("app", &Secret::new("old".to_owned()));
        assert!(passwords.find("app", &proof("old")).is_none());
        let all_entries = passwords.after(0, usize::MAX);
        let all_entries: Vec<_> = all_entries
            .iter()
            .map(|known| (known.user.as_str(), known.password.expose()))
            .collect();
        assert_eq!(all_entries, [("app", "new"), ("other", "else")]);
    }

    /// Covers threat A47: a session must not inherit the password of a later client.
    #[test]
    fn session_gets_no_password_but_its_own() {
        let (passwords, peer) = (PasswordCache::default(), PasswordCache::default());
        let proven = |proof: AuthChallengeResponse| {
            let password = passwords.proven("app", &proof);
            password.map(|password| password.expose().to_owned())
        };
        passwords.insert("app", "new");
        assert_eq!(proven(proof("old")), None);
        peer.insert("app", "old");
        passwords.import(&peer.export(0).0);
        assert_eq!(proven(proof("old")).as_deref(), Some("old"));
        assert_eq!(proven(proof("wrong")), None);
        assert_eq!(
            proven(AuthChallengeResponse::default()),
            Some(String::new())
        );
    }

    #[test]
    fn exports_and_imports_between_nodes() {
        let (one, two) = (PasswordCache::default(), PasswordCache::default());
        one.insert("app", "old");
        two.import(&one.export(0).0);
        one.insert("app", "new");
        // Importing outdated entries must not displace a node's newest password.
        let outdated = two.export(0).0;
        two.import(&one.export(0).0);
        one.import(&outdated);
        for passwords in [&one, &two] {
            let newest = &passwords.passwords_of("app")[0];
            assert_eq!(newest.expose(), "new");
            assert!(passwords.find("app", &proof("old")).is_some());
        }
        let complete = one.export(0).0;
        for len in 0..complete.len() {
            PasswordCache::default().import(&complete[..len]);
        }
    }

    #[test]
    fn nodes_come_to_rest_with_many_accounts() {
        let (one, two) = (PasswordCache::default(), PasswordCache::default());
        for number in 0..10_000 {
            // More passwords than a user name can have.
            [&one, &two][number % 2].insert(&(number / 6).to_string(), &format!("{number:064}"));
        }
        let mut cursors = [0; 2];
        let mut exchange = || {
            let (from_one, from_two) = (one.export(cursors[0]), two.export(cursors[1]));
            one.import(&from_two.0);
            two.import(&from_one.0);
            cursors = [from_one.1, from_two.1];
            from_one.0.len() + from_two.0.len()
        };
        assert!((0..10).any(|_| exchange() == 0));
        assert_eq!(one.passwords_of("0").len(), MAX_PASSWORDS_PER_USER);
    }

    #[test]
    fn session_keeps_an_evicted_password_but_not_a_removed_one() {
        let passwords = PasswordCache::default();
        passwords.insert("app", "old");
        let kept = passwords.find_sealed("app", &proof("old")).unwrap();
        for number in 0..MAX_PASSWORDS_PER_USER {
            passwords.insert("app", &number.to_string());
        }
        assert!(passwords.find("app", &proof("old")).is_none());
        assert_eq!(passwords.open(&kept).unwrap().expose(), "old");
        // Storing a cached password again evicts nothing.
        passwords.insert("app", "2");
        assert_eq!(passwords.passwords_of("app").len(), MAX_PASSWORDS_PER_USER);

        passwords.insert("app", "old");
        let kept = passwords.find_sealed("app", &proof("old")).unwrap();
        passwords.remove("app", &Secret::new("old".to_owned()));
        assert!(passwords.open(&kept).is_none());
    }

    #[test]
    fn evicts_oldest_password_when_full() {
        let passwords = PasswordCache::default();
        for number in 0..=MAX_PASSWORDS {
            passwords.insert(&number.to_string(), "x");
        }
        assert_eq!(
            ["0", "1"].map(|user| passwords.has_user(user)),
            [false, true]
        );
    }
}
