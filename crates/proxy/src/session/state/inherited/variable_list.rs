//! The session variables that start with a global value, and the SQL that reads and sets them.

use std::sync::LazyLock;

/// The variables that every supported version has, and that a session keeps on every server.
///
/// Setting `max_join_size` also sets `sql_big_selects`, so it comes first. Left out are deprecated
/// variables, those of MyISAM and of secondary engines, the two trackers that the proxy enables,
/// and those for the binlog and for resource limits that only an administrator can set.
const PLAIN_VARIABLES: &str = "\
    auto_increment_increment auto_increment_offset autocommit big_tables block_encryption_mode \
    character_set_client character_set_filesystem collation_connection collation_server \
    completion_type cte_max_recursion_depth default_collation_for_utf8mb4 default_storage_engine \
    default_tmp_storage_engine default_week_format div_precision_increment end_markers_in_json \
    eq_range_index_dive_limit explicit_defaults_for_timestamp foreign_key_checks \
    generated_random_password_length group_concat_max_len information_schema_stats_expiry \
    innodb_ddl_buffer_size innodb_ddl_threads innodb_ft_enable_stopword innodb_lock_wait_timeout \
    innodb_parallel_read_threads innodb_table_locks interactive_timeout join_buffer_size \
    lc_messages lc_time_names lock_wait_timeout long_query_time \
    max_error_count max_execution_time max_heap_table_size max_join_size max_points_in_geometry \
    max_seeks_for_key max_sort_length max_sp_recursion_depth net_read_timeout net_retry_count \
    net_write_timeout old_alter_table optimizer_prune_level optimizer_search_depth \
    optimizer_trace optimizer_trace_features optimizer_trace_limit optimizer_trace_max_mem_size \
    optimizer_trace_offset parser_max_mem_size print_identified_with_as_hex \
    query_alloc_block_size range_alloc_block_size range_optimizer_max_mem_size read_buffer_size \
    read_rnd_buffer_size session_track_schema session_track_transaction_info \
    show_create_table_verbosity show_gipk_in_create_table_and_information_schema \
    sort_buffer_size sql_auto_is_null sql_big_selects sql_buffer_result sql_mode sql_notes \
    sql_quote_show_create sql_safe_updates sql_select_limit sql_warnings time_zone \
    tmp_table_size transaction_alloc_block_size transaction_isolation unique_checks \
    updatable_views_with_limit wait_timeout windowing_use_high_precision";
const NULLABLE_VARIABLES: &str =
    "character_set_results innodb_ft_user_stopword_table session_track_system_variables";
const WRITE_VARIABLES: &str = "\
    default_table_encryption innodb_strict_mode sql_generate_invisible_primary_key \
    sql_require_primary_key transaction_read_only xa_detach_on_prepare";
/// The variables that only newer servers have, in ascending order of version. They end the list, so
/// that the values from an older server are a prefix of those from a newer one.
const NEWER_VARIABLES: [(u32, &str); 5] = [
    (80032, "explain_format"),
    (80400, "explain_json_format_version"),
    (80400, "restrict_fk_on_non_standard_key"),
    (80400, "set_operations_buffer_size"),
    (90702, "enable_cascade_triggers"),
];
/// The name under which the active roles are listed. They start as the account's default roles.
const ROLE: &str = "role";

/// The sessions that must get a variable's original value on another server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RestoreRule {
    Always,
    /// Sessions that may write. Replicas and the read-only port change some of these variables on
    /// purpose.
    ForWrites,
    /// All sessions, unless the server's value is higher. No session can set this limit, and a
    /// higher one only lets statements succeed that would have exceeded it.
    AtLeast,
    /// All sessions, as far as the server allows. The possible values depend on its version.
    BestEffort,
}

/// A session variable whose initial value comes from the server.
#[derive(Debug)]
pub(super) struct InheritedVariable {
    pub(super) name: &'static str,
    pub(super) rule: RestoreRule,
    /// The argument that the variable adds to the query, including its leading comma.
    argument: String,
}

pub(super) static VARIABLES: LazyLock<Vec<InheritedVariable>> = LazyLock::new(|| {
    let mut all = Vec::new();
    let mut add = |name: &'static str, rule: RestoreRule, argument: String| {
        all.push(InheritedVariable {
            name,
            rule,
            argument,
        });
    };
    add(ROLE, RestoreRule::Always, ",CURRENT_ROLE()".to_owned());
    for (names, rule) in [
        (PLAIN_VARIABLES, RestoreRule::Always),
        (WRITE_VARIABLES, RestoreRule::ForWrites),
        ("max_allowed_packet", RestoreRule::AtLeast),
        ("optimizer_switch", RestoreRule::BestEffort),
    ] {
        for name in names.split(' ') {
            add(name, rule, format!(",@@{name}"));
        }
    }
    for name in NULLABLE_VARIABLES.split(' ') {
        let argument = format!(",IFNULL(@@{name},_binary'NULL')");
        add(name, RestoreRule::Always, argument);
    }
    for (version, name) in NEWER_VARIABLES {
        let argument = format!("/*!{version} ,@@{name} */");
        add(name, RestoreRule::Always, argument);
    }
    all
});

/// Builds the query for `FOUND_ROWS()` and these variables. It returns one string in the session's
/// `character_set_results`, with a NUL between the values. In UTF-16 or UTF-32 it cannot be parsed,
/// which pins the session.
pub(super) fn query<'v>(variables: impl Iterator<Item = &'v InheritedVariable>) -> String {
    let arguments: String = variables.map(|one| one.argument.as_str()).collect();
    format!("SELECT CONCAT_WS(0x00,FOUND_ROWS(){arguments}) AS quorate_settings LIMIT 1")
}

impl InheritedVariable {
    /// Returns whether a session that had the `original` value can keep the `current` one.
    pub(super) fn accepts(&self, original: &[u8], current: &[u8], for_writes: bool) -> bool {
        match self.rule {
            RestoreRule::ForWrites if !for_writes => true,
            // The values are decimal numbers without leading zeros.
            RestoreRule::AtLeast => (current.len(), current) >= (original.len(), original),
            _ => current == original,
        }
    }

    /// Builds the statement that assigns a value which [`query`] has returned.
    pub(super) fn assignment(&self, value: &[u8]) -> Vec<u8> {
        if self.name == ROLE {
            // The server has quoted the names.
            return [&b"SET ROLE "[..], value].concat();
        }
        let is_numeric = |byte: &u8| matches!(byte, b'0'..=b'9' | b'.' | b'-');
        let literal = if value == b"NULL" || !value.is_empty() && value.iter().all(is_numeric) {
            String::from_utf8_lossy(value).into_owned()
        } else {
            format!("_utf8mb4 X'{}'", hex::encode(value))
        };
        format!("SET SESSION {} = {literal}", self.name).into_bytes()
    }
}
