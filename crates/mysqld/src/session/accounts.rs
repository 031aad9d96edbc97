//! The MySQL accounts that a node uses on its server: their names, their privileges, and the SQL
//! that creates them.

use std::io;

use quorate_types::Secret;

use crate::install::version::Version;
pub use crate::session::admin::CONTROL_USER;
use crate::session::admin::{AdminSession, AdminSessionError, comma_list, quote};
use crate::session::password_hash::{self, HashFormat};

/// The passwords of the node's MySQL accounts. No other account should have `REPLICATION SLAVE` or
/// `SYSTEM_VARIABLES_ADMIN`, because either privilege can release commits that are waiting for an
/// ACK.
#[derive(Clone, Debug)]
pub struct InternalAccountPasswords {
    pub control: Secret,
    pub capture: Secret,
    pub clone: Secret,
    pub feed: Secret,
}

/// The MySQL user with which capture reads the primary's binlog as a semi-sync replica.
pub const CAPTURE_USER: &str = "quorate_capture";
/// The MySQL user with which another node's server clones this one. It has only the privileges that
/// a clone needs.
pub const CLONE_USER: &str = "quorate_clone";
/// The user with which binlog consumers log in to the feed. The feed also runs their queries on
/// mysqld as this user.
pub const FEED_USER: &str = "quorate_feed";
/// The user with which a following cluster or server logs in to the feed. It shares the password of
/// [`FEED_USER`], and does not exist in mysqld.
pub const FOLLOWER_USER: &str = "quorate_follower";

/// The MySQL users that the node creates on every server.
pub const NODE_USERS: [&str; 4] = [CONTROL_USER, CAPTURE_USER, CLONE_USER, FEED_USER];

/// MySQL's reserved system users.
pub const RESERVED_USERS: [&str; 3] = ["mysql.sys", "mysql.session", "mysql.infoschema"];

/// The host parts of the node's accounts: the Unix socket, and loopback TCP without name
/// resolution.
const ACCOUNT_HOSTS: [&str; 2] = ["localhost", "127.0.0.1"];

/// The first version with [`HashFormat::VARIABLE`].
const PBKDF2_SINCE: Version = Version::new(9, 7, 0);

/// The `validate_password` error "Your password does not satisfy the current policy requirements".
const PASSWORD_POLICY_ERROR: u16 = 1819;

/// Explicit options for the node's accounts, so that global defaults such as password expiry never
/// apply to them. A per-account connection limit is the only way to override
/// `max_user_connections`.
const ACCOUNT_OPTIONS: &str = "REQUIRE NONE WITH MAX_QUERIES_PER_HOUR 0 MAX_UPDATES_PER_HOUR 0 \
    MAX_CONNECTIONS_PER_HOUR 0 MAX_USER_CONNECTIONS 100000 PASSWORD EXPIRE NEVER ACCOUNT UNLOCK \
    PASSWORD HISTORY 0 PASSWORD REUSE INTERVAL 0 DAY PASSWORD REQUIRE CURRENT OPTIONAL \
    FAILED_LOGIN_ATTEMPTS 0 PASSWORD_LOCK_TIME 0";

/// The privileges of [`CONTROL_USER`]. `SHUTDOWN` is left out, because the node stops mysqld only
/// by signals. `TRIGGER` is needed to see triggers, and the DDL and DML privileges are for online
/// schema changes.
const CONTROL_PRIVILEGES: &str = "SELECT, \
    CREATE, ALTER, DROP, INDEX, INSERT, UPDATE, DELETE, REFERENCES, RELOAD, PROCESS, EVENT, REPLICATION SLAVE, \
    REPLICATION CLIENT, BACKUP_ADMIN, BINLOG_ADMIN, CLONE_ADMIN, CONNECTION_ADMIN, LOCK TABLES, \
    REPLICATION_APPLIER, REPLICATION_SLAVE_ADMIN, ROLE_ADMIN, SESSION_VARIABLES_ADMIN, SYSTEM_USER, \
    SYSTEM_VARIABLES_ADMIN, TABLE_ENCRYPTION_ADMIN, XA_RECOVER_ADMIN, SHOW VIEW, TRIGGER, \
    CREATE TEMPORARY TABLES";

impl InternalAccountPasswords {
    pub(crate) fn password(&self, user: &str) -> Option<&Secret> {
        match user {
            CONTROL_USER => Some(&self.control),
            CAPTURE_USER => Some(&self.capture),
            CLONE_USER => Some(&self.clone),
            FEED_USER => Some(&self.feed),
            _ => None,
        }
    }

