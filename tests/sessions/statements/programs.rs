//! Generates stored programs and views that change or depend on the caller's session state.

use super::stories::change;
use super::words::Words;
use crate::script::Step;

/// Statements that are allowed in any stored program, including functions and triggers.
const QUIET: &[&str] = &[
    "SET {var} = {value}",
    "SET {var} = {value}",
    "SET SESSION sql_mode = 'PIPES_AS_CONCAT'",
    "SET time_zone = '+03:00'",
    "SET sql_select_limit = 3",
    "SET div_precision_increment = 7",
    "SELECT id, v INTO {var}, {var} FROM north~.t WHERE id = 2",
    "DO GET_LOCK('l~', 0)",
    "DO LAST_INSERT_ID({digit})",
    "INSERT INTO north~.orders (v) VALUES ('{word}')",
    "SET {var} = LAST_INSERT_ID()",
    "CREATE TEMPORARY TABLE IF NOT EXISTS north~.made (id INT, v VARCHAR(40))",
];
/// Statements that are generated only in stored procedures.
const LOUD: &[&str] = &[
    "START TRANSACTION",
    "COMMIT",
    "ROLLBACK",
    "SET autocommit = 0",
    "SET TRANSACTION READ ONLY",
    "SELECT * FROM t ORDER BY id",
    "SELECT {var} := {value}",
    "SET NAMES latin1",
    "SET ROLE reader",
    "SAVEPOINT s",
    "INSERT INTO items VALUES (LAST_INSERT_ID(), '{word}')",
];

fn body(words: &mut Words<'_>, is_quiet: bool) -> String {
    let mut body = "BEGIN ".to_owned();
    if !is_quiet && words.one_in(4) {
        body += "START TRANSACTION; ";
        body += &change(words);
        body += "; ";
    }
    for _ in 0..1 + words.below(4) {
        body += &match words.below(3) {
            _ if is_quiet => words.one_of(QUIET),
            0 => words.one_of(QUIET),
            1 => words.one_of(LOUD),
            _ => change(words),
        };
        body += "; ";
    }
    if words.one_in(2) {
        body += "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'no'; ";
    }
    body
}

/// Returns the `definition` of a stored program, followed by one to three invocations chosen from
/// the templates in `invocations`.
fn run(words: &mut Words<'_>, define: String, how: &[&str]) -> Vec<Step> {
    let mut steps = vec![Step::Query(define)];
    for _ in 0..1 + words.below(3) {
        steps.push(Step::Query(words.one_of(how)));
    }
    steps
}

pub(super) fn procedure(words: &mut Words<'_>) -> Vec<Step> {
    let body = body(words, false);
    let define = format!("CREATE PROCEDURE north~.p(INOUT x INT) {body}SET x = 5; END");
    run(words, define, &["CALL north~.p({var})", "CALL p({var})"])
}

pub(super) fn function(words: &mut Words<'_>) -> Vec<Step> {
    let body = body(words, true);
    let define = format!("CREATE FUNCTION north~.f(x INT) RETURNS INT {body}RETURN x; END");
    let how = [
        "SELECT north~.f({digit})",
        "SELECT id, north~.f(id) FROM t ORDER BY id",
        "INSERT INTO items VALUES (north~.f({digit}), 'f')",
        "SET @c = north~.f(1)",
        "DO north~.f(1)",
    ];
    run(words, define, &how)
}

pub(super) fn trigger(words: &mut Words<'_>) -> Vec<Step> {
    let body = body(words, true);
    let define =
        format!("CREATE TRIGGER north~.g BEFORE INSERT ON north~.items FOR EACH ROW {body}END");
    let how = [
        "INSERT INTO north~.items VALUES ({digit}, '{word}')",
        "INSERT INTO items VALUES (1, 'g'), (2, 'g')",
    ];
    run(words, define, &how)
}

pub(super) fn view(words: &mut Words<'_>) -> Vec<Step> {
    let mut steps = function(words);
    steps.truncate(1);
    let define = words.one_of(&[
        "CREATE VIEW north~.w AS SELECT id, north~.f(id) AS y FROM north~.t",
        "CREATE VIEW north~.w AS SELECT id, CURRENT_ROLE() AS y FROM north~.t",
        "CREATE VIEW north~.w AS SELECT IS_FREE_LOCK('l~') AS id, DATABASE() AS y",
    ]);
    steps.extend(run(words, define, &["SELECT * FROM north~.w ORDER BY id"]));
    steps
}
