//! Looks up the account that mysqld would match for a client, and checks passwords against its
//! hashes.
//!
//! mysqld counts failed logins and can lock an account after a few (`FAILED_LOGIN_ATTEMPTS`). So
//! the proxy verifies a remembered password this way before it logs in on a client's behalf.

use std::cmp::Ordering;
use std::net::Ipv4Addr;

use quorate_types::Secret;

use crate::session::control::{ControlError, Session, quote};
use crate::session::password_hash;

/// The address from which mysqld sees all connections that come through the gate.
const ADDRESS: Ipv4Addr = Ipv4Addr::LOCALHOST;
/// The host name of those connections if mysqld resolves names.
const NAME: &str = "localhost";

const CACHING_SHA2: &str = "caching_sha2_password";
const NATIVE: &str = "mysql_native_password";

/// The MySQL account that mysqld matches for a client that connects through the gate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientAccount {
    pub plugin: String,
    /// The account's password hashes, in hex. There are two while a secondary password is retained.
    pub made: Vec<String>,
    /// The reason why the proxy cannot log in to this account, even with the right password.
    pub obstacle: Option<String>,
}

impl ClientAccount {
    /// Returns whether `password` matches one of the account's hashes. Costs several thousand
    /// SHA-256 rounds.
    #[must_use]
    pub fn has(&self, password: &Secret) -> bool {
        let password = password.expose();
        self.made.iter().any(|made| match self.plugin.as_str() {
            // An empty password is stored as an empty hash.
            _ if made.is_empty() || password.is_empty() => made.is_empty() && password.is_empty(),
            CACHING_SHA2 => password_hash::is_of(password, made),
            NATIVE => password_hash::is_native_of(password, made),
            _ => false,
        })
    }
}

/// A row of `mysql.user` whose user name matches the client, or is anonymous.
#[derive(Clone, Debug, Default)]
struct Candidate {
    /// How specifically the account matches. `None` if its host does not match connections from the
    /// gate.
    nearness: Option<Nearness>,
    account: ClientAccount,
}

impl Session {
    /// Returns the account that mysqld matches for a client that logs in through the gate as
    /// `name`. If none matches, all fields are empty.
    ///
    /// # Errors
    /// If a query fails.
    pub async fn client_account(&mut self, name: &str) -> Result<ClientAccount, ControlError> {
        // This statement waits for the ACL cache lock, and so for any account change in progress.
        let wait = "SHOW CREATE USER CURRENT_USER()";
        self.run("wait for account changes in progress", wait).await?;
        let lifetime = "IFNULL(password_lifetime, @@GLOBAL.default_password_lifetime)";
        let sql = format!(
            "SELECT User, Host, plugin, HEX(authentication_string), \
             HEX(JSON_UNQUOTE(JSON_EXTRACT(User_attributes, '$.additional_password'))), \
             IFNULL(JSON_CONTAINS_PATH(User_attributes, 'one', '$.multi_factor_authentication'), 0), \
             account_locked = 'Y', password_expired = 'Y' OR \
             IFNULL({lifetime} > 0 AND password_last_changed + INTERVAL {lifetime} DAY < NOW(), 0), \
             {} FROM mysql.user WHERE User IN ('', {})",
            host_pattern_condition(),
            quote(name)
        );
        let what = "read a client's account";
        let found = self.run(what, &sql).await?;
        let mut candidates = Vec::new();
        for row in &found.rows {
            let [user, host, plugin, made] = row.texts();
            // The SQL comparison ignores trailing spaces, so compare the name again exactly.
            if !user.is_empty() && user != name {
                continue;
            }
            let is = |column| row.text(column).as_deref() != Some("0");
            let obstacle = match plugin.as_str() {
                CACHING_SHA2 | NATIVE if is(5) => Some("the account requires multi-factor authentication"),
                CACHING_SHA2 | NATIVE if is(6) => Some("the account is locked"),
                CACHING_SHA2 | NATIVE if is(7) => Some("the account's password has expired"),
                CACHING_SHA2 | NATIVE => None,
                _ => Some("the account uses an authentication plugin that the proxy does not support"),
            };
            candidates.push(Candidate {
                nearness: Nearness::of(&host, is(8), !user.is_empty()),
                account: ClientAccount {
                    plugin,
                    made: [Some(made), row.text(4)].into_iter().flatten().collect(),
                    obstacle: obstacle.map(str::to_owned),
                },
            });
        }
        Ok(nearest(candidates))
    }
}

/// Returns an SQL condition on `mysql.user` that is true if the host, read as a `LIKE` pattern,
/// matches connections from the gate.
pub(super) fn host_pattern_condition() -> String {
    format!(
        "Host = '' OR '{ADDRESS}' LIKE Host OR NOT @@GLOBAL.skip_name_resolve AND '{NAME}' LIKE Host"
    )
}

/// Returns whether a host matches connections from the gate, given the value of
/// [`host_pattern_condition`] for it.
pub(super) fn matches_gate(host: &str, pattern_matches: bool) -> bool {
    Nearness::of(host, pattern_matches, true).is_some()
}

/// Returns the candidate that mysqld would choose: the most specific match.
fn nearest(candidates: Vec<Candidate>) -> ClientAccount {
    let mut best: Option<(Nearness, ClientAccount)> = None;
    for Candidate { nearness, account } in candidates {
        let Some(nearness) = nearness else {
            continue;
        };
        let order = best.as_ref().map(|(known, _)| nearness.cmp(known));
        match order {
            None | Some(Ordering::Greater) => best = Some((nearness, account)),
            Some(Ordering::Less) => {}
            // mysqld breaks a tie by the order of creation, which cannot be queried.
            Some(Ordering::Equal) => {
                let obstacle = "two accounts with this user name match the client equally well";
                let unclear = ClientAccount {
                    obstacle: Some(obstacle.to_owned()),
                    ..account
                };
                best = Some((nearness, unclear));
            }
        }
    }
    best.map(|(_, account)| account).unwrap_or_default()
}

