//! Generates short command sequences that are typical of applications, such as transactions,
//! prepared statements and locks.

use super::generator::SqlGenerator;
use super::probes::random_probe;
use super::settings::random_set;
use crate::script::{ParameterValue, ScriptStep};

const WRITES: &[&str] = &[
    "INSERT INTO {in}t VALUES ({digit}, '{word}', {digit})",
    "INSERT INTO {in}t (id, v) VALUES (1{digit}, DATABASE()), (2{digit}, '{word}')",
    "INSERT IGNORE INTO {in}t VALUES ({key}, '{word}', 1)",
    "INSERT INTO {in}t VALUES ({key}, 'x', 1) ON DUPLICATE KEY UPDATE n = n + 1",
    "REPLACE INTO {in}t VALUES ({key}, '{word}', 2)",
    "UPDATE {in}t SET n = n + 1 WHERE id < {digit}",
    "UPDATE {in}t SET v = 'a long text that does not fit into the column of this table' WHERE id = {key}",
    "UPDATE {in}t SET v = COALESCE({var}, 'none') WHERE id = {key}",
    "DELETE FROM {in}t WHERE id = {key}",
    "INSERT INTO {in}orders (v) VALUES ('{word}')",
    "INSERT INTO {in}items VALUES ({digit}, '{word}')",
];

const READS: &[&str] = &[
    "SELECT * FROM {in}t ORDER BY id",
    "SELECT COUNT(*), MAX(v) FROM {in}t",
    "SELECT v FROM {in}t WHERE id = {key} FOR UPDATE",
    "SELECT id FROM t ORDER BY id LIMIT 2",
];

pub(super) fn random_write(sql_gen: &mut SqlGenerator<'_>) -> String {
    sql_gen.fill_one_of(WRITES)
}

pub(super) fn use_schema(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let schema = sql_gen.fill("{schema}");
    let switch = match sql_gen.below(4) {
        0 => ScriptStep::Use(schema),
        1 => ScriptStep::Query(format!("USE `{schema}`")),
        2 => ScriptStep::Query("USE nowhere".to_owned()),
        _ => ScriptStep::Query(format!("USE {schema}")),
    };
    vec![switch, ScriptStep::Query(random_write(sql_gen))]
}

pub(super) fn rows(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let read = sql_gen.fill_one_of(READS);
    vec![
        ScriptStep::Query(random_write(sql_gen)),
        ScriptStep::Query(read),
    ]
}

pub(super) fn variables(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    const FORMS: &[&str] = &[
        "SET {var} = {value}",
        "SET {var} := {value}",
        "SET {var} = {value}, {var} = {value}",
        "SELECT {var} := {value}",
        "SELECT {value} INTO {var}",
        "SELECT id, v INTO {var}, {var} FROM t WHERE id = {key}",
        "DO {var} := {value}",
        "UPDATE t SET n = ({var} := n + 1) WHERE id = {key}",
        "INSERT INTO t VALUES ({digit}, {var} := '{word}', 1)",
        "SELECT MAX(id) FROM t INTO {var}",
    ];
    let count = 1 + sql_gen.below(3);
    let mut steps: Vec<_> = (0..count)
        .map(|_| ScriptStep::Query(sql_gen.fill_one_of(FORMS)))
        .collect();
    steps.extend(sql_gen.queries(&["SELECT {var}, {var}"]));
    steps
}

pub(super) fn transaction(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let begin = sql_gen.fill_one_of(&[
        "BEGIN",
        "START TRANSACTION",
        "START TRANSACTION READ ONLY",
        "START TRANSACTION WITH CONSISTENT SNAPSHOT",
        "begin work",
        "SET autocommit = 0",
    ]);
    let mut steps = vec![ScriptStep::Query(begin)];
    for _ in 0..1 + sql_gen.below(4) {
        let text = match sql_gen.below(6) {
            0 => "SAVEPOINT s".to_owned(),
            1 => "ROLLBACK TO s".to_owned(),
            2 => "RELEASE SAVEPOINT s".to_owned(),
            3 => sql_gen.fill_one_of(READS),
            _ => random_write(sql_gen),
        };
        steps.push(ScriptStep::Query(text));
    }
    let end = sql_gen.pick(&[
        "COMMIT",
        "COMMIT",
        "ROLLBACK",
        "COMMIT AND CHAIN",
        "BEGIN",
        "SET autocommit = 1",
    ]);
    steps.push(ScriptStep::Query(end.to_owned()));
    steps
}

