//! A cache of the passwords that clients sent through the proxy. Session migration needs them to
//! log in to another server.

use std::io::{PipeReader, PipeWriter, Read, Write};
use std::sync::Mutex;

use quorate_mysql_wire::{Scramble, verify};
use quorate_types::Secret;
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::locked::locked;
use crate::login::key::LoginKey;

/// Maximum number of passwords cached per user name. An account can have two passwords, and
/// accounts for different hosts can share a name.
const OF_ONE_USER_MAX: usize = 4;
/// The longest password that mysqld accepts.
const PASSWORD_BYTES_MAX: usize = 256;
const USER_BYTES_MAX: usize = 255;

/// Caches client passwords. They are stored in a pipe, because pipe buffers are kernel memory and
/// are never swapped out.
#[derive(Default)]
pub(crate) struct Passwords {
    /// Created when the first password is stored. The lock is never held across an await.
    pipe: Mutex<Option<Pipe>>,
    /// The number of new passwords stored so far.
    learned: watch::Sender<u64>,
    /// The key with which clients without TLS encrypt their passwords.
    pub(crate) login_key: LoginKey,
}

/// The OS pipe whose buffer holds the serialized passwords.
struct Pipe {
    reader: PipeReader,
    writer: PipeWriter,
    /// The number of bytes currently in the pipe.
    bytes: usize,
    bytes_max: usize,
}

/// Serialized pairs of user name and password, newest first. Zeroed on drop.
struct Entries(Zeroizing<Vec<u8>>);

impl Pipe {
    fn new() -> std::io::Result<Self> {
        let (reader, writer) = std::io::pipe()?;
        Ok(Self {
            // The capacity varies: Linux gives smaller pipes to a user who already has many.
            bytes_max: rustix::pipe::fcntl_getpipe_size(&writer)?,
            reader,
            writer,
            bytes: 0,
        })
    }
}

impl Passwords {
    fn need_pipe(&self) {
        let mut pipe = locked(&self.pipe);
        if pipe.is_none() {
            let made = Pipe::new().inspect_err(|error| {
                tracing::warn!(%error, "failed to create the pipe that caches passwords; client \
                     sessions will not survive a change of primary");
            });
            *pipe = made.ok();
        }
    }

    /// Reads all entries from the pipe, runs the closure on them, and writes back as many as fit.
    fn with<T>(&self, use_them: impl FnOnce(&mut Entries) -> T) -> T {
        let mut place = locked(&self.pipe);
        let mut entries = Entries(Zeroizing::new(Vec::new()));
        let Some(pipe) = place.as_mut() else {
            return use_them(&mut entries);
        };
        entries.0.resize(pipe.bytes, 0);
        let mut works = pipe.reader.read_exact(&mut entries.0).is_ok();
        let result = use_them(&mut entries);
        entries.shorten(pipe.bytes_max);
        works &= pipe.writer.write_all(&entries.0).is_ok();
        pipe.bytes = entries.0.len();
        if !works {
            *place = None;
        }
        result
    }

    /// Stores a password that mysqld accepted for this user.
    pub(crate) fn learn(&self, user: &str, password: &str) {
        if user.len() > USER_BYTES_MAX || password.len() > PASSWORD_BYTES_MAX {
            return;
        }
        self.need_pipe();
        let is_new = self.with(|entries| entries.put_first(user, password));
        if is_new {
            self.learned.send_modify(|count| *count += 1);
        }
    }

    /// Serializes all entries for another node.
    pub(crate) fn export(&self) -> Zeroizing<Vec<u8>> {
        self.with(|entries| entries.0.clone())
    }

    /// Adds the entries that another node exported. Passwords that are already cached are not
    /// refreshed.
    pub(crate) fn import(&self, known: &[u8]) {
        let theirs = Entries(Zeroizing::new(known.to_vec()));
        let mut new: Vec<_> = theirs.iter().collect();
        self.with(|own| new.retain(|entry| own.iter().all(|known| known != *entry)));
        // Insert the newest entry last, so that it ends up first.
        for (user, password) in new.into_iter().rev() {
            self.learn(user, password);
        }
    }

