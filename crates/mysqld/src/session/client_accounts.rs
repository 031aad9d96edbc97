//! Looks up the account that mysqld would match for a client, and checks passwords against its
//! hashes.
//!
//! mysqld counts failed logins and can lock an account after a few (`FAILED_LOGIN_ATTEMPTS`). So
//! the proxy verifies a remembered password this way before it logs in on a client's behalf.

use std::net::{IpAddr, Ipv4Addr};

use quorate_mysql_wire::{HostPattern, Row};
use quorate_types::Secret;

use crate::session::admin::{AdminSession, AdminSessionError, quote};
use crate::session::password_hash;

const CACHING_SHA2: &str = "caching_sha2_password";
const NATIVE: &str = "mysql_native_password";

/// The client for which an account is looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientHost {
    /// A client at this address. If that is unknown, only the accounts for every host match.
    Address(Option<IpAddr>),
    /// Any client. The result has the passwords of all accounts for the user name.
    Any,
}

impl ClientHost {
    /// A client at 127.0.0.1, as which mysqld sees all clients if host restrictions are ignored.
    pub const LOOPBACK: Self = Self::Address(Some(IpAddr::V4(Ipv4Addr::LOCALHOST)));

    /// Returns whether an account's host matches this client. `matches_localhost` is whether mysqld
    /// resolves names, and the host matches the name `localhost`.
    fn matches(self, host: &str, matches_localhost: bool) -> bool {
        let Self::Address(address) = self else {
            return true;
        };
        HostPattern::parse(host).matches(address) == Some(true)
            || (matches_localhost && self == Self::LOOPBACK)
    }
}

/// The MySQL account that mysqld matches for a client that connects through the gate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientAccount {
    /// The authentication plugin. For [`ClientHost::Any`], a comma-separated list.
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
    /// Whether the account has `FAILED_LOGIN_ATTEMPTS`.
    pub locks_after_failures: bool,
}

impl ClientAccount {
    /// Returns whether `password` matches one of the account's hashes. Costs several thousand
    /// SHA-256 rounds.
    #[must_use]
    pub fn matches_password(&self, password: &Secret) -> bool {
        let password = password.expose();
        self.password_hashes.iter().any(|hash| {
            self.plugin.split(',').any(|plugin| match plugin {
                // An empty password is stored as an empty hash.
                _ if hash.is_empty() || password.is_empty() => {
                    hash.is_empty() && password.is_empty()
                }
                CACHING_SHA2 => password_hash::verify_sha2(password, hash),
                NATIVE => password_hash::verify_native(password, hash),
                _ => false,
            })
        })
    }
}

/// A row of `mysql.user` whose user name matches the client, or is anonymous.
#[derive(Clone, Debug)]
struct UserRow {
    host: String,
    has_user_name: bool,
    /// Whether mysqld resolves names, and the host matches the name `localhost`.
    matches_localhost: bool,
    account: ClientAccount,
}

/// The accounts that mysqld considers for one user name, whatever the client's address.
#[derive(Clone, Debug)]
pub struct UserAccounts(Vec<UserRow>);

impl UserAccounts {
    /// Returns the account that mysqld matches for a client that logs in through the gate. If none
    /// matches, all fields are empty.
    #[must_use]
    pub fn for_client(&self, client: ClientHost) -> ClientAccount {
        let candidates = self.0.iter().map(|row| CandidateMysqlUserRow {
            specificity: (client.matches(&row.host, row.matches_localhost))
                .then(|| AccountMatchPriority::for_host(&row.host, row.has_user_name)),
            account: row.account.clone(),
        });
        match client {
            ClientHost::Address(_) => best_match(candidates.collect()),
            ClientHost::Any => merge_passwords(candidates.collect()),
        }
    }
}

/// One of the [`UserAccounts`], ranked for a client.
#[derive(Clone, Debug, Default)]
struct CandidateMysqlUserRow {
    /// How specifically the account matches. `None` if its host does not match the client.
    specificity: Option<AccountMatchPriority>,
    account: ClientAccount,
}

impl AdminSession {
    /// Returns the user name and host of every account that mysqld currently uses for logins.
    ///
    /// It reads mysqld's in-memory list, and so waits only for the lock that a login needs too. The
    /// table `mysql.user` can be locked while logins work, and can differ from that list until
    /// `FLUSH PRIVILEGES`.
    pub async fn account_hosts(&mut self) -> Result<Vec<(String, String)>, AdminSessionError> {
        // Every account has a row, at least for `USAGE`. The column's collation ignores case, but
        // user names do not.
        let sql = "SELECT DISTINCT CAST(GRANTEE AS BINARY) FROM information_schema.USER_PRIVILEGES";
        self.collect_rows("list the accounts", sql, parse_grantee)
            .await
    }

    /// Waits until no account change is in progress. Such a change takes effect for logins before
    /// [`Self::user_accounts`] shows it.
    pub async fn wait_for_account_changes(&mut self) -> Result<(), AdminSessionError> {
        // This statement needs the ACL cache lock.
        let sql = "SHOW CREATE USER CURRENT_USER()";
        self.execute("wait for account changes in progress", sql)
            .await
    }