pub(super) fn errors(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    vec![
        ScriptStep::Query(failing_statement(sql_gen)),
        ScriptStep::Query(random_write(sql_gen)),
    ]
}

fn failing_statement(sql_gen: &mut SqlGenerator<'_>) -> String {
    sql_gen.fill_one_of(&[
        "INSERT INTO t VALUES (1, 'again', 1)",
        "INSERT INTO t VALUES (4{digit}, 'x', 1), (1, 'again', 1)",
        "SELECT nothing FROM t",
        "SELECT * FROM nowhere",
        "SELECT (SELECT id FROM t)",
        "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'no'",
        "this is no statement",
        "UPDATE t SET n = 'x' WHERE id = 1",
        "SELECT CAST('x' AS SIGNED)",
        "INSERT INTO t VALUES (7, '{word}', 99999999999)",
    ])
}

/// Generates a statement for a multi-statement query. Not all of them are allowed in a stored
/// procedure.
fn any_statement(sql_gen: &mut SqlGenerator<'_>) -> String {
    match sql_gen.below(9) {
        0 => sql_gen.fill("USE {schema}"),
        1 => random_set(sql_gen),
        2 => sql_gen.fill("SET {var} = {value}"),
        3 => sql_gen
            .pick(&["BEGIN", "COMMIT", "ROLLBACK", "SET autocommit = 0"])
            .to_owned(),
        4 => random_probe(sql_gen),
        5 => sql_gen.fill("SELECT {var} := {value}"),
        6 => sql_gen.fill_one_of(&[
            "CREATE TEMPORARY TABLE IF NOT EXISTS made (id INT, v VARCHAR(40))",
            "SELECT nothing",
            "INSERT INTO t VALUES (1, 'again', 1)",
            "PREPARE p FROM 'SELECT * FROM t ORDER BY id'",
        ]),
        _ => random_write(sql_gen),
    }
}

pub(super) fn multi_statement(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let count = 2 + sql_gen.below(3);
    let mut texts: Vec<_> = (0..count).map(|_| any_statement(sql_gen)).collect();
    if sql_gen.one_in(4) {
        texts.insert(0, "BEGIN".to_owned());
    }
    if sql_gen.one_in(2) {
        texts.push(failing_statement(sql_gen));
    }
    vec![
        ScriptStep::Query(texts.join("; ")),
        ScriptStep::Query(random_write(sql_gen)),
        ScriptStep::Query("COMMIT".to_owned()),
    ]
}

pub(super) fn temporary_table(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let create = sql_gen.fill_one_of(&[
        "CREATE TEMPORARY TABLE made (id INT, v VARCHAR(40))",
        "CREATE TEMPORARY TABLE made SELECT id, v FROM t",
        "CREATE TEMPORARY TABLE made LIKE t",
        "CREATE TEMPORARY TABLE t (id INT, v VARCHAR(40), n INT)",
        "CREATE TEMPORARY TABLE made (id INT, v VARCHAR(40)) ENGINE = MEMORY",
    ]);
    let mut steps = vec![ScriptStep::Query(create)];
    steps.extend(sql_gen.queries(&[
        "INSERT INTO made (id, v) VALUES ({digit}, '{word}')",
        "SELECT * FROM made ORDER BY id",
        "DROP TEMPORARY TABLE made",
        "DROP TEMPORARY TABLE IF EXISTS t",
    ]));
    steps.truncate(1 + sql_gen.below(5) as usize);
    steps
}