    /// Subscribes to the number of new passwords stored so far.
    pub(crate) fn learned(&self) -> watch::Receiver<u64> {
        self.learned.subscribe()
    }

    /// Returns each user with the most recently stored password.
    pub(crate) fn all(&self) -> Vec<(String, Secret)> {
        self.with(|entries| {
            let mut found: Vec<(String, Secret)> = Vec::new();
            for (user, password) in entries.iter() {
                if found.iter().all(|(known, _)| known != user) {
                    found.push((user.to_owned(), Secret::new(password.to_owned())));
                }
            }
            found
        })
    }

    /// Returns all pairs of user and password, newest first.
    pub(crate) fn every(&self) -> Vec<(String, Secret)> {
        self.with(|entries| {
            let secret = |text: &str| Secret::new(text.to_owned());
            let each = entries.iter();
            each.map(|(user, password)| (user.to_owned(), secret(password)))
                .collect()
        })
    }

    pub(crate) fn forget(&self, user: &str, password: &Secret) {
        self.with(|entries| entries.remove(user, password.expose()));
    }

    pub(crate) fn has(&self, user: &str) -> bool {
        !self.of(user).is_empty()
    }

    /// Returns the cached password that produced this challenge response, if any.
    pub(crate) fn find(&self, user: &str, proof: &Proof) -> Option<Secret> {
        self.of(user).into_iter().find(|own| proof.is_of(own))
    }

    /// Returns the passwords to try for a new login: the one that matches the challenge response,
    /// then the user's newest.
    pub(crate) fn candidates(&self, user: &str, proof: &Proof) -> Vec<Secret> {
        if proof.response.is_empty() {
            return vec![Secret::default()];
        }
        let own = self.of(user);
        let proved = own.iter().find(|own| proof.is_of(own));
        let mut found: Vec<_> = proved.into_iter().chain(own.first()).cloned().collect();
        found.dedup();
        found
    }

    /// Returns the user's passwords, newest first.
    fn of(&self, user: &str) -> Vec<Secret> {
        self.with(|entries| {
            let own = entries.iter().filter(|(name, _)| *name == user);
            own.map(|(_, password)| Secret::new(password.to_owned()))
                .collect()
        })
    }
}