    /// Resets the node's accounts to these passwords on a primary, from which the change replicates
    /// to all replicas.
    ///
    /// # Errors
    /// If the account of `session` does not have the required privileges.
    pub async fn restore(&self, session: &mut AdminSession) -> Result<(), AdminSessionError> {
        let version = session.identity().await?.version;
        let plaintext_clause = |password: &Secret| Ok(format!("BY {}", quote(password.expose())));
        match run_all(session, self.statements(version, plaintext_clause)).await {
            Err(error) if error.server_code() == Some(PASSWORD_POLICY_ERROR) => {
                let format = session.hash_format().await?;
                let clause = |password: &Secret| hashed_clause(password, format);
                run_all(session, self.statements(version, clause)).await
            }
            result => result,
        }
    }

    /// Returns an `--init-file` script that creates the accounts or resets their passwords, without
    /// writing to the binlog.
    ///
    /// mysqld runs the script before it accepts connections, even if it is read-only. The script
    /// contains only password hashes, because mysqld writes a failing statement to its error log.
    pub fn init_script(&self, version: Version) -> io::Result<String> {
        Ok(format_init_file(self.hashed_statements(version)?))
    }

    /// Like [`Self::init_script`], for data that came from another cluster. Also discards secondary
    /// passwords, so that no password of the old cluster remains valid.
    ///
    /// # Errors
    /// If random bytes for the password salts cannot be read.
    pub fn script_for_new_cluster(&self, version: Version) -> io::Result<String> {
        let mut statements = self.hashed_statements(version)?;
        let accounts = account_grants(version).into_iter();
        statements.extend(
            accounts.map(|(account, ..)| format!("ALTER USER {account} DISCARD OLD PASSWORD")),
        );
        Ok(format_init_file(statements))
    }

    /// Returns a script that gives existing accounts the options and privileges that this Quorate
    /// version needs, without changing their passwords.
    #[must_use]
    pub fn upgrade_script(version: Version) -> String {
        let mut statements = Vec::new();
        for (account, _, privileges) in account_grants(version) {
            statements.extend([
                format!("ALTER USER IF EXISTS {account} {ACCOUNT_OPTIONS}"),
                format!("GRANT {privileges} ON *.* TO {account}"),
            ]);
        }
        format_init_file(statements)
    }

    /// Like [`Self::statements`], with hashes in the format that the server is configured for. A server that enforces
    /// its format treats a password in the other one as expired.
    fn hashed_statements(&self, version: Version) -> io::Result<Vec<String>> {
        let in_format =
            |format| self.statements(version, |password| hashed_clause(password, format));
        let crypt5 = in_format(HashFormat::Crypt5)?;
        if version < PBKDF2_SINCE {
            return Ok(crypt5);
        }
        let is_pbkdf2 = format!(
            "@@GLOBAL.{} = '{}'",
            HashFormat::VARIABLE,
            HashFormat::PBKDF2_NAME
        );
        let choose = |(pbkdf2, crypt5): (String, String)| match pbkdf2 == crypt5 {
            true => vec![crypt5],
            false => vec![
                format!(
                    "SET @statement = IF({is_pbkdf2}, {}, {})",
                    quote(&pbkdf2),
                    quote(&crypt5)
                ),
                "PREPARE account FROM @statement".to_owned(),
                "EXECUTE account".to_owned(),
            ],
        };
        let pairs = in_format(HashFormat::Pbkdf2)?.into_iter().zip(crypt5);
        Ok(pairs.flat_map(choose).collect())
    }

    /// Returns the statements that create or reset all accounts. `auth_clause` formats the clause
    /// after `IDENTIFIED` for a password.
    fn statements(
        &self,
        version: Version,
        auth_clause: impl Fn(&Secret) -> io::Result<String>,
    ) -> io::Result<Vec<String>> {
        let mut statements = Vec::new();
        for (account, user, privileges) in account_grants(version) {
            let password = self
                .password(user)
                .expect("every node account has a password");
            let password = auth_clause(password)?;
            statements.extend([
                // Create the account with its password, because a password policy may reject an
                // empty one.
                format!("CREATE USER IF NOT EXISTS {account} IDENTIFIED {password}"),
                format!("ALTER USER {account} IDENTIFIED {password} {ACCOUNT_OPTIONS}"),
                format!("GRANT {privileges} ON *.* TO {account}"),
            ]);
        }
        Ok(statements)
    }
}

