//! Generates `SET` statements in their various forms.

use super::generator::SqlGenerator;
use crate::script::ScriptStep;

const SETTINGS: &[(&str, &[&str])] = &[
    (
        "sql_mode",
        &[
            "''",
            "'ANSI_QUOTES'",
            "'PIPES_AS_CONCAT'",
            "'NO_BACKSLASH_ESCAPES'",
            "'TRADITIONAL'",
            "CONCAT(@@sql_mode, ',PIPES_AS_CONCAT')",
            "REPLACE(@@sql_mode, 'ONLY_FULL_GROUP_BY', '')",
        ],
    ),
    ("time_zone", &["'+05:00'", "'+00:00'", "'SYSTEM'"]),
    ("autocommit", &["0", "1", "OFF", "ON", "0"]),
    ("sql_select_limit", &["2", "100"]),
    ("group_concat_max_len", &["5", "2000"]),
    ("div_precision_increment", &["9", "0"]),
    ("default_week_format", &["3"]),
    ("lc_time_names", &["'de_DE'"]),
    ("foreign_key_checks", &["0", "OFF"]),
    ("unique_checks", &["0"]),
    ("sql_safe_updates", &["1"]),
    ("auto_increment_increment", &["10"]),
    (
        "transaction_isolation",
        &["'READ-COMMITTED'", "'SERIALIZABLE'"],
    ),
    ("transaction_read_only", &["1", "0"]),
    (
        "collation_connection",
        &["utf8mb4_bin", "latin1_german1_ci"],
    ),
    ("character_set_results", &["NULL", "latin1", "utf8mb4"]),
    ("character_set_client", &["latin1", "utf8mb4"]),
    ("max_error_count", &["0", "3"]),
    ("sql_notes", &["0"]),
    ("sql_auto_is_null", &["1"]),
    ("cte_max_recursion_depth", &["3"]),
    (
        "optimizer_switch",
        &["'mrr=off'", "'mrr=off,block_nested_loop=off'"],
    ),
    ("innodb_lock_wait_timeout", &["7"]),
    ("max_execution_time", &["20000"]),
    ("sql_quote_show_create", &["0"]),
    ("default_storage_engine", &["MyISAM", "MEMORY"]),
    ("session_track_schema", &["OFF"]),
    ("session_track_state_change", &["ON"]),
    (
        "session_track_system_variables",
        &["'*'", "''", "'sql_mode'"],
    ),
    ("session_track_transaction_info", &["'CHARACTERISTICS'"]),
    ("no_such_setting", &["1"]),
];

/// Generates one assignment to a system or user variable, with a random scope prefix and operator.
fn assignment(sql_gen: &mut SqlGenerator<'_>) -> String {
    if sql_gen.one_in(6) {
        return sql_gen.fill("{var} = {value}");
    }
    let (name, values) = sql_gen.pick(SETTINGS);
    let value = match sql_gen.one_in(8) {
        true => "DEFAULT",
        false => sql_gen.pick(values),
    };
    let scope = sql_gen.pick(&["", "", "SESSION ", "LOCAL ", "@@", "@@session.", "@@local."]);
    let operator = sql_gen.pick(&[" = ", "=", " := "]);
    let name = match sql_gen.one_in(8) {
        true => name.to_uppercase(),
        false => name.to_owned(),
    };
    format!("{scope}{name}{operator}{value}")
}

pub(super) fn random_set(sql_gen: &mut SqlGenerator<'_>) -> String {
    let mut assignments = vec![assignment(sql_gen)];
    while sql_gen.one_in(3) {
        assignments.push(assignment(sql_gen));
    }
    let set = sql_gen.pick(&["SET ", "SET ", "set ", "/* x */ SET "]);
    format!("{set}{}", assignments.join(", "))
}

pub(super) fn settings(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let count = 1 + sql_gen.below(3);
    (0..count)
        .map(|_| ScriptStep::Query(random_set(sql_gen)))
        .collect()
}

pub(super) fn set_names(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let first = sql_gen.fill_one_of(&[
        "SET NAMES latin1",
        "SET NAMES utf8mb4",
        "SET NAMES utf8mb4 COLLATE utf8mb4_bin",
        "SET NAMES 'utf8mb4', autocommit = 0",
        "SET NAMES DEFAULT",
        "SET CHARACTER SET latin1",
        "SET CHARACTER SET utf8mb4, sql_mode = ''",
        "SET NAMES latin1, {var} = 'ü'",
        "SET autocommit = 0, NAMES utf8mb4",
    ]);
    let mut steps = vec![ScriptStep::Query(first)];
    steps.extend(sql_gen.queries(&["SET {var} = 'ü'", "SET NAMES utf8mb4"]));
    steps.truncate(1 + sql_gen.below(3) as usize);
    steps
}

pub(super) fn next_transaction(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let set = sql_gen.fill_one_of(&[
        "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        "SET TRANSACTION READ ONLY",
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ ONLY",
        "SET @@transaction_isolation = 'SERIALIZABLE'",
        "SET @@transaction_read_only = 1",
        "SET SESSION TRANSACTION READ ONLY",
        "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED",
    ]);
    let between = sql_gen.fill_one_of(&[
        "SELECT 1",
        "SET @c = 1",
        "SELECT COUNT(*) FROM t",
        "DO 0",
        "SELECT nothing",
        "COMMIT",
    ]);
    let mut steps = vec![ScriptStep::Query(set)];
    if sql_gen.one_in(2) {
        steps.push(ScriptStep::Query(between));
    }
    let begin = sql_gen.pick(&["BEGIN", "START TRANSACTION", "START TRANSACTION READ WRITE"]);
    steps.extend(sql_gen.queries(&[
        begin,
        "SELECT ISOLATION_LEVEL, ACCESS_MODE FROM performance_schema.events_transactions_current \
         WHERE THREAD_ID = PS_CURRENT_THREAD_ID() AND STATE = 'ACTIVE' AND AUTOCOMMIT = 'NO'",
        "INSERT INTO t VALUES ({digit}, '{word}', 1)",
        "COMMIT",
    ]));
    steps
}

pub(super) fn set_timestamp(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    sql_gen.queries(&[
        "SET timestamp = 1700000000",
        "SELECT IF(@@timestamp = 1700000000, NOW(), 'goes on')",
        "SET timestamp = DEFAULT",
    ])
}
