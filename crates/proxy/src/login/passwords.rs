//! A cache of the passwords that clients sent through the proxy. Session migration needs them to
//! log in to another server.

use std::io::{PipeReader, PipeWriter, Read, Write};

use parking_lot::Mutex;
use quorate_mysql_wire::{Scramble, verify_auth_response};
use quorate_types::Secret;
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::login::rsa_key::LoginRsaKey;

/// Maximum number of passwords cached per user name. An account can have two passwords, and
/// accounts for different hosts can share a name.
const MAX_PASSWORDS_PER_USER: usize = 4;
/// The longest password that mysqld accepts.
const MAX_PASSWORD_BYTES: usize = 256;
const MAX_USER_BYTES: usize = 255;

/// Caches client passwords. They are stored in a pipe, because pipe buffers are kernel memory and
/// are never swapped out.
#[derive(Default)]
pub(crate) struct PasswordCache {
    /// Created when the first password is stored. The lock is never held across an await.
    pipe: Mutex<Option<PipeBackedPasswordStore>>,
    /// The number of new passwords stored so far.
    insert_count: watch::Sender<u64>,
    /// The key with which clients without TLS encrypt their passwords.
    pub(crate) login_key: LoginRsaKey,
}

/// The OS pipe whose buffer holds the serialized passwords.
struct PipeBackedPasswordStore {
    reader: PipeReader,
    writer: PipeWriter,
    /// The number of bytes currently in the pipe.
    bytes: usize,
    capacity: usize,
}

/// Serialized pairs of user name and password, newest first. Zeroed on drop.
struct SerializedUserPasswords(Zeroizing<Vec<u8>>);

impl PipeBackedPasswordStore {
    fn new() -> std::io::Result<Self> {
        let (reader, writer) = std::io::pipe()?;
        Ok(Self {
            // The capacity varies: Linux gives smaller pipes to a user who already has many.
            capacity: rustix::pipe::fcntl_getpipe_size(&writer)?,
            reader,
            writer,
            bytes: 0,
        })
    }
}

impl PasswordCache {
    fn ensure_pipe(&self) {
        let mut pipe = self.pipe.lock();
        if pipe.is_none() {
            let created = PipeBackedPasswordStore::new().inspect_err(|error| {
                tracing::warn!(%error, "failed to create the pipe that caches passwords; client \
                     sessions will not survive a change of primary");
            });
            *pipe = created.ok();
        }
    }

    /// Reads all entries from the pipe, runs the closure on them, and writes back as many as fit.
    fn with_entries<T>(&self, action: impl FnOnce(&mut SerializedUserPasswords) -> T) -> T {
        let mut slot = self.pipe.lock();
        let mut entries = SerializedUserPasswords(Zeroizing::new(Vec::new()));
        let Some(pipe) = slot.as_mut() else {
            return action(&mut entries);
        };
        entries.0.resize(pipe.bytes, 0);
        let mut is_intact = pipe.reader.read_exact(&mut entries.0).is_ok();
        let result = action(&mut entries);
        entries.truncate(pipe.capacity);
        is_intact &= pipe.writer.write_all(&entries.0).is_ok();
        pipe.bytes = entries.0.len();
        if !is_intact {
            *slot = None;
        }
        result
    }

    /// Stores a password that mysqld accepted for this user.
    pub(crate) fn insert(&self, user: &str, password: &str) {
        if user.len() > MAX_USER_BYTES || password.len() > MAX_PASSWORD_BYTES {
            return;
        }
        self.ensure_pipe();
        let is_new = self.with_entries(|entries| entries.push_front(user, password));
        if is_new {
            self.insert_count.send_modify(|count| *count += 1);
        }
    }

    /// Serializes all entries for another node.
    pub(crate) fn export(&self) -> Zeroizing<Vec<u8>> {
        self.with_entries(|entries| entries.0.clone())
    }

    /// Adds the entries that another node exported. Passwords that are already cached are not
    /// refreshed.
    pub(crate) fn import(&self, data: &[u8]) {
        let imported = SerializedUserPasswords(Zeroizing::new(data.to_vec()));
        let mut new: Vec<_> = imported.iter().collect();
        self.with_entries(|cached| new.retain(|entry| cached.iter().all(|data| data != *entry)));
        // Insert the newest entry last, so that it ends up first.
        for (user, password) in new.into_iter().rev() {
            self.insert(user, password);
        }
    }

    /// Subscribes to the number of new passwords stored so far.
    pub(crate) fn subscribe_inserts(&self) -> watch::Receiver<u64> {
        self.insert_count.subscribe()
    }

    /// Returns each user with the most recently stored password.
    pub(crate) fn newest_per_user(&self) -> Vec<(String, Secret)> {
        self.with_entries(|entries| {
            let mut found: Vec<(String, Secret)> = Vec::new();
            for (user, password) in entries.iter() {
                if found.iter().all(|(seen, _)| seen != user) {
                    found.push((user.to_owned(), Secret::new(password.to_owned())));
                }
            }
            found
        })
    }

