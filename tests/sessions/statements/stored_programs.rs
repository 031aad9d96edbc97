//! Generates stored programs and views that change or depend on the caller's session state.

use super::generator::SqlGenerator;
use super::sequences::random_write;
use crate::script::ScriptStep;

const CREATE_TEMPORARY_TABLE: &str =
    "CREATE TEMPORARY TABLE IF NOT EXISTS north~.made (id INT, v VARCHAR(40))";
/// Statements that are allowed in any stored program, including functions and triggers.
const ANY_PROGRAM_STATEMENTS: &[&str] = &[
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
    "SET {var} = SIGN(LAST_INSERT_ID())",
    CREATE_TEMPORARY_TABLE,
];
/// Statements that are generated only in stored procedures.
const PROCEDURE_STATEMENTS: &[&str] = &[
    "START TRANSACTION",
    "COMMIT",
    "ROLLBACK",
    "SET autocommit = 0",
    "SET TRANSACTION READ ONLY",
    "SELECT * FROM t ORDER BY id",
    // No variable may be the value. It would keep the type that it had when the server last loaded the procedure, and
    // other sessions' DDL decides when that happens.
    "SELECT {var} := {digit}",
    "SET NAMES latin1",
    "SET ROLE reader",
    "SAVEPOINT s",
    "INSERT INTO items VALUES (LAST_INSERT_ID(), '{word}')",
];

fn random_body(sql_gen: &mut SqlGenerator<'_>, is_function_or_trigger: bool) -> String {
    let mut body = "BEGIN ".to_owned();
    if !is_function_or_trigger && sql_gen.one_in(4) {
        body += "START TRANSACTION; ";
        body += &random_write(sql_gen);
        body += "; ";
    }
    for _ in 0..1 + sql_gen.below(4) {
        body += &match sql_gen.below(3) {
            _ if is_function_or_trigger => sql_gen.fill_one_of(ANY_PROGRAM_STATEMENTS),
            0 => sql_gen.fill_one_of(ANY_PROGRAM_STATEMENTS),
            1 => sql_gen.fill_one_of(PROCEDURE_STATEMENTS),
            _ => random_write(sql_gen),
        };
        body += "; ";
    }
    // If a statement in a transaction creates a temporary table and then fails, MySQL logs the rows
    // that it has rolled back, and the replicas diverge. So such a program does nothing else.
    if is_function_or_trigger && body.contains("CREATE TEMPORARY") {
        return "BEGIN ".to_owned() + CREATE_TEMPORARY_TABLE + "; ";
    }
    if sql_gen.one_in(2) {
        body += "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'no'; ";
    }
    body
}

/// Returns the `definition` of a stored program, followed by one to three invocations chosen from
/// the templates in `invocations`.
fn define_and_invoke(
    sql_gen: &mut SqlGenerator<'_>,
    definition: String,
    invocations: &[&str],
) -> Vec<ScriptStep> {
    let mut steps = vec![ScriptStep::Query(definition)];
    for _ in 0..1 + sql_gen.below(3) {
        steps.push(ScriptStep::Query(sql_gen.fill_one_of(invocations)));
    }
    steps
}

pub(super) fn procedure(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let body = random_body(sql_gen, false);
    let definition = format!("CREATE PROCEDURE north~.p(INOUT x INT) {body}SET x = 5; END");
    define_and_invoke(
        sql_gen,
        definition,
        &["CALL north~.p({var})", "CALL p({var})"],
    )
}

pub(super) fn function(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let body = random_body(sql_gen, true);
    let definition = format!("CREATE FUNCTION north~.f(x INT) RETURNS INT {body}RETURN x; END");
    let invocations = [
        "SELECT north~.f({digit})",
        "SELECT id, north~.f(id) FROM t ORDER BY id",
        "INSERT INTO items VALUES (north~.f({digit}), 'f')",
        "SET @c = north~.f(1)",
        "DO north~.f(1)",
    ];
    define_and_invoke(sql_gen, definition, &invocations)
}

pub(super) fn trigger(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let body = random_body(sql_gen, true);
    let definition =
        format!("CREATE TRIGGER north~.g BEFORE INSERT ON north~.items FOR EACH ROW {body}END");
    let invocations = [
        "INSERT INTO north~.items VALUES ({digit}, '{word}')",
        "INSERT INTO items VALUES (1, 'g'), (2, 'g')",
    ];
    define_and_invoke(sql_gen, definition, &invocations)
}

pub(super) fn view(sql_gen: &mut SqlGenerator<'_>) -> Vec<ScriptStep> {
    let mut steps = function(sql_gen);
    steps.truncate(1);
    let definition = sql_gen.fill_one_of(&[
        "CREATE VIEW north~.w AS SELECT id, north~.f(id) AS y FROM north~.t",
        "CREATE VIEW north~.w AS SELECT id, CURRENT_ROLE() AS y FROM north~.t",
        "CREATE VIEW north~.w AS SELECT IS_FREE_LOCK('l~') AS id, DATABASE() AS y",
    ]);
    steps.extend(define_and_invoke(
        sql_gen,
        definition,
        &["SELECT * FROM north~.w ORDER BY id"],
    ));
    steps
}
