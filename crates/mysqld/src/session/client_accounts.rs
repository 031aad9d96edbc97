//! Looks up the account that mysqld would match for a client, and checks passwords against its
//! hashes.
//!
//! mysqld counts failed logins and can lock an account after a few (`FAILED_LOGIN_ATTEMPTS`). So
//! the proxy verifies a remembered password this way before it logs in on a client's behalf.

use std::cmp::Ordering;
use std::net::Ipv4Addr;

use quorate_types::Secret;

use crate::session::admin::{AdminSession, AdminSessionError, quote};
use crate::session::password_hash;

/// The address from which mysqld sees all connections that come through the gate.
const GATE_ADDRESS: Ipv4Addr = Ipv4Addr::LOCALHOST;
/// The host name of those connections if mysqld resolves names.
const GATE_HOST_NAME: &str = "localhost";

const CACHING_SHA2: &str = "caching_sha2_password";
const NATIVE: &str = "mysql_native_password";

/// The MySQL account that mysqld matches for a client that connects through the gate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientAccount {
    pub plugin: String,
    /// The account's password hashes, in hex. There are two while a secondary password is retained.
    pub password_hashes: Vec<String>,
    /// The reason why the proxy cannot log in to this account, even with the right password.
    pub denial_reason: Option<String>,
    /// The account's name, as `user@host`.
    pub name: String,
    /// When the primary password was set, in seconds since the Unix epoch.
    pub password_set_at: String,
    /// The columns that store the account's `REQUIRE` clause. Empty if it has none.
    pub tls_requirement: String,
}

impl ClientAccount {
    /// Returns whether `password` matches one of the account's hashes. Costs several thousand
    /// SHA-256 rounds.
    #[must_use]
    pub fn matches_password(&self, password: &Secret) -> bool {
        let password = password.expose();
        self.password_hashes
            .iter()
            .any(|hash| match self.plugin.as_str() {
                // An empty password is stored as an empty hash.
                _ if hash.is_empty() || password.is_empty() => {
                    hash.is_empty() && password.is_empty()
                }
                CACHING_SHA2 => password_hash::verify_sha2(password, hash),
                NATIVE => password_hash::verify_native(password, hash),
                _ => false,
            })
    }
}

/// A row of `mysql.user` whose user name matches the client, or is anonymous.
#[derive(Clone, Debug, Default)]
struct CandidateMysqlUserRow {
    /// How specifically the account matches. `None` if its host does not match connections from the
    /// gate.
    specificity: Option<AccountMatchPriority>,
    account: ClientAccount,
}

impl AdminSession {
    /// Returns the account that mysqld matches for a client that logs in through the gate as
    /// `name`. If none matches, all fields are empty.
    ///
    /// # Errors
    /// If a query fails.
    pub async fn client_account(&mut self, name: &str) -> Result<ClientAccount, AdminSessionError> {
        // This statement waits for the ACL cache lock, and so for any account change in progress.
        let wait = "SHOW CREATE USER CURRENT_USER()";
        self.run("wait for account changes in progress", wait)
            .await?;
        let lifetime = "IFNULL(password_lifetime, @@GLOBAL.default_password_lifetime)";
        let sql = format!(
            "SELECT User, Host, plugin, HEX(authentication_string), \
             HEX(JSON_UNQUOTE(JSON_EXTRACT(User_attributes, '$.additional_password'))), \
             IFNULL(JSON_CONTAINS_PATH(User_attributes, 'one', '$.multi_factor_authentication'), 0), \
             account_locked = 'Y', password_expired = 'Y' OR \
             IFNULL({lifetime} > 0 AND password_last_changed + INTERVAL {lifetime} DAY < NOW(), 0), \
             {}, UNIX_TIMESTAMP(password_last_changed), \
             IF(ssl_type = '', '', CONCAT_WS(' ', ssl_type, HEX(ssl_cipher), HEX(x509_issuer), HEX(x509_subject))) \
             FROM mysql.user WHERE User IN ('', {})",
            host_pattern_condition(),
            quote(name)
        );
        let action = "read a client's account";
        let found = self.run(action, &sql).await?;
        let mut candidates = Vec::new();
        for row in &found.rows {
            let [user, host, plugin, hash] = row.texts();
            // The SQL comparison ignores trailing spaces, so compare the name again exactly.
            if !user.is_empty() && user != name {
                continue;
            }
            let is_set = |column| row.text(column).as_deref() != Some("0");
            let denial_reason = match plugin.as_str() {
                CACHING_SHA2 | NATIVE if is_set(5) => {
                    Some("the account requires multi-factor authentication")
                }
                CACHING_SHA2 | NATIVE if is_set(6) => Some("the account is locked"),
                CACHING_SHA2 | NATIVE if is_set(7) => Some("the account's password has expired"),
                CACHING_SHA2 | NATIVE => None,
                _ => Some(
                    "the account uses an authentication plugin that the proxy does not support",
                ),
            };
            candidates.push(CandidateMysqlUserRow {
                specificity: AccountMatchPriority::for_host(&host, is_set(8), !user.is_empty()),
                account: ClientAccount {
                    plugin,
                    password_hashes: [Some(hash), row.text(4)].into_iter().flatten().collect(),
                    denial_reason: denial_reason.map(str::to_owned),
                    name: format!("{user}@{host}"),
                    password_set_at: row.text(9).unwrap_or_default(),
                    tls_requirement: row.text(10).unwrap_or_default(),
                },
            });
        }
        Ok(best_match(candidates))
    }
}

