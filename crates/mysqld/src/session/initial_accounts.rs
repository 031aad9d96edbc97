//! Creates the first database and accounts of a new cluster, and records its initialization.

use quorate_types::{Gtid, Secret};

use crate::session::admin::{AdminSession, AdminSessionError, SYSTEM_SCHEMAS, quote, quote_name};
use crate::session::new_account::grant_target;

/// The privileges with which an account could release or bypass the wait for a majority.
const UNSAFE_PRIVILEGES: &str =
    "REPLICATION SLAVE, SYSTEM_VARIABLES_ADMIN, SESSION_VARIABLES_ADMIN, SUPER, SHUTDOWN";

/// The database and the accounts that a new cluster starts with.
#[derive(Clone, Debug, Default)]
pub struct InitialAccounts {
    pub database: Option<String>,
    /// The name and password of an account with all privileges on `database`.
    pub user: Option<(String, Secret)>,
    /// The host and password of a `root` account for remote administration.
    pub root: Option<(String, Secret)>,
}

/// An empty transaction that records a step of the initialization. Unlike a file, it is replicated,
/// cloned and backed up with the data.
#[derive(Clone, Copy, Debug)]
pub enum InitializationMarker {
    Finished = 1,
    ScriptsStarted = 2,
}

impl InitializationMarker {
    /// # Panics
    /// Never: the GTIDs are valid.
    #[must_use]
    pub fn gtid(self) -> Gtid {
        let gtid = format!("71756f72-6174-4500-8000-000000000001:{}", self as u8);
        gtid.parse().expect("the GTID is valid")
    }
}

impl InitialAccounts {
    /// Returns statements that are safe to repeat after a failure at any point.
    fn statements(&self, names_are_exact: bool) -> Vec<String> {
        let create = |account: &str, password: &Secret| {
            let password = quote(password.expose());
            format!("CREATE USER IF NOT EXISTS {account} IDENTIFIED BY {password}")
        };
        let mut statements = Vec::new();
        if let Some(database) = &self.database {
            statements.push(format!(
                "CREATE DATABASE IF NOT EXISTS {}",
                quote_name(database)
            ));
        }
        if let Some((name, password)) = &self.user {
            let account = format!("{}@'%'", quote(name));
            statements.push(create(&account, password));
            if let Some(database) = &self.database {
                let target = grant_target(database, names_are_exact);
                statements.push(format!("GRANT ALL ON {target}.* TO {account}"));
            }
        }
        if let Some((host, password)) = &self.root {
            let account = format!("root@{}", quote(host));
            statements.extend([
                create(&account, password),
                format!("GRANT ALL ON *.* TO {account} WITH GRANT OPTION"),
                format!("REVOKE {UNSAFE_PRIVILEGES} ON *.* FROM {account}"),
            ]);
        }
        statements
    }
}

impl AdminSession {
    /// Creates the accounts on the primary. This session must have all privileges.
    pub async fn create_initial_accounts(
        &mut self,
        accounts: &InitialAccounts,
    ) -> Result<(), AdminSessionError> {
        let exact = self.global_variable("partial_revokes").await?.as_deref() == Some("1");
        for sql in accounts.statements(exact) {
            self.run("create the initial accounts", &sql).await?;
        }
        Ok(())
    }

    pub async fn commit_marker(
        &mut self,
        marker: InitializationMarker,
    ) -> Result<(), AdminSessionError> {
        let set_gtid = format!("SET gtid_next = '{}'", marker.gtid());
        for sql in [&set_gtid, "BEGIN", "COMMIT", "SET gtid_next = AUTOMATIC"] {
            self.run("record the initialization", sql).await?;
        }
        Ok(())
    }

    pub async fn has_time_zones(&mut self) -> Result<bool, AdminSessionError> {
        let sql = "SELECT 1 FROM mysql.time_zone_name LIMIT 1";
        let found = self.run("read the time zone tables", sql).await?;
        Ok(!found.rows.is_empty())
    }

    pub async fn has_application_tables(&mut self) -> Result<bool, AdminSessionError> {
        let sql = format!(
            "SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS} LIMIT 1"
        );
        Ok(!self.run("list the tables", &sql).await?.rows.is_empty())
    }
}