/// Returns the quoted `'user'@'host'`, the user name and the privileges of each of the node's
/// accounts.
fn account_grants(version: Version) -> Vec<(String, &'static str, String)> {
    // Needed to preserve the definers of events. MySQL 8.2 split this privilege into two.
    let definer = if version < Version::new(8, 2, 0) {
        "SET_USER_ID"
    } else {
        "SET_ANY_DEFINER, ALLOW_NONEXISTENT_DEFINER"
    };
    let control = format!("{CONTROL_PRIVILEGES}, {definer}");
    // An account with `CONNECTION_ADMIN` skips `init_connect`, and can log in despite
    // `offline_mode`.
    let capture = "REPLICATION SLAVE, REPLICATION CLIENT, CONNECTION_ADMIN";
    let clone = "BACKUP_ADMIN, CONNECTION_ADMIN";
    // Binlog consumers know this password, so the account must not be able to kill other sessions.
    // `FLUSH_TABLES` allows the global read lock of a snapshot. `RELOAD` would also allow resetting the binlog.
    let feed = "SELECT, SHOW VIEW, REPLICATION CLIENT, FLUSH_TABLES";
    let users = [
        (CONTROL_USER, control.as_str(), &ACCOUNT_HOSTS[..]),
        (CAPTURE_USER, capture, &ACCOUNT_HOSTS),
        (CLONE_USER, clone, &ACCOUNT_HOSTS),
        // Unix socket only, so that the account cannot log in through the application ports.
        (FEED_USER, feed, &ACCOUNT_HOSTS[..1]),
    ];
    let mut accounts = Vec::new();
    for (user, privileges, hosts) in users {
        for host in hosts {
            let account = format!("{}@{}", quote(user), quote(host));
            accounts.push((account, user, privileges.to_owned()));
        }
    }
    accounts
}

/// Formats `statements` as an init file with one statement per line. mysqld stops at the first
/// statement that fails.
fn format_init_file(statements: Vec<String>) -> String {
    let lines: String = statements.into_iter().map(|sql| sql + ";\n").collect();
    format!("SET SESSION sql_log_bin=0;\nSET SESSION sql_mode='';\n{lines}")
}

impl AdminSession {
    /// Returns a text for each of the node's accounts that changes with its passwords, its options and its static privileges.
    pub async fn node_account_states(&mut self) -> Result<Vec<String>, AdminSessionError> {
        let users = comma_list(NODE_USERS.iter().map(|user| quote(user)));
        let sql = format!("SELECT * FROM mysql.user WHERE User IN ({users}) ORDER BY User, Host");
        let rows = self.run("read the node's accounts", &sql).await?.rows;
        Ok(rows.iter().map(|row| format!("{:?}", row.0)).collect())
    }

    /// Drops the node's accounts without logging that, on a temporary server that is stopped next.
    pub async fn drop_node_accounts(&mut self) -> Result<(), AdminSessionError> {
        let accounts = NODE_USERS
            .iter()
            .flat_map(|user| ACCOUNT_HOSTS.map(|host| format!("'{user}'@'{host}'")));
        let drop = format!("DROP USER IF EXISTS {}", comma_list(accounts));
        for sql in ["SET sql_log_bin=0, GLOBAL read_only=OFF", &drop] {
            self.run("drop the node's accounts", sql).await?;
        }
        Ok(())
    }

    async fn hash_format(&mut self) -> Result<HashFormat, AdminSessionError> {
        let variables = self.global_variables().await?;
        Ok(configured_format(
            variables.get(HashFormat::VARIABLE).map(String::as_str),
        ))
    }

    /// Returns whether one of the node's accounts has a hash in another format than the server is configured for.
    /// `variable` returns the value of a global variable.
    pub async fn has_outdated_hash_format(
        &mut self,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<bool, AdminSessionError> {
        let Some(name) = variable(HashFormat::VARIABLE) else {
            return Ok(false);
        };
        let sql = format!(
            "SELECT 1 FROM mysql.user WHERE User IN ({}) AND Host IN ({}) AND plugin = 'caching_sha2_password' \
             AND LEFT(authentication_string, 3) <> '{}'",
            comma_list(NODE_USERS.map(quote)),
            comma_list(ACCOUNT_HOSTS.map(quote)),
            configured_format(Some(&name)).prefix()
        );
        let found = self
            .run("read the hash format of the node's accounts", &sql)
            .await?;
        Ok(!found.rows.is_empty())
    }
}

fn configured_format(name: Option<&str>) -> HashFormat {
    match name {
        Some(HashFormat::PBKDF2_NAME) => HashFormat::Pbkdf2,
        _ => HashFormat::Crypt5,
    }
}

fn hashed_clause(password: &Secret, format: HashFormat) -> io::Result<String> {
    let hash = password_hash::hash_literal(password.expose(), format)?;
    Ok(format!("WITH caching_sha2_password AS {hash}"))
}

async fn run_all(
    session: &mut AdminSession,
    statements: io::Result<Vec<String>>,
) -> Result<(), AdminSessionError> {
    for sql in statements.map_err(AdminSessionError::Random)? {
        session
            .run("create the node's MySQL accounts", &sql)
            .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn init_script_contains_no_plaintext_password() {
        let secret = |text: &str| Secret::new(text.to_owned());
        let accounts = InternalAccountPasswords {
            control: secret("first\nsecret"),
            capture: secret("second"),
            clone: secret("third"),
            feed: secret("fourth"),
        };
        let script = accounts.init_script(Version::new(8, 4, 8)).unwrap();
        for password in ["secret", "second", "third", "fourth"] {
            assert!(!script.contains(password), "{script}");
        }
        // An init file must have one statement per line.
        assert!(script.lines().all(|line| line.ends_with(';')), "{script}");
    }
}