    /// Reads the accounts with the user name `name`, and the anonymous ones.
    pub async fn user_accounts(&mut self, name: &str) -> Result<UserAccounts, AdminSessionError> {
        let lifetime = "IFNULL(password_lifetime, @@GLOBAL.default_password_lifetime)";
        let sql = format!(
            "SELECT User, Host, plugin, HEX(authentication_string), \
             HEX(JSON_UNQUOTE(JSON_EXTRACT(User_attributes, '$.additional_password'))), \
             IFNULL(JSON_CONTAINS_PATH(User_attributes, 'one', '$.multi_factor_authentication'), 0), \
             account_locked = 'Y', password_expired = 'Y' OR \
             IFNULL({lifetime} > 0 AND password_last_changed + INTERVAL {lifetime} DAY < NOW(), 0), \
             NOT @@GLOBAL.skip_name_resolve AND 'localhost' LIKE Host, UNIX_TIMESTAMP(password_last_changed), \
             IF(ssl_type = '', '', CONCAT_WS(' ', ssl_type, HEX(ssl_cipher), HEX(x509_issuer), HEX(x509_subject))), \
             JSON_CONTAINS_PATH(User_attributes, 'one', '$.Password_locking') \
             FROM mysql.user WHERE User IN ('', {})",
            quote(name)
        );
        let action = "read a client's account";
        let found = self.run(action, &sql).await?;
        let mut rows = Vec::new();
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
            rows.push(UserRow {
                has_user_name: !user.is_empty(),
                matches_localhost: is_set(8),
                account: ClientAccount {
                    plugin,
                    password_hashes: [Some(hash), row.text(4)].into_iter().flatten().collect(),
                    denial_reason: denial_reason.map(str::to_owned),
                    name: format!("{user}@{host}"),
                    password_set_at: row.text(9).unwrap_or_default(),
                    tls_requirement: row.text(10).unwrap_or_default(),
                    locks_after_failures: row.text(11).as_deref() == Some("1"),
                },
                host,
            });
        }
        Ok(UserAccounts(rows))
    }
}

/// Splits `'user'@'host'`. mysqld escapes neither part, but a host cannot contain `@`.
fn parse_grantee(row: &Row) -> Option<(String, String)> {
    let grantee = row.text(0)?;
    let unquoted = grantee.strip_prefix('\'')?.strip_suffix('\'')?;
    let (user, host) = unquoted.rsplit_once("'@'")?;
    Some((user.to_owned(), host.to_owned()))
}

/// Combines the plugins and password hashes of all candidates.
fn merge_passwords(candidates: Vec<CandidateMysqlUserRow>) -> ClientAccount {
    let accounts = candidates.into_iter().map(|candidate| candidate.account);
    let (mut plugins, hashes): (Vec<String>, Vec<Vec<String>>) = accounts
        .map(|account| (account.plugin, account.password_hashes))
        .unzip();
    plugins.sort();
    plugins.dedup();
    ClientAccount {
        plugin: plugins.join(","),
        password_hashes: hashes.concat(),
        ..ClientAccount::default()
    }
}

/// Returns the candidate that mysqld would choose: the most specific match.
fn best_match(mut candidates: Vec<CandidateMysqlUserRow>) -> ClientAccount {
    let best = candidates.iter().filter_map(|row| row.specificity).max();
    candidates.retain(|row| best.is_some() && row.specificity == best);
    let mut account = candidates.pop().unwrap_or_default().account;
    // mysqld breaks a tie by the order of creation, which cannot be queried.
    if !candidates.is_empty() {
        let reason = "two accounts with this user name match the client equally well";
        account.denial_reason = Some(reason.to_owned());
    }
    account
}

/// How specifically an account matches a client. mysqld chooses the account with the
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
    /// Ranks a host that matches the client.
    fn for_host(host: &str, has_user_name: bool) -> Self {
        if let HostPattern::Network { mask, .. } = HostPattern::parse(host) {
            let syntax_rank = match host.split_once('/') {
                None => 3,
                Some((_, rest)) if rest.contains('.') => 1,
                Some(_) => 2,
            };
            return Self {
                syntax_rank,
                mask,
                prefix_rank: 0,
                has_user_name,
            };
        }
        let prefix_rank = match (host, host.find(['%', '_'])) {
            ("", _) => 0,
            ("%", _) => 1,
            (_, Some(at)) => at + 2,
            (_, None) => usize::MAX,
        };
        Self {
            syntax_rank: 0,
            mask: 0,
            prefix_rank,
            has_user_name,
        }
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
        let specificity =
            order.map(|(host, has_user_name)| AccountMatchPriority::for_host(host, has_user_name));
        assert!(specificity.is_sorted_by(|a, b| a > b), "{specificity:?}");

        let candidate = |host, hash| CandidateMysqlUserRow {
            specificity: Some(AccountMatchPriority::for_host(host, true)),
            account: account(CACHING_SHA2, &[hash]),
        };
        let [any, near, equal] = [("%", "1"), ("127.0.0.%", "2"), ("127.0.0._", "3")]
            .map(|(host, hash)| candidate(host, hash));
        let found = best_match(vec![any.clone(), near.clone()]);
        assert_eq!(found, near.account);
        let mut native = candidate("10.%", SHA1);
        native.account.plugin = NATIVE.to_owned();
        let merged = merge_passwords(vec![candidate("%", SHA2), native]);
        let has = |password: &str| merged.matches_password(&Secret::new(password.to_owned()));
        assert!(has("x") && has("password") && !has("other"));
        assert!(best_match(vec![near, equal, any]).denial_reason.is_some());
        assert_eq!(best_match(Vec::new()), ClientAccount::default());
    }
}
