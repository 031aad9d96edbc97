//! Generates short command sequences that are typical of applications, such as transactions,
//! prepared statements and locks.

use super::looks::look;
use super::settings::set;
use super::words::Words;
use crate::script::{Step, Value};

const CHANGES: &[&str] = &[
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

pub(super) fn change(words: &mut Words<'_>) -> String {
    words.one_of(CHANGES)
}

pub(super) fn schema(words: &mut Words<'_>) -> Vec<Step> {
    let schema = words.fill("{schema}");
    let go = match words.below(4) {
        0 => Step::Use(schema),
        1 => Step::Query(format!("USE `{schema}`")),
        2 => Step::Query("USE nowhere".to_owned()),
        _ => Step::Query(format!("USE {schema}")),
    };
    vec![go, Step::Query(change(words))]
}

pub(super) fn rows(words: &mut Words<'_>) -> Vec<Step> {
    let read = words.one_of(READS);
    vec![Step::Query(change(words)), Step::Query(read)]
}

pub(super) fn variables(words: &mut Words<'_>) -> Vec<Step> {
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
    let count = 1 + words.below(3);
    let mut steps: Vec<_> = (0..count)
        .map(|_| Step::Query(words.one_of(FORMS)))
        .collect();
    steps.extend(words.all(&["SELECT {var}, {var}"]));
    steps
}

pub(super) fn transaction(words: &mut Words<'_>) -> Vec<Step> {
    let begin = words.one_of(&[
        "BEGIN",
        "START TRANSACTION",
        "START TRANSACTION READ ONLY",
        "START TRANSACTION WITH CONSISTENT SNAPSHOT",
        "begin work",
        "SET autocommit = 0",
    ]);
    let mut steps = vec![Step::Query(begin)];
    for _ in 0..1 + words.below(4) {
        let text = match words.below(6) {
            0 => "SAVEPOINT s".to_owned(),
            1 => "ROLLBACK TO s".to_owned(),
            2 => "RELEASE SAVEPOINT s".to_owned(),
            3 => words.one_of(READS),
            _ => change(words),
        };
        steps.push(Step::Query(text));
    }
    let end = words.pick(&[
        "COMMIT",
        "COMMIT",
        "ROLLBACK",
        "COMMIT AND CHAIN",
        "BEGIN",
        "SET autocommit = 1",
    ]);
    steps.push(Step::Query(end.to_owned()));
    steps
}

pub(super) fn errors(words: &mut Words<'_>) -> Vec<Step> {
    vec![Step::Query(error(words)), Step::Query(change(words))]
}

fn error(words: &mut Words<'_>) -> String {
    words.one_of(&[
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
fn any(words: &mut Words<'_>) -> String {
    match words.below(9) {
        0 => words.fill("USE {schema}"),
        1 => set(words),
        2 => words.fill("SET {var} = {value}"),
        3 => words
            .pick(&["BEGIN", "COMMIT", "ROLLBACK", "SET autocommit = 0"])
            .to_owned(),
        4 => look(words),
        5 => words.fill("SELECT {var} := {value}"),
        6 => words.one_of(&[
            "CREATE TEMPORARY TABLE IF NOT EXISTS made (id INT, v VARCHAR(40))",
            "SELECT nothing",
            "INSERT INTO t VALUES (1, 'again', 1)",
            "PREPARE p FROM 'SELECT * FROM t ORDER BY id'",
        ]),
        _ => change(words),
    }
}

pub(super) fn several(words: &mut Words<'_>) -> Vec<Step> {
    let count = 2 + words.below(3);
    let mut texts: Vec<_> = (0..count).map(|_| any(words)).collect();
    if words.one_in(4) {
        texts.insert(0, "BEGIN".to_owned());
    }
    if words.one_in(2) {
        texts.push(error(words));
    }
    vec![
        Step::Query(texts.join("; ")),
        Step::Query(change(words)),
        Step::Query("COMMIT".to_owned()),
    ]
}

pub(super) fn temporary(words: &mut Words<'_>) -> Vec<Step> {
    let make = words.one_of(&[
        "CREATE TEMPORARY TABLE made (id INT, v VARCHAR(40))",
        "CREATE TEMPORARY TABLE made SELECT id, v FROM t",
        "CREATE TEMPORARY TABLE made LIKE t",
        "CREATE TEMPORARY TABLE t (id INT, v VARCHAR(40), n INT)",
        "CREATE TEMPORARY TABLE made (id INT, v VARCHAR(40)) ENGINE = MEMORY",
    ]);
    let mut steps = vec![Step::Query(make)];
    steps.extend(words.all(&[
        "INSERT INTO made (id, v) VALUES ({digit}, '{word}')",
        "SELECT * FROM made ORDER BY id",
        "DROP TEMPORARY TABLE made",
        "DROP TEMPORARY TABLE IF EXISTS t",
    ]));
    steps.truncate(1 + words.below(5) as usize);
    steps
}

pub(super) fn ids(words: &mut Words<'_>) -> Vec<Step> {
    let insert = words.one_of(&[
        "INSERT INTO {in}orders (v) VALUES ('{word}')",
        "INSERT INTO {in}orders (v) VALUES ('one'), ('two'), ('three')",
        "SELECT LAST_INSERT_ID({digit})",
        "UPDATE t SET n = LAST_INSERT_ID(n + 1) WHERE id = {key}",
        "INSERT INTO orders (id, v) VALUES (50{digit}, 'given')",
        "SET last_insert_id = 7{digit}",
        "SET insert_id = 300000{digit}",
    ]);
    let mut steps = vec![Step::Query(insert)];
    if words.one_in(3) {
        steps.extend(words.all(&["INSERT INTO orders (v) VALUES ('{word}')"]));
    }
    steps.extend(words.all(&[
        "INSERT INTO {in}items VALUES (LAST_INSERT_ID(), '{word}')",
        "SELECT LAST_INSERT_ID(), @@last_insert_id",
    ]));
    steps
}

pub(super) fn counts(words: &mut Words<'_>) -> Vec<Step> {
    let first = words.one_of(&[
        "SELECT SQL_CALC_FOUND_ROWS id FROM t ORDER BY id LIMIT 1",
        "SELECT id FROM t",
        "UPDATE t SET n = 5",
        "SELECT CAST('x' AS SIGNED)",
        "DROP TABLE IF EXISTS nowhere",
    ]);
    let then = words.pick(&[
        "SELECT FOUND_ROWS()",
        "SELECT ROW_COUNT()",
        "SHOW WARNINGS",
        "GET DIAGNOSTICS @c = NUMBER",
        "GET DIAGNOSTICS CONDITION 1 @c = MESSAGE_TEXT",
    ]);
    vec![Step::Query(first), Step::Query(then.to_owned())]
}

pub(super) fn prepared_in_sql(words: &mut Words<'_>) -> Vec<Step> {
    let prepare = words.one_of(&[
        "PREPARE p FROM 'SELECT * FROM t WHERE id > ? ORDER BY id'",
        "PREPARE p FROM 'INSERT INTO t VALUES (?, DATABASE(), 1)'",
        "PREPARE p FROM 'SELECT ?, @b, @@sql_mode'",
        "PREPARE p FROM 'SET @c = ?'",
        "PREPARE p FROM 'INSERT INTO orders (v) VALUES (?)'",
        "PREPARE p FROM 'SET SESSION time_zone = ?'",
    ]);
    let mut steps = vec![Step::Query(prepare)];
    steps.extend(words.all(&[
        "SET @p = {digit}",
        "EXECUTE p USING @p",
        "EXECUTE p USING @p",
        "DEALLOCATE PREPARE p",
    ]));
    steps.truncate(3 + words.below(3) as usize);
    steps
}

pub(super) fn prepared(words: &mut Words<'_>) -> Vec<Step> {
    let text = words.one_of(&[
        "SELECT * FROM t WHERE id > ? ORDER BY id",
        "INSERT INTO t VALUES (?, DATABASE(), ?)",
        "INSERT INTO {in}t VALUES (?, '{word}', ?)",
        "INSERT INTO orders (v) VALUES (?)",
        "INSERT INTO items VALUES (LAST_INSERT_ID(), ?)",
        "SELECT ?, @a, 'a' || 'b', 1/3",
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
    let name = words.below(3) as u8;
    let mut steps = vec![Step::Prepare(name, text)];
    if words.one_in(4) {
        steps.push(Step::Use(words.fill("{schema}")));
    }
    // Use the same parameter types in every execution: a server keeps the first types, and warns if
    // later ones differ.
    let kinds = [words.below(5), words.below(5)];
    for _ in 0..1 + words.below(3) {
        let values = kinds.iter().map(|kind| match kind {
            0 => Value::Null,
            1 => Value::Text(words.fill("{word}")),
            _ => Value::Integer(words.below(20).cast_signed()),
        });
        steps.push(Step::Execute(name, values.collect()));
    }
    match words.below(4) {
        0 => steps.extend([Step::Close(name), Step::Execute(name, Vec::new())]),
        1 => steps.insert(2, Step::ResetStatement(name)),
        _ => {}
    }
    steps
}

pub(super) fn locks(words: &mut Words<'_>) -> Vec<Step> {
    let take = words.one_of(&[
        "SELECT GET_LOCK('l~', 0)",
        "DO GET_LOCK('l~', 1)",
        "SET @c = GET_LOCK('l~', 0)",
        "SELECT GET_LOCK('l~', 0), GET_LOCK('m~', 0)",
        "INSERT INTO t VALUES ({digit}, GET_LOCK('l~', 0), 1)",
        "SELECT nothing, GET_LOCK('l~', 0)",
    ]);
    let mut steps = vec![Step::Query(take)];
    steps.extend(words.all(&["SELECT IS_USED_LOCK('l~') = CONNECTION_ID()"]));
    if words.one_in(2) {
        let give = words.pick(&["SELECT RELEASE_LOCK('l~')", "SELECT RELEASE_ALL_LOCKS()"]);
        steps.push(Step::Query(give.to_owned()));
    }
    steps
}

pub(super) fn locked_tables(words: &mut Words<'_>) -> Vec<Step> {
    let lock = words.one_of(&["LOCK TABLES t WRITE", "LOCK TABLES t READ, orders WRITE"]);
    let mut steps = vec![Step::Query(lock), Step::Query(change(words))];
    if !words.one_in(3) {
        steps.push(Step::Query("UNLOCK TABLES".to_owned()));
    }
    steps
}

pub(super) fn handler(words: &mut Words<'_>) -> Vec<Step> {
    words.all(&[
        "HANDLER t OPEN",
        "HANDLER t READ `PRIMARY` FIRST",
        "HANDLER t READ `PRIMARY` NEXT",
        "HANDLER t CLOSE",
    ])
}

pub(super) fn role(words: &mut Words<'_>) -> Vec<Step> {
    let set = words.one_of(&[
        "SET ROLE reader",
        "SET ROLE ALL",
        "SET ROLE NONE",
        "SET ROLE DEFAULT",
        "SET ROLE nobody",
    ]);
    let look = words.pick(&["SELECT v FROM hidden.t", "SELECT CURRENT_ROLE()"]);
    vec![Step::Query(set), Step::Query(look.to_owned())]
}

pub(super) fn xa(words: &mut Words<'_>) -> Vec<Step> {
    let end = words.pick(&[
        &["XA COMMIT 'x~' ONE PHASE"][..],
        &["XA PREPARE 'x~'", "XA COMMIT 'x~'"],
        &["XA PREPARE 'x~'", "XA ROLLBACK 'x~'"],
        &["XA ROLLBACK 'x~'"],
    ]);
    let mut steps = words.all(&[
        "XA START 'x~'",
        "INSERT INTO t VALUES ({digit}, 'xa', 1)",
        "XA END 'x~'",
    ]);
    steps.extend(words.all(end));
    steps
}

pub(super) fn table(words: &mut Words<'_>) -> Vec<Step> {
    words.all(&[
        "CREATE TABLE IF NOT EXISTS x (id INT PRIMARY KEY, v VARCHAR(40) DEFAULT '{word}')",
        "INSERT INTO x (id) VALUES ({digit})",
        "ALTER TABLE x ADD m INT DEFAULT {digit}",
        "SELECT * FROM x ORDER BY id",
        "DROP TABLE IF EXISTS x",
    ])
}

pub(super) fn reset(words: &mut Words<'_>) -> Vec<Step> {
    match words.one_in(3) {
        true => vec![Step::Ping],
        false => vec![Step::Reset],
    }
}

pub(super) fn user(words: &mut Words<'_>) -> Vec<Step> {
    let schema = words.fill("{schema}");
    vec![Step::ChangeUser("guest".to_owned(), schema)]
}