/// Returns an SQL condition on `mysql.user` that is true if the host, read as a `LIKE` pattern,
/// matches connections from the gate.
pub(super) fn host_pattern_condition() -> String {
    format!(
        "Host = '' OR '{GATE_ADDRESS}' LIKE Host OR NOT @@GLOBAL.skip_name_resolve AND '{GATE_HOST_NAME}' LIKE Host"
    )
}

/// Returns whether a host matches connections from the gate, given the value of
/// [`host_pattern_condition`] for it.
pub(super) fn matches_gate(host: &str, pattern_matches: bool) -> bool {
    AccountMatchPriority::for_host(host, pattern_matches, true).is_some()
}

/// Returns the candidate that mysqld would choose: the most specific match.
fn best_match(candidates: Vec<CandidateMysqlUserRow>) -> ClientAccount {
    let mut best: Option<(AccountMatchPriority, ClientAccount)> = None;
    for CandidateMysqlUserRow {
        specificity,
        account,
    } in candidates
    {
        let Some(specificity) = specificity else {
            continue;
        };
        let order = best
            .as_ref()
            .map(|(best_so_far, _)| specificity.cmp(best_so_far));
        match order {
            None | Some(Ordering::Greater) => best = Some((specificity, account)),
            Some(Ordering::Less) => {}
            // mysqld breaks a tie by the order of creation, which cannot be queried.
            Some(Ordering::Equal) => {
                let denial_reason =
                    "two accounts with this user name match the client equally well";
                let ambiguous = ClientAccount {
                    denial_reason: Some(denial_reason.to_owned()),
                    ..account
                };
                best = Some((specificity, ambiguous));
            }
        }
    }
    best.map(|(_, account)| account).unwrap_or_default()
}

/// How specifically an account matches clients of the gate. mysqld chooses the account with the
/// greatest value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct AccountMatchPriority {
    /// The rank of the host's syntax: an exact address outranks `ADDRESS/BITS`, then come
    /// `ADDRESS/MASK` and all other forms.
    syntax_rank: u8,
    mask: u32,
    /// A rank that grows with the number of bytes before the first wildcard.
    prefix_rank: usize,
    has_user_name: bool,
}

