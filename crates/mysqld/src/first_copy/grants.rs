use std::collections::BTreeSet;

use crate::first_copy::error::CopyError;
use crate::first_copy::link::Link;
use crate::first_copy::text::{items, split_once};
use crate::session::accounts::{MYSQL_USERS, OWN_USERS};
use crate::session::control::quote_name;

pub(crate) const GLOBAL: &str = "*.*";
/// A grant outlives its table, column or routine, and is refused so without it.
pub(crate) const NO_SUCH_OBJECT: [u16; 3] = [1054, 1146, 1305];

/// Through these a cloud's operator gets in. The roles that clouds give to customers are copied.
const CLOUD_USERS: [&str; 15] = [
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

/// A line of `SHOW GRANTS`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Grant {
    /// Privileges, or roles.
    pub(crate) items: Vec<String>,
    /// Roles are granted on nothing.
    pub(crate) on: Option<String>,
    /// Whether the account may pass it on.
    pub(crate) has_option: bool,
    /// Whether it is a partial revoke.
    pub(crate) is_revoke: bool,
}

impl Grant {
    fn parse(line: &str) -> Option<Self> {
        let (verb, rest) = line.split_once(' ')?;
        let is_revoke = verb == "REVOKE";
        let (granted, to) = split_once(rest, if is_revoke { " FROM " } else { " TO " })?;
        let (list, on) = match split_once(granted, " ON ") {
            Some((list, on)) => (list, Some(on.to_owned())),
            None => (granted, None),
        };
        Some(Self {
            items: items(list),
            on,
            has_option: split_once(to, " WITH ").is_some(),
            is_revoke,
        })
    }

    /// Runs a `SHOW GRANTS`.
    pub(crate) async fn read(link: &mut Link, sql: &str) -> Result<Vec<Self>, CopyError> {
        let what = "read an account's grants";
        let lines = link.texts(what, sql).await?;
        let grants: Option<_> = lines.iter().map(|[line]| Self::parse(line)).collect();
        grants.ok_or_else(|| link.not_understood(what))
    }

    pub(crate) fn is_global(&self) -> bool {
        self.on.as_deref() == Some(GLOBAL)
    }

    pub(crate) fn has(&self, item: &str) -> bool {
        self.items.iter().any(|one| one == item)
    }

    pub(crate) fn has_globally(&self, item: &str) -> bool {
        self.is_global() && self.has(item)
    }

    /// Gives a grant whose object is gone, or a note. It counts again when the table is created anew.
    pub(crate) async fn give_orphan(
        &self,
        target: &mut Link,
        account: &str,
    ) -> Result<Option<String>, CopyError> {
        let what = "grant privileges on a table that is gone";
        let statement = self.statement(account);
        let note = format!("{statement} is left out: its object does not exist.");
        if !self.on.as_ref().is_some_and(|on| on.starts_with('`')) {
            return Ok(Some(note));
        }
        // MySQL asks for no table if CREATE is among the privileges.
        let mut with_create = self.clone();
        with_create.items.push("CREATE".to_owned());
        match target.run(what, with_create.statement(account)).await {
            Err(error) if error.has_code(&NO_SUCH_OBJECT) => return Ok(Some(note)),
            result => result?,
        };
        if !self.has("CREATE") {
            let revoke = Self {
                items: vec!["CREATE".to_owned()],
                is_revoke: true,
                ..with_create
            };
            target.run(what, revoke.statement(account)).await?;
        }
        Ok(None)
    }

    pub(crate) fn statement(&self, account: &str) -> String {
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

/// A user or a role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Account {
    /// It is quoted as `SHOW GRANTS` quotes it.
    pub(crate) name: String,
    pub(crate) plugin: String,
    /// It is locked and has no password, so its plugin means nothing.
    pub(crate) is_role: bool,
    pub(crate) has_second_password: bool,
    pub(crate) statement: String,
    pub(crate) grants: Vec<Grant>,
}

/// The accounts of a server.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct AccountList {
    pub(crate) copied: Vec<Account>,
    /// These belong to a cloud, or the user named them.
    pub(crate) skipped: BTreeSet<String>,
}

impl AccountList {
    pub(crate) async fn read(link: &mut Link, skip: &[String]) -> Result<Self, CopyError> {
        let sql = "SELECT User, Host, plugin, account_locked = 'Y' AND authentication_string = '', \
                   JSON_CONTAINS_PATH(User_attributes, 'one', '$.additional_password') \
                   FROM mysql.user ORDER BY 1, 2";
        let mut list = Self::default();
        for [user, host, plugin, is_role, second] in link.texts("list the accounts", sql).await? {
            let name = format!("{}@{}", quote_name(&user), quote_name(&host));
            let is_named = skip.contains(&user) || skip.contains(&format!("{user}@{host}"));
            // Every server and every cluster has its own.
            if MYSQL_USERS.contains(&user.as_str()) || OWN_USERS.contains(&user.as_str()) {
                continue;
            }
            if is_named || CLOUD_USERS.contains(&user.as_str()) {
                list.skipped.insert(name);
                continue;
            }
            let create = format!("SHOW CREATE USER {name}");
            list.copied.push(Account {
                plugin,
                is_role: is_role == "1",
                has_second_password: second == "1",
                statement: link.value("read an account", &create).await?,
                grants: Grant::read(link, &format!("SHOW GRANTS FOR {name}")).await?,
                name,
            });
        }
        Ok(list)
    }
}

/// The authentication plugins that a server can use now.
pub(crate) async fn active_plugins(link: &mut Link) -> Result<BTreeSet<String>, CopyError> {
    let sql = "SELECT PLUGIN_NAME FROM information_schema.PLUGINS \
               WHERE PLUGIN_TYPE = 'AUTHENTICATION' AND PLUGIN_STATUS = 'ACTIVE'";
    link.names("list the authentication plugins", sql).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_is_written_as_it_was_read() {
        for line in [
            "GRANT SELECT (`a`, `b`), INSERT ON `x TO y`.`t` TO `u WITH `@`%`",
            "GRANT EXECUTE ON PROCEDURE `s`.`p` TO `u WITH `@`%` WITH GRANT OPTION",
            "GRANT `r ON `@`%`, `s`@`%` TO `u WITH `@`%` WITH ADMIN OPTION",
            "REVOKE INSERT ON `mysql`.* FROM `u WITH `@`%`",
        ] {
            assert_eq!(Grant::parse(line).unwrap().statement("`u WITH `@`%`"), line);
        }
    }
}
