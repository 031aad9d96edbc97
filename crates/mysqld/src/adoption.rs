//! Derives a node's mysqld options from the variables and plugins of an existing server.

pub(crate) mod application_changes;
pub(crate) mod comparison;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::install::version::Version;
use crate::session::inspection::ServerDescription;
use crate::settings::MysqldSettings;
use crate::settings::option_values::{is_same_value, option_value};
use crate::settings::options::{conflicts_with_quorate, is_reserved_option};
use crate::settings::rules::RULES;
use crate::settings::shared::{is_secret_setting, is_shared_setting};

/// The variables that decide the meaning of data. They are kept even with their defaults, which depend on the build.
const ALWAYS_KEPT: [&str; 4] = [
    "character_set_server",
    "collation_server",
    "lower_case_table_names",
    "sql_mode",
];
/// The variables that are kept unless they have these defaults. MySQL does not report the origin of the first group, and
/// counts the second as configured because the inspecting session sets them.
const KEPT_UNLESS: [(&str, &str); 20] = [
    ("character_set_filesystem", "binary"),
    ("core_file", "OFF"),
    ("default_storage_engine", "InnoDB"),
    ("default_tmp_storage_engine", "InnoDB"),
    ("enable_cascade_triggers", "OFF"),
    ("enable_secondary_engine_statistics", "ON"),
    ("innodb_data_file_path", "ibdata1:12M:autoextend"),
    ("innodb_page_size", "16384"),
    ("lc_time_names", "en_US"),
    ("max_delayed_threads", "20"),
    ("read_only", "OFF"),
    // The second group.
    ("autocommit", "ON"),
    ("completion_type", "NO_CHAIN"),
    ("group_concat_max_len", "1024"),
    ("lc_messages", "en_US"),
    ("lock_wait_timeout", "31536000"),
    ("max_execution_time", "0"),
    ("transaction_isolation", "REPEATABLE-READ"),
    ("transaction_read_only", "OFF"),
    ("wait_timeout", "28800"),
];
/// The variables that only `SET` can change, with their defaults.
const WITHOUT_OPTION: [(&str, &str); 17] = [
    ("default_collation_for_utf8mb4", "utf8mb4_0900_ai_ci"),
    ("foreign_key_checks", "ON"),
    ("keyring_operations", "ON"),
    ("max_insert_delayed_threads", "20"),
    ("profiling", "OFF"),
    ("rbr_exec_mode", "STRICT"),
    ("sql_auto_is_null", "OFF"),
    ("sql_big_selects", "ON"),
    ("sql_buffer_result", "OFF"),
    ("sql_log_off", "OFF"),
    ("sql_notes", "ON"),
    ("sql_quote_show_create", "ON"),
    ("sql_safe_updates", "OFF"),
    ("sql_select_limit", "18446744073709551615"),
    ("sql_warnings", "OFF"),
    ("unique_checks", "ON"),
    ("skip_external_locking", "ON"),
];
/// The variables that follow from others. The caller handles the time zone.
const DERIVED: [&str; 8] = [
    "character_set_client",
    "character_set_connection",
    "character_set_database",
    "character_set_results",
    "collation_connection",
    "collation_database",
    "gtid_purged",
    "time_zone",
];
const REPLICATION_PREFIXES: [&str; 17] = [
    "binlog_expire",
    "binlog_group_commit",
    "expire_logs",
    "group_replication",
    "init_replica",
    "init_slave",
    "log_slave_updates",
    "master_",
    "max_binlog_size",
    "max_relay_log",
    "relay_log",
    "replica_",
    "report_",
    "skip_slave_start",
    "slave_",
    "sql_replica_",
    "sql_slave_",
];
const PATH_SUFFIXES: [&str; 9] = [
    "_ca",
    "_cert",
    "_crl",
    "_directory",
    "_file",
    "_key",
    "_data",
    "dir",
    "path",
];
const SIZED_BY_THE_NODE: [&str; 2] = ["innodb_buffer_pool_size", "innodb_redo_log_capacity"];
/// The connections that a node keeps for itself.
const NODE_CONNECTIONS: u64 = 20;

/// An option of the server that the nodes do not get as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ChangedOption {
    pub name: String,
    pub reason: String,
}

#[derive(Debug, Default)]
pub struct AdoptedOptions {
    /// The value for `mysqld.extra`.
    pub extra: Vec<String>,
    /// The size of the buffer pool, if the server has configured one.
    pub buffer_pool_bytes: Option<u64>,
    pub changed: Vec<ChangedOption>,
    /// The value that each variable should have in the cluster, unless the node manages it or `changed` says that it is dropped.
    pub(crate) expected: BTreeMap<String, String>,
}