impl Entries {
    fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (user, after) = entry_part(rest)?;
            let (password, after) = entry_part(after)?;
            rest = after;
            Some((user, password))
        })
    }

    /// Inserts the entry at the front, or moves it there. Returns whether it is new.
    fn put_first(&mut self, user: &str, password: &str) -> bool {
        let is_new = !self.iter().any(|entry| entry == (user, password));
        // Allocate the full size up front: a reallocation would leave a copy of the passwords in
        // freed memory.
        let room = self.0.len() + entry_bytes(user, password);
        let mut all = Zeroizing::new(Vec::with_capacity(room));
        put_entry(&mut all, user, password);
        let mut of_user = 1;
        for (name, other) in self.iter().filter(|entry| *entry != (user, password)) {
            if name == user {
                of_user += 1;
                if of_user > OF_ONE_USER_MAX {
                    continue;
                }
            }
            put_entry(&mut all, name, other);
        }
        self.0 = all;
        is_new
    }

    fn remove(&mut self, user: &str, password: &str) {
        let mut left = Zeroizing::new(Vec::with_capacity(self.0.len()));
        for entry in self.iter().filter(|entry| *entry != (user, password)) {
            put_entry(&mut left, entry.0, entry.1);
        }
        self.0 = left;
    }

    /// Drops the oldest entries until the rest fit in `capacity` bytes.
    fn shorten(&mut self, bytes_max: usize) {
        let mut end = 0;
        for (user, password) in self.iter() {
            let next = end + entry_bytes(user, password);
            if next > bytes_max {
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

fn entry_part(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (part, rest) = rest.split_at_checked(u16::from_le_bytes(*length).into())?;
    Some((str::from_utf8(part).ok()?, rest))
}

/// The server's random challenge and the client's hashed response, which proves that the client
/// knows a password without revealing it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Proof {
    pub(crate) scramble: Scramble,
    pub(crate) response: Vec<u8>,
}

impl Proof {
    pub(crate) fn is_of(&self, password: &Secret) -> bool {
        verify(&self.scramble, password, &self.response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The `caching_sha2_password` response for the password `old` and a scramble of 20 bytes with
    /// value 7.
    const OLD: [u8; 32] = [
        137, 15, 157, 3, 244, 95, 224, 229, 151, 88, 154, 225, 22, 168, 20, 246, 94, 190, 68, 9,
        241, 228, 14, 91, 224, 18, 113, 71, 243, 99, 176, 154,
    ];

    fn proof(of: &str) -> Proof {
        let response: &[u8] = match of {
            "old" => &OLD,
            _ => &[1; 32],
        };
        Proof {
            scramble: [7; 20],
            response: response.to_vec(),
        }
    }

    #[test]
    fn a_password_is_found_by_its_proof_only() {
        let passwords = Passwords::default();
        let mut learned = passwords.learned();
        for (user, password) in [
            ("app", "old"),
            ("app", "new"),
            ("other", "else"),
            ("app", "new"),
        ] {
            passwords.learn(user, password);
        }
        assert_eq!(*learned.borrow_and_update(), 3);
        assert_eq!(
            passwords.find("app", &proof("old")).unwrap().expose(),
            "old"
        );
        assert!(passwords.find("other", &proof("old")).is_none());
        let candidates = passwords.candidates("app", &proof("old"));
        assert_eq!(
            candidates.iter().map(Secret::expose).collect::<Vec<_>>(),
            ["old", "new"]
        );
        assert!(passwords.candidates("stranger", &proof("wrong")).is_empty());
        assert_eq!(passwords.all().len(), 2);
        passwords.forget("app", &Secret::new("old".to_owned()));
        assert!(passwords.find("app", &proof("old")).is_none());
        let every = passwords.every();
        let every: Vec<_> = every
            .iter()
            .map(|(user, password)| (user.as_str(), password.expose()))
            .collect();
        assert_eq!(every, [("app", "new"), ("other", "else")]);
    }

    #[test]
    fn nodes_tell_each_other_what_they_know() {
        let (one, two) = (Passwords::default(), Passwords::default());
        one.learn("app", "old");
        two.import(&one.export());
        one.learn("app", "new");
        // Importing outdated entries must not displace a node's newest password.
        let outdated = two.export();
        two.import(&one.export());
        one.import(&outdated);
        for passwords in [&one, &two] {
            let newest = &passwords.candidates("app", &proof("wrong"))[0];
            assert_eq!(newest.expose(), "new");
            assert!(passwords.find("app", &proof("old")).is_some());
        }
        let whole = one.export();
        for len in 0..whole.len() {
            Passwords::default().import(&whole[..len]);
        }
    }

    #[test]
    fn the_oldest_make_room() {
        let passwords = Passwords::default();
        for number in 0..2000 {
            passwords.learn(&number.to_string(), &"x".repeat(100));
        }
        let all = passwords.all();
        assert!((30..2000).contains(&all.len()), "{}", all.len());
        assert_eq!(all[0].0, "1999");
        passwords.learn("app", "old");
        assert!(passwords.find("app", &proof("old")).is_some());
        for number in 0..OF_ONE_USER_MAX {
            passwords.learn("app", &number.to_string());
        }
        assert!(passwords.find("app", &proof("old")).is_none());
        // Storing a cached password again evicts nothing.
        passwords.learn("app", "2");
        assert_eq!(passwords.of("app").len(), OF_ONE_USER_MAX);
    }
}
