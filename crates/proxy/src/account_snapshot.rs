//! Recognizes the account of a session's first login on another server.
//!
//! A user name and a password do not identify an account: it may have been dropped and created
//! again, or the name may match an account for another host by now.

use std::time::Duration;

use tokio::time::Instant;

/// The longest time for which a lookup is reused, because a change without the binlog goes unnoticed.
const LOOKUP_LIFETIME: Duration = Duration::from_secs(1);

/// The state of a server's accounts at one moment. Take it before a lookup.
#[derive(Clone, Copy, Debug)]
pub struct AccountsVersion {
    change_count: u64,
    taken_at: Instant,
}

impl AccountsVersion {
    #[must_use]
    pub fn now(change_count: u64) -> Self {
        Self {
            change_count,
            taken_at: Instant::now(),
        }
    }

    /// Returns whether a lookup that began at `earlier` may be reused. `None` means that a change was in progress.
    #[must_use]
    pub fn is_unchanged(earlier: Option<Self>, now: Option<Self>) -> bool {
        earlier.zip(now).is_some_and(|(earlier, now)| {
            earlier.change_count == now.change_count
                && now.taken_at < earlier.taken_at + LOOKUP_LIFETIME
        })
    }
}

/// The properties of an account that stay the same for as long as its sessions may migrate.
///
/// A node of an older version reports only the hashes, and leaves the other fields empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccountSnapshot {
    /// The account's name, as `user@host`.
    pub name: String,
    /// The stored hash of the primary password, followed by that of a retained password.
    pub password_hashes: Vec<String>,
    /// When the primary password was set, in seconds since the Unix epoch. Replication preserves it.
    pub password_set_at: String,
    /// The account's `REQUIRE` clause in an arbitrary encoding. Empty if it has none.
    pub tls_requirement: String,
    /// Whether the account has `FAILED_LOGIN_ATTEMPTS`.
    pub locks_after_failures: bool,
    /// Whether the session's password could not be checked, and trying a discarded one could lock the account.
    pub needs_all_hashes: bool,
    /// The hash of the password that the session has used, if it is known. Only that one is needed then.
    pub used_hash: Option<String>,
}

/// The reason why a session must not continue with the account that its user name has now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AccountChange {
    #[error("the user name now matches another account")]
    OtherAccount,
    #[error("the account was replaced, or its password was set again")]
    Replaced,
    #[error("the account has a new REQUIRE clause")]
    TlsRequirement,
}

impl AccountSnapshot {
    /// Checks that `current` is the same account as this one, and demands no more of its clients.
    ///
    /// Setting a password stores a hash with a new salt, and `RETAIN CURRENT PASSWORD` keeps the old
    /// hash beside it. So a hash that both have proves that the account is the same. If it has no
    /// salt or was copied, only the time at which it was set differs.
    pub(crate) fn check_unchanged(&self, current: &Self) -> Result<(), AccountChange> {
        let has_details = !self.name.is_empty() && !current.name.is_empty();
        let (old, new) = (&self.password_hashes, &current.password_hashes);
        let is_set_again =
            old.first() == new.first() && self.password_set_at != current.password_set_at;
        let requires_more =
            !current.tls_requirement.is_empty() && current.tls_requirement != self.tls_requirement;
        let kept = old.iter().filter(|hash| new.contains(hash)).count();
        let is_password_gone = match &self.used_hash {
            Some(used) => !new.contains(used),
            None => kept == 0 || (current.needs_all_hashes && kept < old.len()),
        };
        if has_details && self.name != current.name {
            Err(AccountChange::OtherAccount)
        } else if (has_details && is_set_again) || is_password_gone {
            Err(AccountChange::Replaced)
        } else if has_details && requires_more {
            Err(AccountChange::TlsRequirement)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(name: &str, hashes: &[&str], set_at: &str, tls: &str) -> AccountSnapshot {
        AccountSnapshot {
            locks_after_failures: false,
            needs_all_hashes: false,
            used_hash: None,
            name: name.to_owned(),
            password_hashes: hashes.iter().map(|hash| (*hash).to_owned()).collect(),
            password_set_at: set_at.to_owned(),
            tls_requirement: tls.to_owned(),
        }
    }

    /// Covers threat A47.
    #[test]
    fn distinguishes_replaced_account_from_retained_password() {
        use AccountChange::{OtherAccount, Replaced, TlsRequirement};
        let original = snapshot("web@%", &["A"], "10", "ANY");
        for (current, expected) in [
            (original.clone(), Ok(())),
            (snapshot("web@%", &["B", "A"], "20", "ANY"), Ok(())),
            (snapshot("web@%", &["A"], "10", ""), Ok(())),
            (snapshot("web@%", &["B"], "10", "ANY"), Err(Replaced)),
            (snapshot("web@%", &["A"], "20", "ANY"), Err(Replaced)),
            (snapshot("web@10.%", &["A"], "10", "ANY"), Err(OtherAccount)),
            (snapshot("@%", &["A"], "10", "ANY"), Err(OtherAccount)),
            (snapshot("web@%", &["A"], "10", "X509"), Err(TlsRequirement)),
        ] {
            assert_eq!(original.check_unchanged(&current), expected, "{current:?}");
        }
    }

    #[test]
    fn compares_only_hashes_with_older_node() {
        let (new, old) = (
            snapshot("web@%", &["A"], "10", "ANY"),
            snapshot("", &["A"], "", ""),
        );
        assert_eq!(new.check_unchanged(&old), Ok(()));
        assert_eq!(old.check_unchanged(&new), Ok(()));
        let replaced = snapshot("", &["B"], "", "");
        assert_eq!(new.check_unchanged(&replaced), Err(AccountChange::Replaced));
    }

    #[test]
    fn unchecked_password_is_not_tried_if_it_may_be_the_discarded_one() {
        let (both, mut current) = (
            snapshot("a@%", &["new", "old"], "1", ""),
            snapshot("a@%", &["new"], "1", ""),
        );
        assert_eq!(both.check_unchanged(&current), Ok(()));
        current.needs_all_hashes = true;
        assert_eq!(both.check_unchanged(&current), Err(AccountChange::Replaced));
    }
}
