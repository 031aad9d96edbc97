//! Settings that people change while a server runs, and that are one for a cluster.

use std::collections::BTreeMap;

/// Whether a statement works, what it computes, and what clients may do. What depends on a machine, such
/// as the sizes of caches, is not here.
const SHARED: &[&str] = &[
    "activate_all_roles_on_login",
    "authentication_policy",
    "automatic_sp_privileges",
    "binlog_row_metadata",
    "binlog_rows_query_log_events",
    "block_encryption_mode",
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

/// What an applier gets whatever the cluster's value is. These only refuse statements, and one that the primary took may
/// come from a session with its own value, which the binlog does not name.
const OF_APPLIERS: &[(&str, &str)] = &[
    ("innodb_strict_mode", "OFF"),
    ("log_bin_trust_function_creators", "ON"),
];

/// By the error of a statement that the primary took, the setting that it must have had.
const EXPLAINED: &[(u16, &str, &str)] = &[
    // There is no such grant.
    (1141, "partial_revokes", "ON"),
    // The role is mandatory.
    (3628, "mandatory_roles", ""),
    // The column is too long for an index.
    (1709, "innodb_default_row_format", "dynamic"),
];

/// Values by name, as the server shows them.
pub type SharedSettings = BTreeMap<String, String>;

/// Whether this setting of a server is one for its cluster.
#[must_use]
pub fn is_shared(name: &str) -> bool {
    SHARED.contains(&name)
}

/// Whether a replica has a value of its own.
#[must_use]
pub fn is_of_appliers(name: &str) -> bool {
    OF_APPLIERS.iter().any(|(known, _)| *known == name)
}

/// What a replica must have where the cluster has these.
#[must_use]
pub fn on_a_replica(cluster: &SharedSettings) -> SharedSettings {
    let mut settings = cluster.clone();
    for (name, value) in OF_APPLIERS {
        if let Some(own) = settings.get_mut(*name) {
            (*value).clone_into(own);
        }
    }
    settings
}

/// The setting without which a replica cannot apply what the primary did, if this error of its applier tells.
#[must_use]
pub fn explaining(error: u16) -> Option<(&'static str, &'static str)> {
    let mut known = EXPLAINED.iter();
    let &(_, name, value) = known.find(|(code, ..)| *code == error)?;
    Some((name, value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::is_owned;

    #[test]
    fn what_quorate_depends_on_is_never_taken_over() {
        let owned: Vec<_> = SHARED.iter().filter(|name| is_owned(name)).collect();
        assert!(owned.is_empty(), "{owned:?}");
    }

    #[test]
    fn a_replica_refuses_less_than_the_cluster_and_only_what_is_known_of_it() {
        let settings = |all: &[(&str, &str)]| {
            let all = all.iter();
            all.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect::<SharedSettings>()
        };
        let cluster = settings(&[("innodb_strict_mode", "ON"), ("sql_mode", "ANSI")]);
        let expected = settings(&[("innodb_strict_mode", "OFF"), ("sql_mode", "ANSI")]);
        assert_eq!(on_a_replica(&cluster), expected);
    }

    #[test]
    fn settings_of_appliers_are_the_clusters() {
        let of_appliers = OF_APPLIERS.iter().map(|(name, _)| *name);
        let explaining = EXPLAINED.iter().map(|(_, name, _)| *name);
        let mut names = of_appliers.chain(explaining);
        assert!(names.all(is_shared));
    }
}
