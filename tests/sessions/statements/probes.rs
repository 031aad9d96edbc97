//! Probe statements, whose results reveal the state of a session.

use super::generator::SqlGenerator;

/// Query for all session variables, except those that differ between servers or change over time.
const ALL_SETTINGS: &str = "SELECT VARIABLE_NAME, VARIABLE_VALUE FROM performance_schema.variables_by_thread \
     WHERE THREAD_ID = PS_CURRENT_THREAD_ID() AND VARIABLE_NAME NOT IN ('pseudo_thread_id', 'timestamp', \
     'statement_id', 'rand_seed1', 'rand_seed2', 'insert_id', 'last_insert_id', 'identity') \
     AND VARIABLE_NAME NOT LIKE 'session_track%' ORDER BY VARIABLE_NAME";

const PROBES: &[&str] = &[
    ALL_SETTINGS,
    ALL_SETTINGS,
    "SELECT @@sql_mode, @@time_zone, @@autocommit, @@sql_select_limit, @@div_precision_increment",
    "SELECT @@character_set_client, @@character_set_connection, @@character_set_results, @@collation_connection",
    "SELECT @@transaction_isolation, @@transaction_read_only, @@foreign_key_checks, @@sql_safe_updates",
    "SELECT DATABASE(), CURRENT_USER(), CURRENT_ROLE()",
    "SELECT DATABASE()",
    "SELECT @a, @b, @c",
    "SELECT HEX(@a), IF(@a IS NULL, '', CONCAT(CHARSET(@a), COLLATION(@a), COERCIBILITY(@a)))",
    "SELECT @a = 'A', @a + 1, CONCAT(@b, 'x'), @c IS NULL",
    "SELECT 1/3, 'a' || 'b', 'a\\\\b', HEX('ü'), 'a' = 'A'",
    "SELECT GROUP_CONCAT(v ORDER BY id), DAYNAME('2026-01-05'), WEEK('2026-01-05') FROM t",
    "SELECT COLLATION(COALESCE(@a, 'x')), COALESCE(@b, 1) / 2",
    "SELECT id FROM orders WHERE id IS NULL",
    "SELECT LAST_INSERT_ID()",
    "SELECT ROW_COUNT()",
    "SELECT FOUND_ROWS()",
    "SHOW WARNINGS",
    "SHOW ERRORS",
    "SHOW COUNT(*) WARNINGS",
    "SELECT @@warning_count, @@error_count",
    "SELECT * FROM t ORDER BY id",
    "SELECT * FROM {in}t ORDER BY id",
    "SELECT * FROM {in}orders ORDER BY id",
    "SELECT * FROM {in}items ORDER BY id, v",
    "SELECT * FROM made ORDER BY id",
    "SELECT IS_FREE_LOCK('l~'), IS_USED_LOCK('l~') = CONNECTION_ID()",
    "SELECT ISOLATION_LEVEL, ACCESS_MODE FROM performance_schema.events_transactions_current \
     WHERE THREAD_ID = PS_CURRENT_THREAD_ID() AND STATE = 'ACTIVE' AND AUTOCOMMIT = 'NO'",
    "SELECT v FROM hidden.t",
    "SHOW CREATE TABLE {in}t",
    "SHOW TABLES",
    "SELECT IF(@@timestamp = 1700000000, 'stands', 'goes on')",
    "INSERT INTO {in}t VALUES ({digit}, '{word}', 1)",
    "SELECT SQL_CALC_FOUND_ROWS id FROM t LIMIT 1",
];

pub(super) fn random_probe(sql_gen: &mut SqlGenerator<'_>) -> String {
    sql_gen.fill_one_of(PROBES)
}