pub(super) fn insert_ids(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let insert = sql_gen.fill_one_of(&[
        "INSERT INTO {in}orders (v) VALUES ('{word}')",
        "INSERT INTO {in}orders (v) VALUES ('one'), ('two'), ('three')",
        "SELECT LAST_INSERT_ID({digit})",
        "UPDATE t SET n = LAST_INSERT_ID(n + 1) WHERE id = {key}",
        "INSERT INTO orders (id, v) VALUES (50{digit}, 'given')",
        "SET last_insert_id = 7{digit}",
        // This is below all generated ids, which differ between the servers.
        "SET insert_id = 30{digit}",
    ]);
    let mut steps = vec![ScriptStep::Query(insert)];
    if sql_gen.one_in(3) {
        steps.extend(sql_gen.queries(&["INSERT INTO orders (v) VALUES ('{word}')"]));
    }
    steps.extend(sql_gen.queries(&[
        "INSERT INTO {in}items VALUES (LAST_INSERT_ID(), '{word}')",
        "SELECT LAST_INSERT_ID(), @@last_insert_id",
    ]));
    steps
}

pub(super) fn diagnostics(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let first = sql_gen.fill_one_of(&[
        "SELECT SQL_CALC_FOUND_ROWS id FROM t ORDER BY id LIMIT 1",
        "SELECT id FROM t",
        "UPDATE t SET n = 5",
        "SELECT CAST('x' AS SIGNED)",
        "DROP TABLE IF EXISTS nowhere",
    ]);
    let then = sql_gen.pick(&[
        "SELECT FOUND_ROWS()",
        "SELECT ROW_COUNT()",
        "SHOW WARNINGS",
        "GET DIAGNOSTICS @c = NUMBER",
        "GET DIAGNOSTICS CONDITION 1 @c = MESSAGE_TEXT",
    ]);
    vec![ScriptStep::Query(first), ScriptStep::Query(then.to_owned())]
}

pub(super) fn prepared_in_sql(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let prepare = sql_gen.fill_one_of(&[
        "PREPARE p FROM 'SELECT * FROM t WHERE id > ? ORDER BY id'",
        "PREPARE p FROM 'INSERT INTO t VALUES (?, DATABASE(), 1)'",
        "PREPARE p FROM 'SELECT ?, @b, @@sql_mode'",
        "PREPARE p FROM 'SET @c = ?'",
        "PREPARE p FROM 'INSERT INTO orders (v) VALUES (?)'",
        "PREPARE p FROM 'SET SESSION time_zone = ?'",
    ]);
    let mut steps = vec![ScriptStep::Query(prepare)];
    steps.extend(sql_gen.queries(&[
        "SET @p = {digit}",
        "EXECUTE p USING @p",
        "EXECUTE p USING @p",
        "DEALLOCATE PREPARE p",
    ]));
    steps.truncate(3 + sql_gen.below(3) as usize);
    steps
}

pub(super) fn prepared(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let text = sql_gen.fill_one_of(&[
        "SELECT * FROM t WHERE id > ? ORDER BY id",
        "INSERT INTO t VALUES (?, DATABASE(), ?)",
        "INSERT INTO {in}t VALUES (?, '{word}', ?)",
        "INSERT INTO orders (v) VALUES (?)",
        "INSERT INTO items VALUES (LAST_INSERT_ID(), ?)",
        // Without the cast, the column's type would depend on when the server last prepared the statement.
        "SELECT ?, CAST(@a AS CHAR(200)), 'a' || 'b', 1/3",
        "SET @b = ?",
        "SELECT @c := ?",
        "SELECT id, v FROM t WHERE n = ? OR v = ? ORDER BY id",
        "UPDATE t SET v = ? WHERE id = {key}",
        "COMMIT",
        "SELECT SLEEP(0), DATABASE(), FOUND_ROWS()",
        "SHOW WARNINGS",
        "CREATE TEMPORARY TABLE IF NOT EXISTS made (id INT, v VARCHAR(40))",
        "SELECT nothing",
    ]);
    let name = sql_gen.below(3) as u8;
    let mut steps = vec![ScriptStep::Prepare(name, text)];
    if sql_gen.one_in(4) {
        steps.push(ScriptStep::Use(sql_gen.fill("{schema}")));
    }
    // Use the same parameter types in every execution: a server keeps the first types, and warns if
    // later ones differ.
    let kinds = [sql_gen.below(5), sql_gen.below(5)];
    for _ in 0..1 + sql_gen.below(3) {
        let values = kinds.iter().map(|kind| match kind {
            0 => ParameterValue::Null,
            1 => ParameterValue::Text(sql_gen.fill("{word}")),
            _ => ParameterValue::Integer(sql_gen.below(20).cast_signed()),
        });
        steps.push(ScriptStep::Execute(name, values.collect()));
    }
    match sql_gen.below(4) {
        0 => steps.extend([
            ScriptStep::Close(name),
            ScriptStep::Execute(name, Vec::new()),
        ]),
        1 => steps.insert(2, ScriptStep::ResetStatement(name)),
        _ => {}
    }
    steps
}

