//! Reads the accounts of a server, and parses and formats their grants.

use std::collections::BTreeSet;

use quorate_mysqld::{NODE_USERS, RESERVED_USERS};
use quorate_sql::{quote, quote_name};

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::error::InitialCopyError;
use crate::initial_copy::sql_text::{split_list, split_top_level};

pub(crate) const GLOBAL_SCOPE: &str = "*.*";
/// The errors that `GRANT` returns for a missing column, table or routine. They can occur during
/// the copy because a grant remains on the source after its object is dropped.
pub const NO_SUCH_OBJECT: [u16; 3] = [1054, 1146, 1305];

/// The administrative accounts of cloud providers, which are not copied. The roles that providers
/// grant to their customers are copied.
pub const CLOUD_USERS: [&str; 15] = [
    "rdsadmin",
    "rdsrepladmin",
    "rdsrepladmin_priv_checks_user",
    "rdsproxyadmin",
    "rdswriteforwarduser",
    "azure_superuser",
    "cloudsqladmin",
    "cloudsqlapplier",
    "cloudsqlexport",
    "cloudsqlimport",
    "cloudsqlobservabilityadmin",
    "cloudsqloneshot",
    "cloudsqlreplica",
    "ociadmin",
    "ocirpl",
];

/// One parsed line of `SHOW GRANTS` output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedGrantStatement {
    /// The granted privileges or roles.
    pub items: Vec<String>,
    /// The object in the `ON` clause, or `None` for a grant of roles.
    pub on: Option<String>,
    /// Whether the grant has `WITH GRANT OPTION` or `WITH ADMIN OPTION`.
    pub has_option: bool,
    /// Whether the line is a `REVOKE`, which `SHOW GRANTS` prints for a partial revoke.
    pub is_revoke: bool,
}

impl ParsedGrantStatement {
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        let (verb, rest) = line.split_once(' ')?;
        let is_revoke = verb == "REVOKE";
        let (granted, to) = split_top_level(rest, if is_revoke { " FROM " } else { " TO " })?;
        let (list, on) = match split_top_level(granted, " ON ") {
            Some((list, on)) => (list, Some(on.to_owned())),
            None => (granted, None),
        };
        Some(Self {
            items: split_list(list),
            on,
            has_option: split_top_level(to, " WITH ").is_some(),
            is_revoke,
        })
    }

    /// Runs the `SHOW GRANTS` statement `sql` and parses its output.
    pub(crate) async fn read(
        conn: &mut CopyConnection,
        sql: &str,
    ) -> Result<Vec<Self>, InitialCopyError> {
        let action = "read an account's grants";
        let lines = conn.query_rows(action, sql).await?;
        let grants: Option<_> = lines.iter().map(|[line]| Self::parse(line)).collect();
        grants.ok_or_else(|| conn.unexpected_result(action))
    }

    #[must_use]
    pub fn is_global(&self) -> bool {
        self.on.as_deref() == Some(GLOBAL_SCOPE)
    }

    pub(crate) fn has(&self, item: &str) -> bool {
        self.items.iter().any(|candidate| candidate == item)
    }

    pub(crate) fn has_globally(&self, item: &str) -> bool {
        self.is_global() && self.has(item)
    }

    /// Executes a grant whose object no longer exists, because it takes effect again if the table
    /// is recreated. Returns a note for the user if the grant cannot be executed.
    pub(crate) async fn grant_on_missing_object(
        &self,
        target: &mut CopyConnection,
        account: &str,
    ) -> Result<Option<String>, InitialCopyError> {
        let action = "grant privileges on a dropped table";
        let statement = self.statement(account);
        let note = format!("{statement} was skipped, because its object does not exist.");
        if !self.is_on_table() {
            return Ok(Some(note));
        }
        for statement in self.statements_for_missing_table(account) {
            match target.run(action, statement).await {
                Err(error) if error.has_code(&NO_SUCH_OBJECT) => return Ok(Some(note)),
                result => result?,
            };
        }
        Ok(None)
    }

    #[must_use]
    pub fn is_on_table(&self) -> bool {
        let on = self.on.as_deref().unwrap_or_default();
        on.starts_with('`') && on.ends_with('`') && self.items != ["PROXY"]
    }

    /// MySQL does not require the table to exist if `CREATE` is among the privileges.
    #[must_use]
    pub fn statements_for_missing_table(&self, account: &str) -> Vec<String> {
        if self.has("CREATE") || self.has("ALL PRIVILEGES") {
            return vec![self.statement(account)];
        }
        let mut with_create = self.clone();
        with_create.items.retain(|item| item != "USAGE");
        with_create.items.push("CREATE".to_owned());
        let revoke = Self {
            items: vec!["CREATE".to_owned()],
            is_revoke: true,
            ..self.clone()
        };
        vec![with_create.statement(account), revoke.statement(account)]
    }

    #[must_use]
    pub fn statement(&self, account: &str) -> String {
        let items = self.items.join(", ");
        let on = self.on.iter().map(|on| format!(" ON {on}"));
        let on: String = on.collect();
        let option = match (self.has_option, &self.on) {
            (false, _) => "",
            (true, Some(_)) => " WITH GRANT OPTION",
            (true, None) => " WITH ADMIN OPTION",
        };
        match self.is_revoke {
            true => format!("REVOKE {items}{on} FROM {account}"),
            false => format!("GRANT {items}{on} TO {account}{option}"),
        }
    }
}

