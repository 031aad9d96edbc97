//! Decides which of a user's mysqld options conflict with the settings that Quorate manages.

use crate::settings::rules::{RULES, SystemVariableRequirement};

/// The normalized name of a mysqld option that was given as `--name=value`.
pub(crate) struct OptionName {
    full: String,
    /// The name without a modifier prefix such as `loose_` or `skip_`.
    bare: String,
}

impl OptionName {
    pub(crate) fn parse(option: &str) -> Self {
        let name = option.split('=').next().unwrap_or_default();
        let name = name.trim().trim_start_matches('-').replace('-', "_");
        let full = name.to_ascii_lowercase();
        // MySQL accepts these modifier prefixes before an option name.
        let prefixes = ["loose_", "skip_", "disable_", "enable_", "maximum_"];
        let bare = prefixes.iter().find_map(|p| full.strip_prefix(p));
        let bare = bare.unwrap_or(&full).to_owned();
        Self { full, bare }
    }

    pub(crate) fn matches(&self, known: &str) -> bool {
        known == self.bare || known == self.full
    }

    /// Returns whether this option is accepted but ignored. Earlier Quorate versions let users set
    /// it, and their config files must remain valid.
    pub(super) fn is_ignored(&self) -> bool {
        self.matches("binlog_order_commits") || self.matches("innodb_native_foreign_keys")
    }
}

/// Returns whether the mysqld option `--name=value` is reserved for Quorate, because replication,
/// durability or the node's access to the server depends on it.
#[must_use]
pub(crate) fn is_reserved_option(option: &str) -> bool {
    /// Settings that users may change to make each server sync its own commits too.
    const SYNC_SETTINGS: &[&str] = &["sync_binlog", "innodb_flush_log_at_trx_commit"];
    const NODE_MANAGED: &[&str] = &[
        "datadir",
        "socket",
        "port",
        "bind_address",
        "server_id",
        "log_bin",
        "log_bin_index",
        "user",
        "basedir",
        "init_file",
        "innodb_buffer_pool_size",
        "plugin_load",
        "read_only",
        "replicate_same_server_id",
        "pid_file",
        "mysqlx",
    ];
    let name = OptionName::parse(option);
    let value = option.split_once('=').map_or("", |(_, value)| value.trim());
    let is_user_settable = |rule: &SystemVariableRequirement| {
        SYNC_SETTINGS.contains(&rule.name) && rule.accepts(value)
    };
    let rule = RULES.iter().find(|rule| name.matches(rule.name));
    rule.is_some_and(|rule| !is_user_settable(rule) && !name.is_ignored())
        || NODE_MANAGED.iter().any(|managed| name.matches(managed))
        || [
            "rpl_semi_sync",
            "binlog_do_db",
            "binlog_ignore_db",
            "replicate_",
        ]
        .iter()
        .any(|prefix| name.bare.starts_with(prefix))
}

/// Returns whether the option would change a setting that is reserved for Quorate.
#[must_use]
pub fn conflicts_with_quorate(option: &str) -> bool {
    let value = option.split_once('=').map_or("", |(_, value)| value.trim());
    // Quorate leaves the flush method to MySQL, and only rejects those that do not sync.
    let flush_method = RULES.iter().find(|rule| rule.name == "innodb_flush_method");
    let is_safe_flush = flush_method
        .is_some_and(|rule| OptionName::parse(option).full == rule.name && rule.accepts(value));
    is_reserved_option(option) && !is_redundant(option) && !is_safe_flush
}

/// Returns whether a reserved option has the value that Quorate's server has anyway, as in a
/// copied `my.cnf`. Such an option is not passed on.
pub(super) fn is_redundant(option: &str) -> bool {
    /// The reserved options whose startup value is not in [`RULES`]. `log_bin` takes a file name.
    const OTHER_VALUES: [(&str, &str); 7] = [
        ("bind_address", "127.0.0.1"),
        ("binlog_encryption", "OFF"),
        ("binlog_format", "ROW"),
        ("innodb_force_recovery", "0"),
        ("log_bin", "binlog"),
        ("mysqlx", "OFF"),
        ("replicate_same_server_id", "ON"),
    ];
    let full = OptionName::parse(option).full;
    let name = full.strip_prefix("loose_").unwrap_or(&full);
    let given = option
        .split_once('=')
        .map(|(_, value)| value.trim().to_ascii_uppercase());
    // The number of workers comes from the node's configuration, and not from its rule.
    let rules = RULES
        .iter()
        .filter(|rule| rule.name != "replica_parallel_workers");
    let rules = rules.map(|rule| (rule.name, rule.value));
    let mut own_values = rules.filter(|(_, own)| !own.is_empty()).chain(OTHER_VALUES);
    let is_same = |(known, own): (&str, &str)| match (name.strip_suffix(known), given.as_deref()) {
        (Some("" | "enable_"), None) => own == "ON" || known == "log_bin",
        (Some("skip_" | "disable_"), None) => own == "OFF",
        // For this enumeration, 1 means `OFF_PERMISSIVE`.
        (Some(""), Some("1" | "TRUE")) if own == "ON" => known != "gtid_mode",
        (Some(""), Some("0" | "FALSE")) if own == "OFF" => true,
        (Some(""), Some(given)) => given.eq_ignore_ascii_case(own),
        _ => false,
    };
    is_reserved_option(option) && own_values.any(is_same)
}

/// Returns the variable that a mysqld option sets.
#[must_use]
pub fn variable_name(option: &str) -> String {
    let name = option.split('=').next().unwrap_or_default();
    let name = name
        .trim_start_matches('-')
        .replace('-', "_")
        .to_ascii_lowercase();
    name.strip_prefix("loose_").unwrap_or(&name).to_owned()
}