pub(super) fn named_locks(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let acquire = sql_gen.fill_one_of(&[
        "SELECT GET_LOCK('l~', 0)",
        "DO GET_LOCK('l~', 1)",
        "SET @c = GET_LOCK('l~', 0)",
        "SELECT GET_LOCK('l~', 0), GET_LOCK('m~', 0)",
        "INSERT INTO t VALUES ({digit}, GET_LOCK('l~', 0), 1)",
        "SELECT nothing, GET_LOCK('l~', 0)",
    ]);
    let mut steps = vec![ScriptStep::Query(acquire)];
    steps.extend(sql_gen.queries(&["SELECT IS_USED_LOCK('l~') = CONNECTION_ID()"]));
    if sql_gen.one_in(2) {
        let release = sql_gen.pick(&["SELECT RELEASE_LOCK('l~')", "SELECT RELEASE_ALL_LOCKS()"]);
        steps.push(ScriptStep::Query(release.to_owned()));
    }
    steps
}

pub(super) fn locked_tables(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let lock = sql_gen.fill_one_of(&["LOCK TABLES t WRITE", "LOCK TABLES t READ, orders WRITE"]);
    let mut steps = vec![
        ScriptStep::Query(lock),
        ScriptStep::Query(random_write(sql_gen)),
    ];
    if !sql_gen.one_in(3) {
        steps.push(ScriptStep::Query("UNLOCK TABLES".to_owned()));
    }
    steps
}

pub(super) fn handler(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    sql_gen.queries(&[
        "HANDLER t OPEN",
        "HANDLER t READ `PRIMARY` FIRST",
        "HANDLER t READ `PRIMARY` NEXT",
        "HANDLER t CLOSE",
    ])
}

pub(super) fn role(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let set = sql_gen.fill_one_of(&[
        "SET ROLE reader",
        "SET ROLE ALL",
        "SET ROLE NONE",
        "SET ROLE DEFAULT",
        "SET ROLE nobody",
    ]);
    let probe = sql_gen.pick(&["SELECT v FROM hidden.t", "SELECT CURRENT_ROLE()"]);
    vec![ScriptStep::Query(set), ScriptStep::Query(probe.to_owned())]
}

pub(super) fn xa(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let end = sql_gen.pick(&[
        &["XA COMMIT 'x~' ONE PHASE"][..],
        &["XA PREPARE 'x~'", "XA COMMIT 'x~'"],
        &["XA PREPARE 'x~'", "XA ROLLBACK 'x~'"],
        &["XA ROLLBACK 'x~'"],
    ]);
    let mut steps = sql_gen.queries(&[
        "XA START 'x~'",
        "INSERT INTO t VALUES ({digit}, 'xa', 1)",
        "XA END 'x~'",
    ]);
    steps.extend(sql_gen.queries(end));
    steps
}

pub(super) fn table_ddl(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    sql_gen.queries(&[
        "CREATE TABLE IF NOT EXISTS x (id INT PRIMARY KEY, v VARCHAR(40) DEFAULT '{word}')",
        "INSERT INTO x (id) VALUES ({digit})",
        "ALTER TABLE x ADD m INT DEFAULT {digit}",
        "SELECT * FROM x ORDER BY id",
        "DROP TABLE IF EXISTS x",
    ])
}

pub(super) fn reset(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    match sql_gen.one_in(3) {
        true => vec![ScriptStep::Ping],
        false => vec![ScriptStep::Reset],
    }
}

pub(super) fn change_user(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let schema = sql_gen.fill("{schema}");
    vec![ScriptStep::ChangeUser("guest".to_owned(), schema)]
}
