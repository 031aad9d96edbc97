//! Creates a MySQL account and database for an application. This runs on the primary, so that it
//! replicates to all servers.

use quorate_types::Secret;

use crate::session::admin::{AdminSession, AdminSessionError, comma_list, quote, quote_name};
use crate::session::preflight::DANGEROUS_PRIVILEGES;

/// The credentials and the database of an application account that is to be created.
#[derive(Clone, Debug)]
pub struct NewAccount {
    pub name: String,
    pub password: Secret,
    /// The database on which the account gets all privileges. It is created if it does not exist.
    pub database: String,
}

impl AdminSession {
    /// Creates an account with all of this session's privileges, except those with which a mistake can lose commits.
    pub async fn create_administrator(
        &mut self,
        name: &str,
        password: &Secret,
    ) -> Result<(), AdminSessionError> {
        let (account, password) = (format!("{}@'%'", quote(name)), quote(password.expose()));
        // `GRANT ALL` would need the unsafe privileges, which an administrator does not have.
        let sql = format!(
            "SELECT GROUP_CONCAT(PRIVILEGE_TYPE) FROM information_schema.USER_PRIVILEGES \
             WHERE REPLACE(GRANTEE, '''', '') = CURRENT_USER() AND IS_GRANTABLE = 'YES' \
             AND PRIVILEGE_TYPE NOT IN ({})",
            comma_list(DANGEROUS_PRIVILEGES.iter().copied().map(quote))
        );
        let action = "list the privileges that the logged-in account can grant";
        let privileges = self.run(action, &sql).await?.scalar();
        let privileges = privileges.ok_or(AdminSessionError::UnexpectedResponse { action })?;
        // The account is locked until it has the right privileges.
        for sql in [
            format!("CREATE USER {account} IDENTIFIED BY {password} ACCOUNT LOCK"),
            format!("GRANT {privileges} ON *.* TO {account} WITH GRANT OPTION"),
            format!("ALTER USER {account} ACCOUNT UNLOCK"),
        ] {
            self.run("create the account", &sql).await?;
        }
        Ok(())
    }

    /// Creates the account, which must not exist yet. This session must have administrator
    /// privileges.
    pub async fn create_account(&mut self, account: &NewAccount) -> Result<(), AdminSessionError> {
        // With `partial_revokes`, `GRANT` takes a database name literally. Otherwise it is a
        // pattern.
        let exact = self.global_variable("partial_revokes").await?.as_deref() == Some("1");
        for (action, sql) in account.statements(exact) {
            self.run(action, &sql).await?;
        }
        Ok(())
    }
}

impl NewAccount {
    fn statements(&self, names_are_exact: bool) -> [(&'static str, String); 3] {
        // The host is `%`, because mysqld sees every proxied client as a local TCP connection.
        let account = format!("{}@'%'", quote(&self.name));
        let database = quote_name(&self.database);
        let grant_target = grant_target(&self.database, names_are_exact);
        let password = quote(self.password.expose());
        let create_database = format!("CREATE DATABASE IF NOT EXISTS {database}");
        let create_user = format!("CREATE USER {account} IDENTIFIED BY {password}");
        let grant = format!("GRANT ALL ON {grant_target}.* TO {account}");
        [
            ("create the database", create_database),
            ("create the account", create_user),
            ("grant the account access to the database", grant),
        ]
    }
}

/// Returns the quoted name with which `GRANT` matches only `database`.
pub(super) fn grant_target(database: &str, names_are_exact: bool) -> String {
    match names_are_exact {
        true => quote_name(database),
        false => quote_name(&database.replace('_', "\\_").replace('%', "\\%")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_name_password_and_database() {
        let account = NewAccount {
            name: "o'app\\".to_owned(),
            password: Secret::new("'; DROP".to_owned()),
            database: "a_b`c%".to_owned(),
        };
        let sql_for = |exact| account.statements(exact).map(|(_, sql)| sql);
        assert_eq!(
            sql_for(false),
            [
                "CREATE DATABASE IF NOT EXISTS `a_b``c%`",
                r"CREATE USER 'o\'app\\'@'%' IDENTIFIED BY '\'; DROP'",
                r"GRANT ALL ON `a\_b``c\%`.* TO 'o\'app\\'@'%'",
            ]
        );
        assert!(sql_for(true)[2].contains("`a_b``c%`"));
    }
}
