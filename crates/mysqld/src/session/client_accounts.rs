//! What an account asks of those who log in to it. A server counts wrong passwords, and some accounts are locked after
//! a few (`FAILED_LOGIN_ATTEMPTS`): so whoever logs in for somebody else asks this first.

use std::cmp::Ordering;
use std::net::Ipv4Addr;

use quorate_types::Secret;

use crate::session::control::{ControlError, Session, quote};
use crate::session::password_hash;

/// The server sees all clients of the gate at this address.
const ADDRESS: Ipv4Addr = Ipv4Addr::LOCALHOST;
/// It calls them so if it resolves names.
const NAME: &str = "localhost";

const CACHING_SHA2: &str = "caching_sha2_password";
const NATIVE: &str = "mysql_native_password";

/// The account that a server gives a client of the gate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientAccount {
    pub plugin: String,
    /// The server made these of the passwords that it takes, in hex: two while the old one is retained.
    pub made: Vec<String>,
    /// Why nobody gets in, whatever the password.
    pub obstacle: Option<String>,
}

impl ClientAccount {
    /// Whether this is one of its passwords. It takes the time of a few thousand hashes.
    #[must_use]
    pub fn has(&self, password: &Secret) -> bool {
        let password = password.expose();
        self.made.iter().any(|made| match self.plugin.as_str() {
            // No password is kept as nothing.
            _ if made.is_empty() || password.is_empty() => made.is_empty() && password.is_empty(),
            CACHING_SHA2 => password_hash::is_of(password, made),
            NATIVE => password_hash::is_native_of(password, made),
            _ => false,
        })
    }
}

/// One of the accounts of a name.
#[derive(Clone, Debug, Default)]
struct Candidate {
    /// It is none if the account is for others than clients of the gate.
    nearness: Option<Nearness>,
    account: ClientAccount,
}

impl Session {
    /// The account that a client of the gate gets who calls itself `name`.
    ///
    /// # Errors
    /// If the server does not answer so.
    pub async fn client_account(&mut self, name: &str) -> Result<ClientAccount, ControlError> {
        // A change that has begun has locked the list of accounts, for which this statement waits.
        let wait = "SHOW CREATE USER CURRENT_USER()";
        self.run("wait for changes of accounts", wait).await?;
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
        let what = "look at a client's account";
        let found = self.run(what, &sql).await?;
        let mut candidates = Vec::new();
        for row in &found.rows {
            let [user, host, plugin, made] = row.texts();
            // MySQL compares names without the spaces at their end.
            if !user.is_empty() && user != name {
                continue;
            }
            let is = |column| row.text(column).as_deref() != Some("0");
            let obstacle = match plugin.as_str() {
                CACHING_SHA2 | NATIVE if is(5) => Some("the account asks for a second factor"),
                CACHING_SHA2 | NATIVE if is(6) => Some("the account is locked"),
                CACHING_SHA2 | NATIVE if is(7) => Some("its password has expired"),
                CACHING_SHA2 | NATIVE => None,
                _ => Some("the account has an authentication plugin that ports do not know"),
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

/// An SQL condition on `mysql.user`: the host, read as a `LIKE` pattern, matches connections from the gate.
pub(super) fn host_pattern_condition() -> String {
    format!(
        "Host = '' OR '{ADDRESS}' LIKE Host OR NOT @@GLOBAL.skip_name_resolve AND '{NAME}' LIKE Host"
    )
}

/// Whether a host matches connections from the gate, given the value of [`host_pattern_condition`] for it.
pub(super) fn matches_gate(host: &str, pattern_matches: bool) -> bool {
    Nearness::of(host, pattern_matches, true).is_some()
}

/// The one that the server takes.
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
            // Then the order in which they were made decides, which nobody tells.
            Some(Ordering::Equal) => {
                let obstacle = "two accounts of this name are for the same clients";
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

/// How exactly an account names the clients of the gate. The server takes the one that does it best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Nearness {
    /// An address goes before `ADDRESS/BITS`, that before `ADDRESS/MASK`, and all others come last.
    kind: u8,
    mask: u32,
    /// Bytes before the first wildcard.
    exact: usize,
    is_named: bool,
}

impl Nearness {
    /// `is_like` is what the server says of a host without a mask.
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
            // Nobody is in 0.0.0.0/0.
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

    /// MySQL 9.7.4 made it of `x`.
    const SHA2: &str = "244124303041240E063B0C5B6809287868704A1666444E180C1A5469347158716B502F4A5772\
                        7A592F78642F2F34494F5A6377572E6767787835545330672F337241334C5442";
    /// `*2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19`, of `password`.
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
        // What another plugin made says nothing.
        assert!(!has(NATIVE, &[SHA2], "x") && !has("sha256_password", &[SHA2], "x"));
        for plugin in [CACHING_SHA2, NATIVE] {
            assert!(has(plugin, &[""], "") && !has(plugin, &[""], "x"));
            assert!(!has(plugin, &[SHA2], "") && !has(plugin, &["é", "24"], "x"));
        }
        assert!(!has("", &[], ""));
    }

    /// They are in the order of a server, which `real_accounts.rs` asks for it.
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