impl AdoptedOptions {
    #[must_use]
    pub fn from_server(server: &ServerDescription) -> Self {
        let mut options = Self::default();
        for library in BTreeSet::from_iter(server.kept_plugins().map(|(_, library)| library)) {
            options.extra.push(format!("--plugin-load-add={library}"));
        }
        if server.has_native_passwords && server.version >= Version::new(8, 4, 0) {
            options
                .extra
                .push("--loose-mysql-native-password=ON".to_owned());
        }
        let (kept_unless, without_option) =
            (BTreeMap::from(KEPT_UNLESS), BTreeMap::from(WITHOUT_OPTION));
        let is_dedicated = server.variable("innodb_dedicated_server") == "ON";
        let argv = MysqldSettings::new(0, 0, Default::default()).argv(server.version, "".as_ref());
        let own_options = Vec::from_iter(argv.iter().map(|it| it.to_string_lossy().into_owned()));
        for (name, value) in &server.variables {
            let name = name.as_str();
            let is_kept = match kept_unless.get(name).or(without_option.get(name)) {
                // Without an option, the first node would use the persisted value.
                _ if server.persisted.contains(name) => true,
                Some(default) => value != default,
                // The node's own default would override the size that mysqld computes.
                None if name == "innodb_buffer_pool_size" && is_dedicated => true,
                None => ALWAYS_KEPT.contains(&name) || server.configured.contains(name),
            };
            match is_kept {
                _ if DERIVED.contains(&name) => {}
                true => options.add(name, value, server.belongs_to_extension(name)),
                false => options.add_default(name, value, &own_options),
            }
        }
        let zone = server.variable("time_zone");
        if zone != "SYSTEM" || server.persisted.contains("time_zone") {
            options.extra.push(format!("--default-time-zone={zone}"));
        }
        options
            .expected
            .insert("time_zone".to_owned(), zone.to_owned());
        options
    }

    /// Records what becomes of a variable that has MySQL's default, given the options that every node passes.
    fn add_default(&mut self, name: &str, value: &str, own_options: &[String]) {
        let is_droppable = reason_to_drop(name, value).is_some();
        let is_overridden = match RULES.iter().find(|rule| rule.name == name) {
            Some(rule) if rule.value.is_empty() => !rule.accepts(value),
            Some(rule) => !is_same_value(rule.value, value),
            None if SIZED_BY_THE_NODE.contains(&name) => true,
            None if is_droppable && name != "secure_file_priv" => false,
            None => option_value(own_options, name).is_some_and(|own| !is_same_value(&own, value)),
        };
        if is_overridden {
            self.changed.push(ChangedOption {
                name: name.to_owned(),
                reason: "Quorate replaces MySQL's default".to_owned(),
            });
        } else if !is_droppable {
            self.expected.insert(name.to_owned(), value.to_owned());
        }
    }

    fn add(&mut self, name: &str, value: &str, is_of_extension: bool) {
        let (mut kept, mut reason) = (Some(value.to_owned()), None);
        match (name, value.parse::<u64>()) {
            ("innodb_buffer_pool_size", Ok(bytes)) => {
                (self.buffer_pool_bytes, kept) = (Some(bytes), None);
                reason = Some("moved to the key mysqld.buffer_pool".to_owned());
            }
            ("max_connections", Ok(count)) => {
                kept = Some(count.saturating_add(NODE_CONNECTIONS).to_string());
                reason = Some(format!(
                    "raised by the node's own {NODE_CONNECTIONS} connections"
                ));
            }
            ("innodb_data_file_path", _) if value.contains('/') => {
                let files = value.split(';').filter_map(|file| file.rsplit('/').next());
                kept = Some(Vec::from_iter(files).join(";"));
                reason = Some("its files move into the data directory".to_owned());
            }
            ("lower_case_table_names", Ok(2)) => {
                kept = Some("1".to_owned());
                reason = Some(
                    "changed to 1, because 2 needs a file system that ignores case".to_owned(),
                );
            }
            _ => {
                if let Some(cause) = reason_to_drop(name, value) {
                    (kept, reason) = (None, Some(format!("dropped: {cause}")));
                }
            }
        }
        // A scratch server does not have the plugin or the component.
        let prefix = if is_of_extension { "loose-" } else { "" };
        self.expected
            .extend(kept.clone().map(|value| (name.to_owned(), value)));
        let option = kept.and_then(|value| match name {
            // The only option of a variable that takes no value.
            "core_file" => (value == "ON").then(|| "--core-file".to_owned()),
            _ => Some(format!("--{prefix}{}={value}", name.replace('_', "-"))),
        });
        self.extra.extend(option);
        let name = name.to_owned();
        self.changed
            .extend(reason.map(|reason| ChangedOption { name, reason }));
    }
}

