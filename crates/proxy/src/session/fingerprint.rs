//! Checks that a replica session returns the same rows as the primary session, by comparing a
//! fingerprint of the settings that each server reports.

/// Query that computes a checksum of all the settings that affect query results, whether they were
/// set by the session or globally.
///
/// The query returns 0 if only the primary may serve the session: its isolation level locks the
/// rows that it reads or shows uncommitted rows, `sql_auto_is_null` is on, its default database is
/// a system schema, or its character set can contain a quote byte inside another character.
pub(super) const FINGERPRINT_SQL: &str = "SELECT IF(@@transaction_isolation IN ('SERIALIZABLE', 'READ-UNCOMMITTED') \
     OR @@sql_auto_is_null OR @@character_set_client IN ('big5', 'cp932', 'gb18030', 'gbk', 'sjis', 'swe7') \
     OR IFNULL(DATABASE() IN ('information_schema', 'mysql', 'performance_schema', 'sys'), 0), 0, \
     1 + CRC32(CONCAT_WS('/', @@block_encryption_mode, @@character_set_client, @@character_set_connection, \
     @@character_set_results, @@collation_connection, @@cte_max_recursion_depth, \
     @@default_collation_for_utf8mb4, @@default_week_format, @@div_precision_increment, @@ft_boolean_syntax, \
     @@ft_query_expansion_limit, @@group_concat_max_len, @@innodb_ft_enable_stopword, @@innodb_ft_max_token_size, \
     @@innodb_ft_min_token_size, @@lc_time_names, @@lower_case_table_names, @@max_allowed_packet, @@max_join_size, \
     @@max_sort_length, @@ngram_token_size, @@sql_mode, @@sql_select_limit, @@system_time_zone, @@time_zone, \
     @@windowing_use_high_precision)))";

/// The result of the fingerprint query on one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SettingsFingerprint {
    /// The session's count of settings at the time of the query.
    pub(super) settings_count: u64,
    pub(super) checksum: u64,
}

impl SettingsFingerprint {
    pub(super) fn matches(primary: Option<Self>, replica: Option<Self>) -> bool {
        primary.is_some_and(|primary| primary.checksum > 0) && primary == replica
    }
}
