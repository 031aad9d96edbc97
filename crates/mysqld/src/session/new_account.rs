//! An account for an application, made on the primary so that all servers get it.

use quorate_types::Secret;

use crate::session::control::{ControlError, Session, quote, quote_name};

/// What an application logs in with.
#[derive(Clone, Debug)]
pub struct NewAccount {
    pub name: String,
    pub password: Secret,
    /// It may do anything in this one, which is made if it is missing.
    pub database: String,
}

impl Session {
    /// Makes the account, which must be new. `session` is one of an administrator.
    pub async fn create_account(&mut self, account: &NewAccount) -> Result<(), ControlError> {
        // With partial revokes a database's name in GRANT is that name, else a pattern.
        let exact = self.variable("partial_revokes").await?.as_deref() == Some("1");
        for (what, sql) in account.statements(exact) {
            self.run(what, &sql).await?;
        }
        Ok(())
    }
}

impl NewAccount {
    fn statements(&self, names_are_exact: bool) -> [(&'static str, String); 3] {
        // mysqld sees each connection of a port come from its own machine, over TCP.
        let account = format!("{}@'%'", quote(&self.name));
        let granted = match names_are_exact {
            true => self.database.clone(),
            false => self.database.replace('_', "\\_").replace('%', "\\%"),
        };
        let (database, granted) = (quote_name(&self.database), quote_name(&granted));
        let password = quote(self.password.expose());
        let create_database = format!("CREATE DATABASE IF NOT EXISTS {database}");
        let create_user = format!("CREATE USER {account} IDENTIFIED BY {password}");
        let grant = format!("GRANT ALL ON {granted}.* TO {account}");
        [
            ("make the database", create_database),
            ("make the account", create_user),
            ("let the account use the database", grant),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_text() {
        let account = NewAccount {
            name: "o'app\\".to_owned(),
            password: Secret::new("'; DROP".to_owned()),
            database: "a_b`c%".to_owned(),
        };
        let made = |exact| account.statements(exact).map(|(_, sql)| sql);
        assert_eq!(
            made(false),
            [
                "CREATE DATABASE IF NOT EXISTS `a_b``c%`",
                r"CREATE USER 'o\'app\\'@'%' IDENTIFIED BY '\'; DROP'",
                r"GRANT ALL ON `a\_b``c\%`.* TO 'o\'app\\'@'%'",
            ]
        );
        assert!(made(true)[2].contains("`a_b``c%`"));
    }
}
