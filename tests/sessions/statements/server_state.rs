//! Generates sequences that depend on what only the session's server knows: its connection id, its
//! global values, the row count of an earlier statement, and the end of a long statement.

use super::generator::SqlGenerator;
use super::sequences::random_write;
use crate::script::ScriptStep;

/// Stores the connection id, and compares it later. The id itself differs between servers, so it is
/// kept where no other statement shows it.
pub(super) fn connection_id(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    const INSERT: &str = "INSERT INTO north~.owners VALUES (CONNECTION_ID())";
    let forms: [&[&str]; 4] = [
        &[
            "SET @id = CONNECTION_ID()",
            "SELECT 1",
            "SELECT @id = CONNECTION_ID()",
        ],
        &[
            "SELECT @@pseudo_thread_id INTO @id",
            "SELECT 1",
            "SELECT @id = @@pseudo_thread_id",
        ],
        &[
            INSERT,
            "SELECT COUNT(*) FROM north~.owners WHERE id = CONNECTION_ID()",
        ],
        &[
            "CREATE VIEW north~.w AS SELECT COUNT(*) AS id FROM north~.owners WHERE id = CONNECTION_ID()",
            INSERT,
            "SELECT * FROM north~.w ORDER BY id",
        ],
    ];
    let form = sql_gen.pick(&forms);
    sql_gen.queries(form)
}

/// Reads the settings that a round may change globally, sometimes after copying a global value.
pub(super) fn global_values(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let first = sql_gen.pick(&[
        "DO 0",
        "SELECT 1",
        "SET time_zone = DEFAULT",
        "SET lc_time_names = DEFAULT, div_precision_increment = 2",
        "SET group_concat_max_len = @@GLOBAL.group_concat_max_len",
    ]);
    let then = sql_gen.pick(&[
        "SELECT @@time_zone, @@div_precision_increment, @@lc_time_names, @@group_concat_max_len",
        "SELECT FROM_UNIXTIME(86400 * id), id / 3, DAYNAME('2026-01-05') FROM t ORDER BY id",
        "UPDATE t SET v = FROM_UNIXTIME(86400) WHERE id = {key}",
    ]);
    sql_gen.queries(&[first, then])
}

/// Runs another statement between a query and `FOUND_ROWS()`.
pub(super) fn found_rows(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let query = sql_gen.fill_one_of(&[
        "SELECT id FROM t ORDER BY id",
        "SELECT id FROM t WHERE id < {key} ORDER BY id",
        "SELECT SQL_CALC_FOUND_ROWS id FROM t ORDER BY id LIMIT 1",
    ]);
    let between = match sql_gen.one_in(2) {
        true => random_write(sql_gen),
        false => sql_gen.fill_one_of(&[
            "UPDATE t SET n = n + 1 WHERE id = {key}",
            "UPDATE t SET n = n WHERE id < {key}",
            "INSERT INTO items SELECT id, v FROM t WHERE id < {key}",
            "SET {var} = {digit}",
            "DO 0",
        ]),
    };
    let steps = [query, between, "SELECT FOUND_ROWS()".to_owned()];
    steps.into_iter().map(ScriptStep::Query).collect()
}

/// Changes the session's state before or after a long string.
pub(super) fn long_statement(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    const SHOW_VARIABLES: &str = "SELECT @a, @b, @c";
    let (change, probe) = sql_gen.pick(&[
        (
            "SELECT COUNT(*) FROM t WHERE v <> '<long>' INTO {var}",
            SHOW_VARIABLES,
        ),
        ("SELECT LENGTH('<long>') INTO {var}", SHOW_VARIABLES),
        (
            "SELECT COUNT(*) INTO {var} FROM t WHERE v <> '<long>'",
            SHOW_VARIABLES,
        ),
        (
            "SELECT LENGTH('<long>') AS n, {var} := {digit}",
            SHOW_VARIABLES,
        ),
        (
            "SET {var} = LENGTH('<long>'), {var} = {digit}",
            SHOW_VARIABLES,
        ),
        (
            "SET /* <long> */ time_zone = '+03:00'",
            "SELECT @@time_zone",
        ),
        (
            "DO LENGTH('<long>'), GET_LOCK('l~', 0)",
            "SELECT RELEASE_ALL_LOCKS()",
        ),
        (
            "UPDATE t SET n = LENGTH('<long>') + LAST_INSERT_ID({key}) WHERE id = 1",
            "SELECT LAST_INSERT_ID()",
        ),
    ]);
    sql_gen.queries(&[change, probe])
}
