//! Reads the parts of a server's configuration that are not replicated, and compares those of two
//! servers.

use std::collections::{BTreeMap, BTreeSet};

use crate::session::accounts::CONTROL_USER;
use crate::session::admin::{AdminSession, AdminSessionError};
use crate::settings::options::{is_reserved_option, variable_name};
use crate::settings::shared::{is_number_or_switch, is_replica_override, is_shared_setting};

/// The settings that depend on the machine or on the server's role.
const LOCAL_SETTINGS: [&str; 6] = [
    "gtid_executed",
    "gtid_purged",
    "innodb_buffer_pool_size",
    "offline_mode",
    "report_host",
    "report_port",
];

/// The parts of a server's configuration that are not replicated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerConfiguration {
    /// The loaded plugins, such as `plugin connection_control`.
    pub extensions: BTreeSet<String>,
    /// The global variables that should be equal on all servers. Text is replaced by a checksum,
    /// because it may be a secret.
    pub settings: BTreeMap<String, String>,
    /// The variables that an operator has set. Others may differ because their defaults depend on
    /// the machine or the version.
    pub customized: BTreeSet<String>,
}

impl ServerConfiguration {
    /// Describes each difference between this server and the primary.
    #[must_use]
    pub fn differences(&self, primary: &Self) -> Vec<String> {
        let missing = primary.extensions.difference(&self.extensions);
        let extra = self.extensions.difference(&primary.extensions);
        let settings = self
            .customized
            .union(&primary.customized)
            // A promotion copies the variables of components.
            .filter(|name| !name.contains('.'))
            .filter_map(|name| {
                let (own, theirs) = (self.settings.get(name)?, primary.settings.get(name)?);
                (own != theirs).then(|| match is_checksum(own) || is_checksum(theirs) {
                    true => format!("{name} differs from the primary's"),
                    false => format!("{name} is {own}, but {theirs} on the primary"),
                })
            });
        let missing = missing.map(|name| format!("only the primary has the {name}"));
        let extra = extra.map(|name| format!("the primary does not have the {name}"));
        missing.chain(extra).chain(settings).collect()
    }
}

impl AdminSession {
    /// `options` are the operator's options for mysqld, and `ignored` the variables that may differ.
    pub async fn configuration(
        &mut self,
        options: &[String],
        ignored: &[String],
    ) -> Result<ServerConfiguration, AdminSessionError> {
        let sql = "SELECT CONCAT('plugin ', PLUGIN_NAME) FROM information_schema.PLUGINS \
                   WHERE PLUGIN_LIBRARY IS NOT NULL AND PLUGIN_STATUS = 'ACTIVE'";
        let extensions: BTreeSet<_> = self.names("list the plugins", sql).await?;
        let sql = format!(
            "SELECT VARIABLE_NAME FROM performance_schema.variables_info \
             WHERE VARIABLE_SOURCE = 'DYNAMIC' AND SET_USER <> '{CONTROL_USER}'"
        );
        let mut customized = self.names("list the changed settings", &sql).await?;
        customized.extend(options.iter().map(|option| variable_name(option)));
        let ignored: Vec<_> = ignored.iter().map(|name| variable_name(name)).collect();
        let variables = self.global_variables().await?.into_iter();
        let compared =
            variables.filter(|(name, value)| is_compared(name, value) && !ignored.contains(name));
        let settings = compared
            .map(|(name, value)| (name, without_text(value)))
            .collect();
        Ok(ServerConfiguration {
            extensions,
            settings,
            customized,
        })
    }

    /// Lists the variables whose `SET PERSIST` has no effect after a restart, because mysqld does not
    /// load them and neither the cluster nor `options` has them.
    pub async fn persisted_in_vain(
        &mut self,
        options: &[String],
    ) -> Result<BTreeSet<String>, AdminSessionError> {
        let sql = "SELECT VARIABLE_NAME FROM performance_schema.persisted_variables";
        let mut names = self.names("list the persisted settings", sql).await?;
        let is_option = |name: &str| options.iter().any(|option| variable_name(option) == name);
        names.retain(|name| !is_shared_setting(name) && !is_option(name));
        Ok(names)
    }

    async fn names(
        &mut self,
        action: &'static str,
        sql: &str,
    ) -> Result<BTreeSet<String>, AdminSessionError> {
        self.collect_rows(action, sql, |row| row.text(0)).await
    }
}

fn is_compared(name: &str, value: &str) -> bool {
    let is_path = value.starts_with('/');
    !is_path
        && !LOCAL_SETTINGS.contains(&name)
        && !is_replica_override(name)
        && !is_reserved_option(name)
}

pub(crate) fn without_text(value: String) -> String {
    match is_number_or_switch(&value) {
        true => value,
        false => format!("#{:08x}", crc32fast::hash(value.as_bytes())),
    }
}

fn is_checksum(value: &str) -> bool {
    value.starts_with('#')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(extension: &str, customized: &str, values: [&str; 3]) -> ServerConfiguration {
        let settings = ["max_connections", "init_connect", "open_files_limit"]
            .into_iter()
            .zip(values);
        ServerConfiguration {
            extensions: [extension.to_owned()].into(),
            settings: settings
                .map(|(name, value)| (name.to_owned(), without_text(value.to_owned())))
                .collect(),
            customized: [variable_name(customized)].into(),
        }
    }

    #[test]
    fn compares_what_was_set_on_either_server_and_shows_no_text() {
        let own = server("plugin a", "--loose-max-connections=5", ["5", "", "1024"]);
        let primary = server("plugin b", "init_connect", ["1000", "DO 'secret'", "4096"]);
        let expected = [
            "only the primary has the plugin b",
            "the primary does not have the plugin a",
            "init_connect differs from the primary's",
            "max_connections is 5, but 1000 on the primary",
        ];
        assert_eq!(own.differences(&primary), expected);
        assert!(primary.differences(&primary).is_empty());
    }
}