impl AccountMatchPriority {
    /// Ranks `host`, or returns `None` if it does not match the gate's address. `pattern_matches` is the
    /// server's `LIKE` result, which applies only to hosts without a netmask.
    fn for_host(host: &str, pattern_matches: bool, has_user_name: bool) -> Option<Self> {
        let for_address = |syntax_rank, mask| Self {
            syntax_rank,
            mask,
            prefix_rank: 0,
            has_user_name,
        };
        if let Some((network, rest)) = host.split_once('/') {
            let (syntax_rank, mask) = match rest.parse::<u32>() {
                Ok(bits) => {
                    let rest = 32_u32.checked_sub(bits)?;
                    (2, u32::MAX.checked_shl(rest).unwrap_or(0))
                }
                Err(_) => (1, rest.parse::<Ipv4Addr>().ok()?.to_bits()),
            };
            let network: Ipv4Addr = network.parse().ok()?;
            let is_within = GATE_ADDRESS.to_bits() & mask == network.to_bits();
            // MySQL matches no client against `0.0.0.0/0`.
            return (is_within && mask != 0).then(|| for_address(syntax_rank, mask));
        }
        if host.parse() == Ok(GATE_ADDRESS) {
            return Some(for_address(3, u32::MAX));
        }
        let prefix_rank = match (host, host.find(['%', '_'])) {
            ("", _) => 0,
            ("%", _) => 1,
            (_, Some(at)) => at + 2,
            (_, None) => usize::MAX,
        };
        pattern_matches.then_some(Self {
            syntax_rank: 0,
            mask: 0,
            prefix_rank,
            has_user_name,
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

    fn account(plugin: &str, hashes: &[&str]) -> ClientAccount {
        ClientAccount {
            plugin: plugin.to_owned(),
            password_hashes: hashes.iter().map(|hashes| (*hashes).to_owned()).collect(),
            ..ClientAccount::default()
        }
    }

    #[test]
    fn accepts_primary_and_secondary_password() {
        let accepts = |plugin, hashes: &[&str], password: &str| {
            account(plugin, hashes).matches_password(&Secret::new(password.to_owned()))
        };
        assert!(accepts(CACHING_SHA2, &[SHA2], "x") && !accepts(CACHING_SHA2, &[SHA2], "X"));
        assert!(accepts(NATIVE, &[SHA1], "password") && !accepts(NATIVE, &[SHA1], "passwort"));
        let other = SHA2.replace("5442", "5441");
        assert!(accepts(CACHING_SHA2, &[&other, SHA2], "x"));
        assert!(!accepts(CACHING_SHA2, &[&other], "x"));
        // A hash from another plugin never matches.
        assert!(!accepts(NATIVE, &[SHA2], "x") && !accepts("sha256_password", &[SHA2], "x"));
        for plugin in [CACHING_SHA2, NATIVE] {
            assert!(accepts(plugin, &[""], "") && !accepts(plugin, &[""], "x"));
            assert!(!accepts(plugin, &[SHA2], "") && !accepts(plugin, &["é", "24"], "x"));
        }
        assert!(!accepts("", &[], ""));
    }

    /// The expected order is mysqld's, which `real_accounts.rs` checks against a real server.
    #[test]
    fn chooses_most_specific_account() {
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
        let specificity = order.map(|(host, has_user_name)| {
            AccountMatchPriority::for_host(host, true, has_user_name).unwrap()
        });
        assert!(specificity.is_sorted_by(|a, b| a > b), "{specificity:?}");
        for host in [
            "10.0.0.0/8",
            "127.0.0.1/8",
            "127.0.0.0/99",
            "127.0.0.0/x",
            "0.0.0.0/0",
            "/",
        ] {
            assert_eq!(
                AccountMatchPriority::for_host(host, true, true),
                None,
                "{host}"
            );
        }
        assert_eq!(
            AccountMatchPriority::for_host("localhost", false, true),
            None
        );

        let candidate = |host, hash| CandidateMysqlUserRow {
            specificity: AccountMatchPriority::for_host(host, true, true),
            account: account(CACHING_SHA2, &[hash]),
        };
        let [any, near, equal] = [("%", "1"), ("127.0.0.%", "2"), ("127.0.0._", "3")]
            .map(|(host, hash)| candidate(host, hash));
        let found = best_match(vec![any.clone(), near.clone()]);
        assert_eq!(found, near.account);
        assert!(best_match(vec![near, equal, any]).denial_reason.is_some());
        assert_eq!(best_match(Vec::new()), ClientAccount::default());
    }
}