/// How specifically an account matches clients of the gate. mysqld chooses the account with the
/// greatest value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Nearness {
    /// The rank of the host's syntax: an exact address outranks `ADDRESS/BITS`, then come
    /// `ADDRESS/MASK` and all other forms.
    kind: u8,
    mask: u32,
    /// A rank that grows with the number of bytes before the first wildcard.
    exact: usize,
    is_named: bool,
}

impl Nearness {
    /// Ranks `host`, or returns `None` if it does not match the gate's address. `is_like` is the
    /// server's `LIKE` result, which applies only to hosts without a netmask.
    fn of(host: &str, is_like: bool, is_named: bool) -> Option<Self> {
        let of_address = |kind, mask| Self {
            kind,
            mask,
            exact: 0,
            is_named,
        };
        if let Some((network, rest)) = host.split_once('/') {
            let (kind, mask) = match rest.parse::<u32>() {
                Ok(bits) => {
                    let rest = 32_u32.checked_sub(bits)?;
                    (2, u32::MAX.checked_shl(rest).unwrap_or(0))
                }
                Err(_) => (1, rest.parse::<Ipv4Addr>().ok()?.to_bits()),
            };
            let network: Ipv4Addr = network.parse().ok()?;
            let is_within = ADDRESS.to_bits() & mask == network.to_bits();
            // MySQL matches no client against `0.0.0.0/0`.
            return (is_within && mask != 0).then(|| of_address(kind, mask));
        }
        if host.parse() == Ok(ADDRESS) {
            return Some(of_address(3, u32::MAX));
        }
        let exact = match (host, host.find(['%', '_'])) {
            ("", _) => 0,
            ("%", _) => 1,
            (_, Some(at)) => at + 2,
            (_, None) => usize::MAX,
        };
        is_like.then_some(Self {
            kind: 0,
            mask: 0,
            exact,
            is_named,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hash that MySQL 9.7.4 stored for the password `x`.
    const SHA2: &str = "244124303041240E063B0C5B6809287868704A1666444E180C1A5469347158716B502F4A5772\
                        7A592F78642F2F34494F5A6377572E6767787835545330672F337241334C5442";
    /// The hash `*2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19` of the password `password`, in hex.
    const SHA1: &str =
        "2A32343730433043303644454534324644313631384242393930303541444341324543394431453139";

    fn account(plugin: &str, made: &[&str]) -> ClientAccount {
        ClientAccount {
            plugin: plugin.to_owned(),
            made: made.iter().map(|made| (*made).to_owned()).collect(),
            obstacle: None,
        }
    }

    #[test]
    fn an_account_takes_its_newest_password_and_the_one_that_is_retained() {
        let has = |plugin, made: &[&str], password: &str| {
            account(plugin, made).has(&Secret::new(password.to_owned()))
        };
        assert!(has(CACHING_SHA2, &[SHA2], "x") && !has(CACHING_SHA2, &[SHA2], "X"));
        assert!(has(NATIVE, &[SHA1], "password") && !has(NATIVE, &[SHA1], "passwort"));
        let other = SHA2.replace("5442", "5441");
        assert!(has(CACHING_SHA2, &[&other, SHA2], "x"));
        assert!(!has(CACHING_SHA2, &[&other], "x"));
        // A hash from another plugin never matches.
        assert!(!has(NATIVE, &[SHA2], "x") && !has("sha256_password", &[SHA2], "x"));
        for plugin in [CACHING_SHA2, NATIVE] {
            assert!(has(plugin, &[""], "") && !has(plugin, &[""], "x"));
            assert!(!has(plugin, &[SHA2], "") && !has(plugin, &["é", "24"], "x"));
        }
        assert!(!has("", &[], ""));
    }

    /// The expected order is mysqld's, which `real_accounts.rs` checks against a real server.
    #[test]
    fn the_account_that_names_the_clients_best_is_taken() {
        let order = [
            ("127.0.0.1", true),
            ("127.0.0.1", false),
            ("127.0.0.0/24", true),
            ("127.0.0.0/8", true),
            ("127.0.0.0/255.255.0.0", true),
            ("127.0.0.0/255.0.0.0", true),
            ("127.0.%", true),
            ("127.%", true),
            ("%.1", true),
            ("%", true),
            ("%", false),
            ("", true),
        ];
        let nearness = order.map(|(host, is_named)| Nearness::of(host, true, is_named).unwrap());
        assert!(nearness.is_sorted_by(|a, b| a > b), "{nearness:?}");
        for host in [
            "10.0.0.0/8",
            "127.0.0.1/8",
            "127.0.0.0/99",
            "127.0.0.0/x",
            "0.0.0.0/0",
            "/",
        ] {
            assert_eq!(Nearness::of(host, true, true), None, "{host}");
        }
        assert_eq!(Nearness::of("localhost", false, true), None);

        let candidate = |host, made| Candidate {
            nearness: Nearness::of(host, true, true),
            account: account(CACHING_SHA2, &[made]),
        };
        let [any, near, equal] = [("%", "1"), ("127.0.0.%", "2"), ("127.0.0._", "3")]
            .map(|(host, made)| candidate(host, made));
        let found = nearest(vec![any.clone(), near.clone()]);
        assert_eq!(found, near.account);
        assert!(nearest(vec![near, equal, any]).obstacle.is_some());
        assert_eq!(nearest(Vec::new()), ClientAccount::default());
    }
}
