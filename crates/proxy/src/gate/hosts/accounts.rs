//! Decides which users may log in through a connection from a substitute address.
//!
//! For a user name, mysqld considers the accounts with that name and the anonymous ones. If the
//! client's address and the substitute match the same ones among them, the login gets the same
//! account and the same privileges from both, whatever the order in which mysqld sorts them.

use std::collections::BTreeSet;
use std::io::Result;
use std::net::IpAddr;
use std::sync::Arc;

use quorate_mysql_wire::HostPattern;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use crate::AccountsVersion;
use crate::gate::dependencies::AccountLister;

/// The maximum length of a user name in characters.
const MAX_USER_CHARS: usize = 32;

/// A client, and the different address from which the gate connects to mysqld for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Substitution {
    /// `None` if the client's address is unknown.
    pub(super) client: Option<IpAddr>,
    pub(super) source: IpAddr,
}

#[derive(Debug, PartialEq, Eq)]
struct Account {
    /// Empty for an anonymous account.
    user: String,
    host: HostPattern,
}

impl Account {
    fn is_considered_for(&self, name: &[u8]) -> bool {
        self.user.is_empty() || self.user.as_bytes() == name
    }

    fn may_match(&self, address: Option<IpAddr>) -> bool {
        self.host.matches(address) != Some(false)
    }
}

/// The user names and hosts of all accounts of a server.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct AccountHosts(Vec<Account>);

impl AccountHosts {
    pub(super) fn new(accounts: Vec<(String, String)>) -> Self {
        let accounts = accounts.into_iter().map(|(user, host)| Account {
            user,
            host: HostPattern::parse(&host),
        });
        Self(accounts.collect())
    }

    /// Returns the accounts that may match only one of the two addresses.
    fn distinguishing(&self, substitution: Substitution) -> impl Iterator<Item = &Account> {
        self.0.iter().filter(move |account| {
            let client = account.host.matches(substitution.client);
            client.is_none() || client != account.host.matches(Some(substitution.source))
        })
    }

    /// Returns the accounts that mysqld considers for some user name together with a distinguishing
    /// account. The distinguishing accounts are among them.
    fn affected(&self, substitution: Substitution) -> impl Iterator<Item = &Account> {
        let distinguishing = self.distinguishing(substitution);
        let users: BTreeSet<&str> = distinguishing.map(|one| one.user.as_str()).collect();
        self.0.iter().filter(move |account| {
            users.contains(account.user.as_str())
                || users.contains("")
                || (account.user.is_empty() && !users.is_empty())
        })
    }

    /// Returns whether mysqld treats the two addresses alike for every user name.
    pub(super) fn is_equivalent(&self, substitution: Substitution) -> bool {
        self.distinguishing(substitution).next().is_none()
    }

    /// Returns whether every user name gets either the right account from the substitute address,
    /// or none.
    pub(super) fn is_safe(&self, substitution: Substitution) -> bool {
        let mut affected = self.affected(substitution);
        !affected.any(|account| account.may_match(Some(substitution.source)))
    }

    /// Ranks a substitute address, the best one lowest: first by the number of the client's accounts
    /// that it cannot use, and then by whether it needs a login guard.
    pub(super) fn cost(&self, substitution: Substitution) -> (usize, bool) {
        let affected = self.affected(substitution);
        let lost = affected.filter(|account| account.may_match(substitution.client));
        (lost.count(), !self.is_equivalent(substitution))
    }

    /// Returns whether mysqld treats the two addresses alike for a user name as the client sent it.
    pub(super) fn admits(&self, substitution: Substitution, name: &[u8]) -> bool {
        // mysqld converts a name from the client's character set, drops an incomplete character at
        // its end, removes quotes around it and truncates it. So accept only names that cannot turn
        // into the name of another account.
        let is_unambiguous = (name.len() <= MAX_USER_CHARS && name.iter().all(is_plain))
            || self.0.iter().any(|account| account.user.as_bytes() == name);
        let mut distinguishing = self.distinguishing(substitution);
        is_unambiguous && !distinguishing.any(|account| account.is_considered_for(name))
    }

    /// Returns whether a client at this address may have an account for the user name.
    pub(super) fn has_account(&self, client: Option<IpAddr>, name: &[u8]) -> bool {
        let mut accounts = self.0.iter();
        accounts.any(|account| account.is_considered_for(name) && account.may_match(client))
    }
}

/// Returns whether the byte is a character on its own in every client character set.
fn is_plain(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_-.".contains(byte)
}

/// The most recently listed accounts, shared by all sessions of a gate.
pub(super) struct AccountCache {
    lister: Arc<dyn AccountLister>,
    latest: watch::Sender<Arc<AccountHosts>>,
    /// When the latest successful listing began, and the version at that time. Locked during a listing.
    last_start: Mutex<Option<(Instant, Option<AccountsVersion>)>>,
}

impl AccountCache {
    pub(super) fn new(lister: Arc<dyn AccountLister>) -> Self {
        Self {
            lister,
            latest: watch::Sender::default(),
            last_start: Mutex::default(),
        }
    }

    /// Returns the accounts as of some time after the call. Concurrent callers share a listing that
    /// began after their calls.
    pub(super) async fn current(&self) -> Result<Arc<AccountHosts>> {
        self.list(false).await
    }

    /// Like [`Self::current`], but may miss a change of the last second that bypassed the binlog.
    pub(super) async fn recent(&self) -> Result<Arc<AccountHosts>> {
        self.list(true).await
    }

    async fn list(&self, may_reuse: bool) -> Result<Arc<AccountHosts>> {
        let called_at = Instant::now();
        let mut last_start = self.last_start.lock().await;
        if last_start.is_none_or(|(at, version)| {
            at <= called_at
                && !(may_reuse && AccountsVersion::is_unchanged(version, self.lister.version()))
        }) {
            let start = (Instant::now(), self.lister.version());
            let listed = Arc::new(AccountHosts::new(self.lister.list_accounts().await?));
            self.latest
                .send_if_modified(|latest| std::mem::replace(latest, listed) != *latest);
            *last_start = Some(start);
        }
        Ok(self.latest.borrow().clone())
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<AccountHosts>> {
        self.latest.subscribe()
    }

    pub(super) fn has_subscribers(&self) -> bool {
        self.latest.receiver_count() > 0
    }
}