    /// Returns all pairs of user and password, newest first.
    pub(crate) fn all_entries(&self) -> Vec<(String, Secret)> {
        self.with_entries(|entries| {
            let secret = |text: &str| Secret::new(text.to_owned());
            let pairs = entries.iter();
            pairs
                .map(|(user, password)| (user.to_owned(), secret(password)))
                .collect()
        })
    }

    pub(crate) fn remove(&self, user: &str, password: &Secret) {
        self.with_entries(|entries| entries.remove(user, password.expose()));
    }

    pub(crate) fn has_user(&self, user: &str) -> bool {
        !self.passwords_of(user).is_empty()
    }

    /// Returns the cached password that produced this challenge response, if any.
    pub(crate) fn find(&self, user: &str, proof: &AuthChallengeResponse) -> Option<Secret> {
        self.passwords_of(user)
            .into_iter()
            .find(|cached| proof.matches(cached))
    }

    /// Returns the only password with which a session may log in again: the one that its client
    /// proved to know. The empty password needs no entry in the cache.
    pub(crate) fn proven(&self, user: &str, proof: &AuthChallengeResponse) -> Option<Secret> {
        let empty = Some(Secret::default()).filter(|empty| proof.matches(empty));
        empty.or_else(|| self.find(user, proof))
    }

    /// Returns the user's passwords, newest first.
    fn passwords_of(&self, user: &str) -> Vec<Secret> {
        self.with_entries(|entries| {
            let cached = entries.iter().filter(|(name, _)| *name == user);
            cached
                .map(|(_, password)| Secret::new(password.to_owned()))
                .collect()
        })
    }
}

impl SerializedUserPasswords {
    fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (user, after) = read_field(rest)?;
            let (password, after) = read_field(after)?;
            rest = after;
            Some((user, password))
        })
    }

    /// Inserts the entry at the front, or moves it there. Returns whether it is new.
    fn push_front(&mut self, user: &str, password: &str) -> bool {
        let is_new = !self.iter().any(|entry| entry == (user, password));
        // Allocate the full size up front: a reallocation would leave a copy of the passwords in
        // freed memory.
        let capacity = self.0.len() + entry_bytes(user, password);
        let mut rebuilt = Zeroizing::new(Vec::with_capacity(capacity));
        put_entry(&mut rebuilt, user, password);
        let mut user_count = 1;
        for (name, other) in self.iter().filter(|entry| *entry != (user, password)) {
            if name == user {
                user_count += 1;
                if user_count > MAX_PASSWORDS_PER_USER {
                    continue;
                }
            }
            put_entry(&mut rebuilt, name, other);
        }
        self.0 = rebuilt;
        is_new
    }

    fn remove(&mut self, user: &str, password: &str) {
        let mut remaining = Zeroizing::new(Vec::with_capacity(self.0.len()));
        for entry in self.iter().filter(|entry| *entry != (user, password)) {
            put_entry(&mut remaining, entry.0, entry.1);
        }
        self.0 = remaining;
    }

    /// Drops the oldest entries until the rest fit in `capacity` bytes.
    fn truncate(&mut self, capacity: usize) {
        let mut end = 0;
        for (user, password) in self.iter() {
            let next = end + entry_bytes(user, password);
            if next > capacity {
                break;
            }
            end = next;
        }
        self.0.truncate(end);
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
        assert_eq!(passwords.newest_per_user().len(), 2);
        passwords.remove("app", &Secret::new("old".to_owned()));
        assert!(passwords.find("app", &proof("old")).is_none());
        let all_entries = passwords.all_entries();
        let all_entries: Vec<_> = all_entries
            .iter()
            .map(|(user, password)| (user.as_str(), password.expose()))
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
        passwords.import(&peer.export());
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
        two.import(&one.export());
        one.insert("app", "new");
        // Importing outdated entries must not displace a node's newest password.
        let outdated = two.export();
        two.import(&one.export());
        one.import(&outdated);
        for passwords in [&one, &two] {
            let newest = &passwords.passwords_of("app")[0];
            assert_eq!(newest.expose(), "new");
            assert!(passwords.find("app", &proof("old")).is_some());
        }
        let complete = one.export();
        for len in 0..complete.len() {
            PasswordCache::default().import(&complete[..len]);
        }
    }

    #[test]
    fn evicts_oldest_entries() {
        let passwords = PasswordCache::default();
        for number in 0..2000 {
            passwords.insert(&number.to_string(), &"x".repeat(100));
        }
        let all = passwords.newest_per_user();
        assert!((30..2000).contains(&all.len()), "{}", all.len());
        assert_eq!(all[0].0, "1999");
        passwords.insert("app", "old");
        assert!(passwords.find("app", &proof("old")).is_some());
        for number in 0..MAX_PASSWORDS_PER_USER {
            passwords.insert("app", &number.to_string());
        }
        assert!(passwords.find("app", &proof("old")).is_none());
        // Storing a cached password again evicts nothing.
        passwords.insert("app", "2");
        assert_eq!(passwords.passwords_of("app").len(), MAX_PASSWORDS_PER_USER);
    }
}