fn is_path(name: &str, value: &str) -> bool {
    let is_text = value.parse::<f64>().is_err() && !matches!(value, "ON" | "OFF");
    match name.ends_with("_data_file_path") {
        // These list file names with their sizes.
        true => value.contains('/'),
        false => {
            value.starts_with('/')
                || is_text && PATH_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
        }
    }
}

fn reason_to_drop(name: &str, value: &str) -> Option<String> {
    let option = format!("--{name}={value}");
    let rule = RULES.iter().find(|rule| rule.name == name);
    let reason = match name {
        _ if is_secret_setting(name, value) => "a credential. Add it to mysqld.extra on each node",
        "port" | "bind_address" | "socket" | "skip_networking" => {
            "applications connect to a node's port or to a proxy, and never to mysqld"
        }
        "datadir" => "the data is in /var/lib/quorate/mysql",
        "log_error" => "mysqld logs to /var/lib/quorate/mysqld.log",
        "secure_file_priv" => {
            "a path. Without it, statements cannot read or write the server's files"
        }
        "innodb_data_home_dir"
        | "innodb_log_group_home_dir"
        | "innodb_undo_directory"
        | "innodb_doublewrite_dir" => "the files that InnoDB needs move into the data directory",
        "proxy_protocol_networks" => {
            "mysqld would expect a PROXY header from the node. Set applications.balancers for a load balancer"
        }
        "binlog_space_limit" | "binlog_skip_flush_commands" | "encrypt_binlog" => {
            "Quorate manages the binlog and replication"
        }
        "ssl_ca" | "ssl_cert" | "ssl_key" => {
            "a path. The ports present the certificate in [applications]"
        }
        "default_storage_engine" | "default_tmp_storage_engine" if value != "InnoDB" => {
            "only InnoDB is supported"
        }
        "innodb_flush_method" if !conflicts_with_quorate(&option) => return None,
        "transaction_read_only" if value == "ON" => {
            "mysqld could not load the clone plugin. Use SET SESSION TRANSACTION READ ONLY in the applications"
        }
        "offline_mode" => "it would lock the applications out",
        _ if name.starts_with("mysqlx")
            || name.starts_with("admin_")
            || name.starts_with("extra_") =>
        {
            "the X protocol and the administrative port would bypass the node"
        }
        _ if name.starts_with("keyring_") => "the key mysqld.keyring replaces it",
        _ if rule.is_some() => {
            return rule.map(|rule| format!("Quorate sets it, because {}", rule.reason));
        }
        _ if is_reserved_option(&option) => "Quorate sets it",
        _ if REPLICATION_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix)) =>
        {
            "Quorate manages the binlog and replication"
        }
        _ if is_path(name, value) => "a path. To keep it, add it to mysqld.extra on each node",
        _ if WITHOUT_OPTION.iter().any(|(known, _)| *known == name) => {
            match is_shared_setting(name) {
                true => {
                    "mysqld has no such option. Use `quorate settings set` in the running cluster"
                }
                false => "mysqld has no such option. Set it in the applications' sessions",
            }
        }
        _ => return None,
    };
    Some(reason.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_configured_option_is_carried_over_or_listed() {
        let kept = [
            ("ft_boolean_syntax", "+ -><()~*:\"\"&|"),
            ("innodb_data_file_path", "ibdata1:1G:autoextend"),
            ("innodb_file_per_table", "OFF"),
            ("innodb_flush_method", "O_DIRECT"),
            ("sql_mode", ""),
            ("sql_require_primary_key", "ON"),
        ];
        let dropped = [
            ("authentication_ldap_simple_bind_root_pwd", "secret"),
            ("binlog_format", "STATEMENT"),
            ("general_log_file", "general.log"),
            ("innodb_flush_log_at_trx_commit", "1"),
            ("server_id", "1"),
            ("slave_skip_errors", "ALL"),
            ("sql_safe_updates", "ON"),
            ("tmpdir", "/srv/tmp"),
        ];
        let mut options = AdoptedOptions::default();
        for (name, value) in kept.iter().chain(&dropped) {
            options.add(name, value, false);
        }
        let expected = kept.map(|(name, value)| format!("--{}={value}", name.replace('_', "-")));
        assert_eq!(options.extra, expected);
        let listed = options.changed.iter().map(|option| option.name.as_str());
        assert!(listed.eq(dropped.map(|(name, _)| name)));
    }
}
