//! The shared settings: MySQL variables that operators may change at runtime, and that Quorate
//! keeps equal on all servers of a cluster.

use std::collections::BTreeMap;

/// The variables that affect whether a statement succeeds, what it computes, and what clients may
/// do. Machine-specific variables, such as cache sizes, are not shared.
const SHARED_VARIABLES: &[&str] = &[
    "activate_all_roles_on_login",
    "authentication_policy",
    "automatic_sp_privileges",
    "binlog_row_metadata",
    "binlog_rows_query_log_events",
    "block_encryption_mode",
    "caching_sha2_password_enforce_storage_format",
    "caching_sha2_password_storage_format",
    "character_set_server",
    "collation_server",
    "cte_max_recursion_depth",
    "default_collation_for_utf8mb4",
    "default_password_lifetime",
    "default_table_encryption",
    "default_week_format",
    "div_precision_increment",
    "event_scheduler",
    "explicit_defaults_for_timestamp",
    "ft_boolean_syntax",
    "group_concat_max_len",
    "init_connect",
    "innodb_default_row_format",
    "innodb_file_per_table",
    "innodb_ft_enable_stopword",
    "innodb_ft_server_stopword_table",
    "innodb_ft_user_stopword_table",
    "innodb_lock_wait_timeout",
    "innodb_strict_mode",
    "interactive_timeout",
    "lc_time_names",
    "local_infile",
    "lock_wait_timeout",
    "log_bin_trust_function_creators",
    "long_query_time",
    "mandatory_roles",
    "max_allowed_packet",
    "max_connect_errors",
    "max_connections",
    "max_execution_time",
    "max_join_size",
    "max_points_in_geometry",
    "max_sort_length",
    "max_user_connections",
    "optimizer_switch",
    "partial_revokes",
    "password_history",
    "password_require_current",
    "password_reuse_interval",
    "regexp_stack_limit",
    "regexp_time_limit",
    "restrict_fk_on_non_standard_key",
    "session_track_system_variables",
    "slow_query_log",
    "sql_generate_invisible_primary_key",
    "sql_mode",
    "sql_require_primary_key",
    "sql_safe_updates",
    "time_zone",
    "transaction_isolation",
    "wait_timeout",
];

/// The numbers and switches for tuning and logging that `quorate settings set` shares on request. They can depend on the
/// machine, so `SET GLOBAL` alone does not. None is a path, a credential or an access rule.
const TUNING_VARIABLES: &[&str] = &[
    "eq_range_index_dive_limit",
    "general_log",
    "innodb_adaptive_hash_index",
    "innodb_ddl_threads",
    "innodb_flush_neighbors",
    "innodb_io_capacity",
    "innodb_io_capacity_max",
    "innodb_log_buffer_size",
    "innodb_lru_scan_depth",
    "innodb_max_dirty_pages_pct",
    "innodb_online_alter_log_max_size",
    "innodb_print_all_deadlocks",
    "innodb_redo_log_capacity",
    "innodb_stats_persistent_sample_pages",
    "join_buffer_size",
    "log_queries_not_using_indexes",
    "log_slow_admin_statements",
    "log_slow_extra",
    "log_throttle_queries_not_using_indexes",
    "max_heap_table_size",
    "min_examined_row_limit",
    "optimizer_search_depth",
    "range_optimizer_max_mem_size",
    "read_buffer_size",
    "read_rnd_buffer_size",
    "sort_buffer_size",
    "table_definition_cache",
    "table_open_cache",
    "temptable_max_mmap",
    "temptable_max_ram",
    "thread_cache_size",
    "tmp_table_size",
];

/// The values that replicas use regardless of the cluster's values. These settings can only reject
/// statements, and the primary may have accepted a statement in a session with its own value, which
/// the binlog does not record.
pub(crate) const REPLICA_OVERRIDES: &[(&str, &str)] = &[
    ("innodb_strict_mode", "OFF"),
    ("log_bin_trust_function_creators", "ON"),
];

