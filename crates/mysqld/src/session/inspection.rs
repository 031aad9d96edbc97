//! Reads the configuration, extensions and accounts of a server that is to become a cluster. Changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use quorate_mysql_wire::Row;

use crate::install::version::Version;
use crate::session::accounts::NODE_USERS;
use crate::session::admin::{AdminSession, AdminSessionError, quote, quote_name, text_pair};

/// `SHOW VARIABLES` cuts values at this length.
const SHOWN_BYTES_MAX: usize = 1024;
/// The plugins that a node loads by itself, replaces or refuses.
const MANAGED_PLUGINS: [&str; 5] = [
    "clone",
    "group_replication",
    "keyring_",
    "mysqlx",
    "rpl_semi_sync",
];

#[derive(Clone, Debug)]
pub struct ServerDescription {
    pub version: Version,
    pub variables: BTreeMap<String, String>,
    /// The variables that an option or a `SET` statement has changed. Empty without the Performance Schema.
    pub configured: BTreeSet<String>,
    /// The library of each active plugin that is not built in, by the plugin's name in lower case.
    pub plugins: BTreeMap<String, String>,
    pub has_native_passwords: bool,
    pub components: Vec<String>,
    /// The status of the keyring component, such as `Component_name` and `Data_file`.
    pub keyring: BTreeMap<String, String>,
    /// The accounts that can log in, apart from those of a node.
    pub accounts: Vec<ServerAccount>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerAccount {
    pub user: String,
    pub host: String,
    pub plugin: String,
    pub has_password: bool,
}

impl std::fmt::Display for ServerAccount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = format!("{}@{}", quote(&self.user), quote(&self.host));
        f.write_str(&name.replace(char::is_control, " "))
    }
}

impl ServerDescription {
    #[must_use]
    pub fn variable(&self, name: &str) -> &str {
        self.variables.get(name).map_or("", String::as_str)
    }

    /// Returns the libraries that every node has to load.
    pub(crate) fn plugin_libraries(&self) -> BTreeSet<&str> {
        let is_managed = |name: &str| MANAGED_PLUGINS.iter().any(|it| name.starts_with(it));
        let plugins = self.plugins.iter().filter(|(name, _)| !is_managed(name));
        plugins.map(|(_, library)| library.as_str()).collect()
    }

    pub(crate) fn belongs_to_extension(&self, variable: &str) -> bool {
        variable.contains('.') || self.plugins.keys().any(|name| variable.starts_with(name))
    }
}

impl AdminSession {
    pub async fn describe_server(&mut self) -> Result<ServerDescription, AdminSessionError> {
        let (version, mut variables) = (
            self.identity().await?.version,
            self.global_variables().await?,
        );
        for (name, value) in &mut variables {
            // The cut can fall a few bytes earlier, at the start of a character.
            if value.len() + 4 > SHOWN_BYTES_MAX && !name.contains('.') {
                let sql = format!("SELECT @@GLOBAL.{}", quote_name(name));
                let complete = self.run("read a long setting", &sql).await?.scalar();
                *value = complete.unwrap_or_default();
            }
        }
        let first_column = |row: &Row| row.text(0);
        let configured = "SELECT VARIABLE_NAME FROM performance_schema.variables_info WHERE VARIABLE_SOURCE <> 'COMPILED'";
        let plugins = "SELECT LOWER(PLUGIN_NAME), IFNULL(PLUGIN_LIBRARY, '') FROM information_schema.PLUGINS \
                       WHERE PLUGIN_STATUS = 'ACTIVE'";
        let mut plugins: BTreeMap<_, _> = self
            .collect_rows("list the plugins", plugins, text_pair)
            .await?;
        let has_native_passwords = plugins.contains_key("mysql_native_password");
        plugins.retain(|_, library| !library.is_empty());
        let components = "SELECT component_urn FROM mysql.component";
        let keyring =
            "SELECT STATUS_KEY, STATUS_VALUE FROM performance_schema.keyring_component_status";
        Ok(ServerDescription {
            version,
            variables,
            configured: self
                .collect_rows("list the configured options", configured, first_column)
                .await?,
            plugins,
            has_native_passwords,
            components: self
                .collect_rows("list the components", components, first_column)
                .await?,
            keyring: self
                .collect_rows("read the keyring's status", keyring, text_pair)
                .await?,
            accounts: self.unlocked_accounts().await?,
        })
    }

    async fn unlocked_accounts(&mut self) -> Result<Vec<ServerAccount>, AdminSessionError> {
        let sql = "SELECT User, Host, plugin, LENGTH(authentication_string) > 0 FROM mysql.user \
                   WHERE account_locked = 'N' ORDER BY User, Host";
        let parse = |row: &Row| {
            let [user, host, plugin, has_password] = row.texts();
            (!NODE_USERS.contains(&user.as_str())).then_some(ServerAccount {
                user,
                host,
                plugin,
                has_password: has_password == "1",
            })
        };
        self.collect_rows("list the accounts", sql, parse).await
    }

    /// Returns the statements that create a copy of `account` for another `host`, with its password hash and privileges.
    pub async fn statements_to_copy_account(
        &mut self,
        account: &ServerAccount,
        host: &str,
    ) -> Result<Vec<String>, AdminSessionError> {
        let action = "read the definition of an account";
        let name = |host| format!("{}@{}", quote_name(&account.user), quote_name(host));
        let (old, new) = (name(&account.host), name(host));
        self.run(
            action,
            "SET SESSION print_identified_with_as_hex=1, SESSION sql_quote_show_create=1",
        )
        .await?;
        let create = self
            .run(action, &format!("SHOW CREATE USER {old}"))
            .await?
            .scalar();
        let unexpected = || AdminSessionError::UnexpectedResponse { action };
        let clauses = create
            .as_deref()
            .and_then(|sql| sql.strip_prefix(&format!("CREATE USER {old}")));
        // MySQL does not escape the quotes in the last clause, which has the account's comment.
        let clauses = clauses.and_then(|text| text.split(" ATTRIBUTE '{").next());
        let mut statements = vec![format!(
            "CREATE USER IF NOT EXISTS {new}{}",
            clauses.ok_or_else(unexpected)?
        )];
        for row in self
            .run(action, &format!("SHOW GRANTS FOR {old}"))
            .await?
            .rows
        {
            let [grant] = row.texts();
            let (privileges, options) = grant.rsplit_once(&old).ok_or_else(unexpected)?;
            statements.push(format!("{privileges}{new}{options}"));
        }
        Ok(statements)
    }

    /// Returns the offset of the server's system time zone from UTC, in seconds, at each of these Unix times.
    pub async fn system_zone_offsets(
        &mut self,
        times: &[i64],
    ) -> Result<Vec<i32>, AdminSessionError> {
        let action = "sample the system time zone";
        let sql = format!(
            "SELECT TIMESTAMPDIFF(SECOND, utc, CONVERT_TZ(utc, '+00:00', 'SYSTEM')) FROM \
             (SELECT at, TIMESTAMP '1970-01-01 00:00:00' + INTERVAL at SECOND AS utc \
             FROM JSON_TABLE('{times:?}', '$[*]' COLUMNS (at BIGINT PATH '$')) AS times) AS instants ORDER BY at"
        );
        let offsets: Vec<_> = self
            .collect_rows(action, &sql, |row| row.text(0)?.parse().ok())
            .await?;
        match offsets.len() == times.len() {
            true => Ok(offsets),
            false => Err(AdminSessionError::UnexpectedResponse { action }),
        }
    }
}
