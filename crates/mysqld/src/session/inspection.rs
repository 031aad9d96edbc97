//! Reads the configuration, extensions and accounts of a server that is to become a cluster. Changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use quorate_mysql_wire::Row;

use crate::install::version::Version;
use crate::session::accounts::{NODE_USERS, RESERVED_USERS};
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
    /// The variables in the server's `mysqld-auto.cnf`, whose values there may be outdated or pending.
    pub persisted: BTreeSet<String>,
    /// The library of each active plugin that is not built in, by the plugin's name in lower case.
    pub plugins: BTreeMap<String, String>,
    pub has_native_passwords: bool,
    pub components: Vec<String>,
    /// The status of the keyring component, such as `Component_name` and `Data_file`.
    pub keyring: BTreeMap<String, String>,
    /// The accounts and roles, apart from those of MySQL and of a node.
    pub accounts: Vec<ServerAccount>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerAccount {
    pub user: String,
    pub host: String,
    pub plugin: String,
    pub has_password: bool,
    pub is_locked: bool,
    /// The kind of its `REQUIRE` clause: `ANY`, `X509`, `SPECIFIED` or nothing.
    pub tls_requirement: String,
    pub default_roles: String,
}

/// The files of a server that its data directory may not contain, and the size of all files.
#[derive(Clone, Debug, Default)]
pub struct ServerFiles {
    /// The paths of the undo tablespaces, which may be relative to the data directory.
    pub undo_tablespaces: Vec<String>,
    pub bytes: u64,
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

    /// Returns the name and the library of each plugin that every node has to load.
    pub(crate) fn kept_plugins(&self) -> impl Iterator<Item = (&String, &String)> {
        let is_managed = |name: &str| MANAGED_PLUGINS.iter().any(|it| name.starts_with(it));
        self.plugins
            .iter()
            .filter(move |(name, _)| !is_managed(name))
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
        let persisted = "SELECT VARIABLE_NAME FROM performance_schema.persisted_variables";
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
            persisted: self
                .collect_rows("list the persisted options", persisted, first_column)
                .await?,
            plugins,
            has_native_passwords,
            components: self
                .collect_rows("list the components", components, first_column)
                .await?,
            keyring: self
                .collect_rows("read the keyring's status", keyring, text_pair)
                .await?,
            accounts: self.server_accounts().await?,
        })
    }

    async fn server_accounts(&mut self) -> Result<Vec<ServerAccount>, AdminSessionError> {
        let sql = "SELECT User, Host, plugin, LENGTH(authentication_string) > 0, account_locked, ssl_type, \
                   (SELECT GROUP_CONCAT(DEFAULT_ROLE_USER, '@', DEFAULT_ROLE_HOST ORDER BY DEFAULT_ROLE_USER, DEFAULT_ROLE_HOST) \
                   FROM mysql.default_roles r WHERE r.USER = u.User AND r.HOST = u.Host) FROM mysql.user u ORDER BY User, Host";
        let parse = |row: &Row| {
            let [
                user,
                host,
                plugin,
                has_password,
                locked,
                tls_requirement,
                default_roles,
            ] = row.texts();
            let is_internal = NODE_USERS
                .iter()
                .chain(&RESERVED_USERS)
                .any(|it| *it == user);
            (!is_internal).then_some(ServerAccount {
                user,
                host,
                plugin,
                has_password: has_password == "1",
                is_locked: locked == "Y",
                tls_requirement,
                default_roles,
            })
        };
        self.collect_rows("list the accounts", sql, parse).await
    }

    pub async fn describe_files(&mut self) -> Result<ServerFiles, AdminSessionError> {
        /// The account may not list the binlog, or the server has none.
        const NO_BINLOG_LIST: [u16; 2] = [1227, 1381];
        let action = "list the server's files";
        let undo = "SELECT FILE_NAME FROM information_schema.FILES WHERE FILE_TYPE = 'UNDO LOG' ORDER BY 1";
        let sizes = "SELECT SUM(FILE_SIZE) FROM information_schema.INNODB_TABLESPACES \
                     UNION ALL SELECT @@innodb_redo_log_capacity \
                     UNION ALL SELECT SUM(TOTAL_EXTENTS * EXTENT_SIZE) FROM information_schema.FILES \
                     WHERE TABLESPACE_NAME = 'innodb_system'";
        let mut sizes: Vec<u64> = self
            .collect_rows(action, sizes, |row| row.text(0)?.parse().ok())
            .await?;
        let binlogs = self.run_ignoring(&NO_BINLOG_LIST, action, "SHOW BINARY LOGS");
        let binlogs = binlogs.await?.into_iter().flat_map(|result| result.rows);
        sizes.extend(binlogs.filter_map(|row| row.text(1)?.parse::<u64>().ok()));
        Ok(ServerFiles {
            undo_tablespaces: self.collect_rows(action, undo, |row| row.text(0)).await?,
            bytes: sizes.into_iter().sum(),
        })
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