/// Applier error codes, each with the setting and value that the primary must have had in order to
/// accept the statement.
const SETTINGS_BY_ERROR: &[(u16, &str, &str)] = &[
    // The grant to revoke does not exist.
    (1141, "partial_revokes", "ON"),
    // The role is a mandatory role.
    (3628, "mandatory_roles", ""),
    // The column is too long for an index.
    (1709, "innodb_default_row_format", "dynamic"),
];

/// Values of MySQL variables by name, formatted as `SHOW VARIABLES` prints them.
pub type SharedSettings = BTreeMap<String, String>;

/// Returns whether the variable `name` is kept equal across the cluster.
#[must_use]
pub fn is_shared_setting(name: &str) -> bool {
    SHARED_VARIABLES.contains(&name)
}

/// Returns whether the cluster can have a value for the variable `name`, always or on request.
#[must_use]
pub fn is_shareable_setting(name: &str) -> bool {
    is_shared_setting(name) || TUNING_VARIABLES.contains(&name)
}

/// Returns whether a variable's value is a number or a switch, and so cannot be a secret.
#[must_use]
pub fn is_number_or_switch(value: &str) -> bool {
    let is_digit = |byte: u8| byte.is_ascii_digit() || byte == b'.';
    value.bytes().all(is_digit) && !value.is_empty() || value == "ON" || value == "OFF"
}

/// Returns whether the variable `name` holds a credential, as those of some plugins do. Password policies are numbers or switches.
#[must_use]
pub fn is_secret_setting(name: &str, value: &str) -> bool {
    let suffixes = ["_pwd", "_password", "_secret", "_secret_id", "_token"];
    suffixes.iter().any(|suffix| name.ends_with(suffix)) && !matches!(value, "ON" | "OFF")
}

/// Returns the settings that change together with `name`, including itself.
#[must_use]
pub fn linked_settings(name: &str) -> Vec<&str> {
    let pair = vec!["character_set_server", "collation_server"];
    if pair.contains(&name) {
        pair
    } else {
        vec![name]
    }
}

/// Returns whether replicas use a fixed value for the variable `name`, instead of the cluster's.
#[must_use]
pub fn is_replica_override(name: &str) -> bool {
    REPLICA_OVERRIDES.iter().any(|(known, _)| *known == name)
}

/// Returns the settings for a replica: the cluster's settings with the replica overrides applied.
#[must_use]
pub fn with_replica_overrides(cluster: &SharedSettings) -> SharedSettings {
    let mut settings = cluster.clone();
    for (name, value) in REPLICA_OVERRIDES {
        if let Some(current) = settings.get_mut(*name) {
            (*value).clone_into(current);
        }
    }
    settings
}

/// Returns the setting and value that a replica needs in order to apply a statement that failed
/// with the code `error`, if the code indicates one.
#[must_use]
pub fn setting_for_apply_error(error: u16) -> Option<(&'static str, &'static str)> {
    let mut known = SETTINGS_BY_ERROR.iter();
    let &(_, name, value) = known.find(|(code, ..)| *code == error)?;
    Some((name, value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::options::is_reserved_option;

    #[test]
    fn no_shared_setting_is_reserved() {
        let reserved: Vec<_> = SHARED_VARIABLES
            .iter()
            .chain(TUNING_VARIABLES)
            .filter(|name| is_reserved_option(name))
            .collect();
        assert!(reserved.is_empty(), "{reserved:?}");
    }

    #[test]
    fn replica_overrides_only_known_settings() {
        let settings = |all: &[(&str, &str)]| {
            let all = all.iter();
            all.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect::<SharedSettings>()
        };
        let cluster = settings(&[("innodb_strict_mode", "ON"), ("sql_mode", "ANSI")]);
        let expected = settings(&[("innodb_strict_mode", "OFF"), ("sql_mode", "ANSI")]);
        assert_eq!(with_replica_overrides(&cluster), expected);
    }

    #[test]
    fn overrides_and_error_settings_are_shared() {
        let overrides = REPLICA_OVERRIDES.iter().map(|(name, _)| *name);
        let by_error = SETTINGS_BY_ERROR.iter().map(|(_, name, _)| *name);
        let mut names = overrides.chain(by_error);
        assert!(names.all(is_shared_setting));
    }
}
