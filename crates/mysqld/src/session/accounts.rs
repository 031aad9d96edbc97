use std::io;

use quorate_types::Secret;

use crate::install::version::Version;
use crate::session::control::{ControlError, Session, quote};
use crate::session::password_hash;

/// The sidecar's own accounts. No other account may have `REPLICATION SLAVE` or
/// `SYSTEM_VARIABLES_ADMIN`: with them one can release commits that wait.
#[derive(Clone, Debug)]
pub struct Accounts {
    pub control: Secret,
    pub capture: Secret,
    pub clone: Secret,
    pub feed: Secret,
}

pub const CONTROL_USER: &str = "quorate";
pub const CAPTURE_USER: &str = "quorate_capture";
/// Another node's server copies this one as this user. It can do nothing else.
pub const CLONE_USER: &str = "quorate_clone";
/// Consumers log in to the feed as this user, and the feed reads in the server for them as this user.
pub const FEED_USER: &str = "quorate_feed";
/// A cluster or server that follows logs in to the feed as this user, with the same password. No server has this account.
pub const FOLLOWER_USER: &str = "quorate_follower";

/// The sidecar's accounts on every server.
pub(crate) const OWN_USERS: [&str; 4] = [CONTROL_USER, CAPTURE_USER, CLONE_USER, FEED_USER];

/// MySQL makes these accounts for itself.
pub(crate) const MYSQL_USERS: [&str; 3] = ["mysql.sys", "mysql.session", "mysql.infoschema"];

/// The server's socket, and its port on loopback, whose name is not resolved.
const HOSTS: [&str; 2] = ["localhost", "127.0.0.1"];

/// "Your password does not satisfy the current policy requirements": of `validate_password`.
const POLICY: u16 = 1819;

/// What every account says for itself, so that no global setting for accounts speaks instead. A number of
/// connections of its own is the only way past `max_user_connections`.
const OWN_TERMS: &str = "REQUIRE NONE WITH MAX_QUERIES_PER_HOUR 0 MAX_UPDATES_PER_HOUR 0 \
    MAX_CONNECTIONS_PER_HOUR 0 MAX_USER_CONNECTIONS 100000 PASSWORD EXPIRE NEVER ACCOUNT UNLOCK \
    PASSWORD HISTORY 0 PASSWORD REUSE INTERVAL 0 DAY PASSWORD REQUIRE CURRENT OPTIONAL \
    FAILED_LOGIN_ATTEMPTS 0 PASSWORD_LOCK_TIME 0";

/// What control does: no SHUTDOWN, since only a signal of ours ends a server. Only with TRIGGER it sees triggers. The
/// second line changes tables.
const CONTROL_PRIVILEGES: &str = "SELECT, \
    CREATE, ALTER, DROP, INDEX, INSERT, UPDATE, DELETE, REFERENCES, RELOAD, PROCESS, EVENT, REPLICATION SLAVE, \
    REPLICATION CLIENT, BACKUP_ADMIN, BINLOG_ADMIN, CLONE_ADMIN, CONNECTION_ADMIN, LOCK TABLES, \
    REPLICATION_APPLIER, REPLICATION_SLAVE_ADMIN, ROLE_ADMIN, SESSION_VARIABLES_ADMIN, SYSTEM_USER, \
    SYSTEM_VARIABLES_ADMIN, TABLE_ENCRYPTION_ADMIN, XA_RECOVER_ADMIN, SHOW VIEW, TRIGGER";

impl Accounts {
    pub(crate) fn password(&self, user: &str) -> Option<&Secret> {
        match user {
            CONTROL_USER => Some(&self.control),
            CAPTURE_USER => Some(&self.capture),
            CLONE_USER => Some(&self.clone),
            FEED_USER => Some(&self.feed),
            _ => None,
        }
    }

    /// Gives the accounts of a primary these passwords again, and with them those of all its replicas.
    ///
    /// # Errors
    /// If the account of `session` may not do it.
    pub async fn restore(&self, session: &mut Session) -> Result<(), ControlError> {
        let version = session.identity().await?.version;
        let by_text = |password: &Secret| Ok(format!("BY {}", quote(password.expose())));
        match run_all(session, self.statements(version, by_text)).await {
            Err(error) if error.server_code() == Some(POLICY) => {
                run_all(session, self.statements(version, by_hash)).await
            }
            made => made,
        }
    }