/// A MySQL user or role, with its `CREATE USER` statement and its grants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AccountDefinition {
    /// The name as `user@host`, with both parts quoted as in `SHOW GRANTS` output.
    pub(crate) name: String,
    pub(crate) plugin: String,
    /// Whether the account is locked and has no password, like a role. Its authentication plugin is
    /// then irrelevant.
    pub(crate) is_role: bool,
    pub(crate) has_second_password: bool,
    pub(crate) statement: String,
    /// The statements that restore the age and the history of the password, which `statement` resets.
    pub(crate) password_statements: Vec<String>,
    pub(crate) grants: Vec<ParsedGrantStatement>,
}

impl AccountDefinition {
    /// Returns the reason why the account cannot log in to a server with these active `plugins`.
    pub(crate) fn plugin_problem(&self, plugins: &BTreeSet<String>) -> Option<String> {
        let (name, plugin) = (&self.name, &self.plugin);
        (!self.is_role && !plugins.contains(plugin)).then(|| {
            format!(
                "The account {name} authenticates with {plugin}, which is not active on the \
                 target. Run ALTER USER {name} IDENTIFIED WITH caching_sha2_password BY '...' on \
                 the source, or exclude the account with --skip-account."
            )
        })
    }
}

/// The accounts of a server, divided into those to copy and those to skip.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct AccountList {
    pub(crate) copied: Vec<AccountDefinition>,
    /// The accounts that belong to a cloud provider, or that the user excluded.
    pub(crate) skipped: BTreeSet<String>,
}

impl AccountList {
    pub(crate) async fn read(
        conn: &mut CopyConnection,
        skip: &[String],
    ) -> Result<Self, InitialCopyError> {
        let sql = "SELECT User, Host, plugin, account_locked = 'Y' AND authentication_string = '', \
                   JSON_CONTAINS_PATH(User_attributes, 'one', '$.additional_password'), password_last_changed \
                   FROM mysql.user ORDER BY 1, 2";
        let mut list = Self::default();
        for [user, host, plugin, is_role, second, changed_at] in
            conn.query_rows("list the accounts", sql).await?
        {
            let name = format!("{}@{}", quote_name(&user), quote_name(&host));
            let is_excluded = skip.contains(&user) || skip.contains(&format!("{user}@{host}"));
            // Every server has its own MySQL system accounts, and every cluster has its own Quorate
            // accounts.
            if RESERVED_USERS.contains(&user.as_str()) || NODE_USERS.contains(&user.as_str()) {
                continue;
            }
            if is_excluded || CLOUD_USERS.contains(&user.as_str()) {
                list.skipped.insert(name);
                continue;
            }
            let create = format!("SHOW CREATE USER {name}");
            list.copied.push(AccountDefinition {
                plugin,
                is_role: is_role == "1",
                has_second_password: second == "1",
                password_statements: password_statements(conn, &user, &host, &changed_at).await?,
                statement: conn
                    .query_value("read an account's definition", &create)
                    .await?,
                grants: ParsedGrantStatement::read(conn, &format!("SHOW GRANTS FOR {name}"))
                    .await?,
                name,
            });
        }
        Ok(list)
    }
}

async fn password_statements(
    conn: &mut CopyConnection,
    user: &str,
    host: &str,
    changed_at: &str,
) -> Result<Vec<String>, InitialCopyError> {
    let (user, host) = (quote(user), quote(host));
    let is_account = format!("User = {user} AND Host = {host}");
    let mut statements = vec![
        format!(
            "UPDATE mysql.user SET password_last_changed = NULLIF({}, '') WHERE {is_account}",
            quote(changed_at)
        ),
        format!("DELETE FROM mysql.password_history WHERE {is_account}"),
    ];
    let sql = format!(
        "SELECT Password_timestamp, HEX(Password) FROM mysql.password_history WHERE {is_account}"
    );
    for [at, hash] in conn.query_rows("read a password history", &sql).await? {
        statements.push(format!(
            "INSERT INTO mysql.password_history (User, Host, Password_timestamp, Password) \
             VALUES ({user}, {host}, {}, UNHEX({}))",
            quote(&at),
            quote(&hash)
        ));
    }
    Ok(statements)
}

/// Returns the names of the authentication plugins that are active on a server.
pub(crate) async fn active_plugins(
    conn: &mut CopyConnection,
) -> Result<BTreeSet<String>, InitialCopyError> {
    let sql = "SELECT PLUGIN_NAME FROM information_schema.PLUGINS \
               WHERE PLUGIN_TYPE = 'AUTHENTICATION' AND PLUGIN_STATUS = 'ACTIVE'";
    conn.query_names("list the authentication plugins", sql)
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grant_lines_round_trip() {
        for line in [
            "GRANT SELECT (`a`, `b`), INSERT ON `x TO y`.`t` TO `u WITH `@`%`",
            "GRANT EXECUTE ON PROCEDURE `s`.`p` TO `u WITH `@`%` WITH GRANT OPTION",
            "GRANT `r ON `@`%`, `s`@`%` TO `u WITH `@`%` WITH ADMIN OPTION",
            "REVOKE INSERT ON `mysql`.* FROM `u WITH `@`%`",
        ] {
            assert_eq!(
                ParsedGrantStatement::parse(line)
                    .unwrap()
                    .statement("`u WITH `@`%`"),
                line
            );
        }
    }
}
