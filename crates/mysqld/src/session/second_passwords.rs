//! Rotates the passwords of the node's accounts with MySQL's dual passwords, so that old and new
//! passwords both work until all nodes have switched.

use crate::session::accounts::{Accounts, OWN_USERS};
use crate::session::control::{ControlError, Session, pair, quote};
use crate::session::password_hash;

impl Session {
    /// Returns whether any of the node's accounts still has a secondary password from before the
    /// last rotation.
    pub async fn keeps_old_passwords(&mut self) -> Result<bool, ControlError> {
        let sql = format!(
            "SELECT 1 FROM mysql.user WHERE User IN ({}) \
             AND JSON_CONTAINS_PATH(User_attributes, 'one', '$.additional_password') LIMIT 1",
            users()
        );
        let old = self.run("check for secondary passwords", &sql).await?;
        Ok(!old.rows.is_empty())
    }

    /// Returns whether `accounts` holds the current primary passwords of the node's accounts.
    /// Accounts that do not use `caching_sha2_password` are not checked.
    pub async fn has_newest_passwords(
        &mut self,
        accounts: &Accounts,
    ) -> Result<bool, ControlError> {
        let sql = format!(
            "SELECT User, HEX(authentication_string) FROM mysql.user \
             WHERE User IN ({}) AND plugin = 'caching_sha2_password'",
            users()
        );
        let found = self.run("read the password hashes of the node's accounts", &sql).await?;
        Ok(found.rows.iter().all(|row| {
            let [user, made] = row.texts();
            let password = accounts.password(&user);
            password.is_some_and(|password| password_hash::is_of(password.expose(), &made))
        }))
    }

    /// Atomically sets new passwords for all of the node's accounts, and retains the current ones
    /// as secondary passwords. Must run in an administrator's session on the primary.
    pub async fn add_passwords(&mut self, accounts: &Accounts) -> Result<(), ControlError> {
        let changes = self.each_account(|user| {
            let password = quote(accounts.password(user)?.expose());
            Some(format!("IDENTIFIED BY {password} RETAIN CURRENT PASSWORD"))
        });
        let sql = format!("ALTER USER {}", changes.await?);
        self.execute("set new passwords for the node's accounts", &sql).await
    }

    /// Discards the secondary passwords of the node's accounts, so that only the new ones remain
    /// valid.
    pub async fn drop_old_passwords(&mut self) -> Result<(), ControlError> {
        let changes = self.each_account(|_| Some("DISCARD OLD PASSWORD".to_owned()));
        let sql = format!("ALTER USER {}", changes.await?);
        self.execute("discard the old passwords", &sql).await
    }

    /// Builds the account list of one `ALTER USER` statement, which MySQL applies to all of the
    /// accounts or to none. `change` returns the clause for a user.
    async fn each_account(
        &mut self,
        change: impl Fn(&str) -> Option<String>,
    ) -> Result<String, ControlError> {
        let what = "list the node's accounts";
        let sql = format!(
            "SELECT User, Host FROM mysql.user WHERE User IN ({})",
            users()
        );
        let found = self.run(what, &sql).await?;
        let changes = found.rows.iter().map(|row| {
            let (user, host) = pair(row)?;
            let change = change(&user)?;
            Some(format!("{}@{} {change}", quote(&user), quote(&host)))
        });
        let changes: Option<Vec<String>> = changes.collect();
        let changes = changes.filter(|changes| !changes.is_empty());
        Ok(changes.ok_or(ControlError::Answer { what })?.join(", "))
    }
}

fn users() -> String {
    OWN_USERS.map(quote).join(", ")
}