    /// Makes the accounts, or gives them these passwords again, without a trace in the binlog: for
    /// `--init-file`, which a server runs before it lets anybody in, also if it is read-only. A server writes a
    /// statement that fails into its log, so this one holds no password.
    pub fn script(&self, version: Version) -> io::Result<String> {
        Ok(as_script(self.statements(version, by_hash)?))
    }

    /// Gives the script for data that another cluster had: its passwords end, those too that it was about to drop.
    ///
    /// # Errors
    /// If the system gives no random bytes.
    pub fn script_for_new_cluster(&self, version: Version) -> io::Result<String> {
        let mut statements = self.statements(version, by_hash)?;
        let accounts = accounts(version).into_iter();
        statements.extend(
            accounts.map(|(account, ..)| format!("ALTER USER {account} DISCARD OLD PASSWORD")),
        );
        Ok(as_script(statements))
    }

    /// Gives the script for accounts that are there, whose passwords stay: they get what this release needs.
    #[must_use]
    pub fn upkeep(version: Version) -> String {
        let mut statements = Vec::new();
        for (account, _, privileges) in accounts(version) {
            statements.extend([
                format!("ALTER USER IF EXISTS {account} {OWN_TERMS}"),
                format!("GRANT {privileges} ON *.* TO {account}"),
            ]);
        }
        as_script(statements)
    }

    /// `identified` gives what follows IDENTIFIED for a password.
    fn statements(
        &self,
        version: Version,
        identified: impl Fn(&Secret) -> io::Result<String>,
    ) -> io::Result<Vec<String>> {
        let mut statements = Vec::new();
        for (account, user, privileges) in accounts(version) {
            let password = self.password(user).expect("each of them has one");
            let password = identified(password)?;
            statements.extend([
                // An empty password may be against a policy too.
                format!("CREATE USER IF NOT EXISTS {account} IDENTIFIED {password}"),
                format!("ALTER USER {account} IDENTIFIED {password} {OWN_TERMS}"),
                format!("GRANT {privileges} ON *.* TO {account}"),
            ]);
        }
        Ok(statements)
    }
}

/// Lists each account in quotes, its user, and what it may do.
fn accounts(version: Version) -> Vec<(String, &'static str, String)> {
    // To keep the definers of events: one privilege became two.
    let definer = if version < Version::new(8, 2, 0) {
        "SET_USER_ID"
    } else {
        "SET_ANY_DEFINER, ALLOW_NONEXISTENT_DEFINER"
    };
    let control = format!("{CONTROL_PRIVILEGES}, {definer}");
    // Who has CONNECTION_ADMIN runs no `init_connect`, and is let in whatever `offline_mode` says.
    let capture = "REPLICATION SLAVE, REPLICATION CLIENT, CONNECTION_ADMIN";
    let clone = "BACKUP_ADMIN, CONNECTION_ADMIN";
    // Consumers have its password, so it may end nobody's session.
    let feed = "SELECT, SHOW VIEW, REPLICATION CLIENT";
    let users = [
        (CONTROL_USER, control.as_str(), &HOSTS[..]),
        (CAPTURE_USER, capture, &HOSTS),
        (CLONE_USER, clone, &HOSTS),
        // Not through the ports of applications.
        (FEED_USER, feed, &HOSTS[..1]),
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

/// A statement of the file is a line of it, and the first that fails ends it.
fn as_script(statements: Vec<String>) -> String {
    let lines: String = statements.into_iter().map(|sql| sql + ";\n").collect();
    format!("SET SESSION sql_log_bin=0;\nSET SESSION sql_mode='';\n{lines}")
}

fn by_hash(password: &Secret) -> io::Result<String> {
    let hash = password_hash::literal(password.expose())?;
    Ok(format!("WITH caching_sha2_password AS {hash}"))
}

async fn run_all(
    session: &mut Session,
    statements: io::Result<Vec<String>>,
) -> Result<(), ControlError> {
    for sql in statements.map_err(ControlError::Random)? {
        session.run("make the sidecar's accounts", &sql).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_for_a_server_s_log_to_quote_has_no_password() {
        let secret = |text: &str| Secret::new(text.to_owned());
        let accounts = Accounts {
            control: secret("first\nsecret"),
            capture: secret("second"),
            clone: secret("third"),
            feed: secret("fourth"),
        };
        let script = accounts.script(Version::new(8, 4, 8)).unwrap();
        for password in ["secret", "second", "third", "fourth"] {
            assert!(!script.contains(password), "{script}");
        }
        // A statement of the file is a line of it.
        assert!(script.lines().all(|line| line.ends_with(';')), "{script}");
    }
}
