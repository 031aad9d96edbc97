//! Two passwords for each of the sidecar's accounts, while the nodes change from one to the other.

use crate::session::accounts::{Accounts, OWN_USERS};
use crate::session::control::{ControlError, Session, pair, quote};
use crate::session::password_hash;

impl Session {
    /// Whether an account still has its password of before the last change, too.
    pub async fn keeps_old_passwords(&mut self) -> Result<bool, ControlError> {
        let sql = format!(
            "SELECT 1 FROM mysql.user WHERE User IN ({}) \
             AND JSON_CONTAINS_PATH(User_attributes, 'one', '$.additional_password') LIMIT 1",
            users()
        );
        let old = self.run("look for old passwords", &sql).await?;
        Ok(!old.rows.is_empty())
    }

    /// Whether these are the passwords of the last change. An account whose plugin is not the server's default
    /// is not judged.
    pub async fn has_newest_passwords(
        &mut self,
        accounts: &Accounts,
    ) -> Result<bool, ControlError> {
        let sql = format!(
            "SELECT User, HEX(authentication_string) FROM mysql.user \
             WHERE User IN ({}) AND plugin = 'caching_sha2_password'",
            users()
        );
        let found = self.run("look at the accounts", &sql).await?;
        Ok(found.rows.iter().all(|row| {
            let [user, made] = row.texts();
            let password = accounts.password(&user);
            password.is_some_and(|password| password_hash::is_of(password.expose(), &made))
        }))
    }

    /// Gives all accounts these passwords, and lets them keep the ones that they have, in one step.
    /// `self` is a session of an administrator on the primary.
    pub async fn add_passwords(&mut self, accounts: &Accounts) -> Result<(), ControlError> {
        let changes = self.each_account(|user| {
            let password = quote(accounts.password(user)?.expose());
            Some(format!("IDENTIFIED BY {password} RETAIN CURRENT PASSWORD"))
        });
        let sql = format!("ALTER USER {}", changes.await?);
        self.execute("give the accounts new passwords", &sql).await
    }

    /// From then on only the newest passwords count.
    pub async fn drop_old_passwords(&mut self) -> Result<(), ControlError> {
        let changes = self.each_account(|_| Some("DISCARD OLD PASSWORD".to_owned()));
        let sql = format!("ALTER USER {}", changes.await?);
        self.execute("drop the old passwords", &sql).await
    }

    /// A list for one statement, which the server carries out for all or for none.
    async fn each_account(
        &mut self,
        change: impl Fn(&str) -> Option<String>,
    ) -> Result<String, ControlError> {
        let what = "list the sidecar's accounts";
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
