//! Generates DDL for views, triggers, events, stored routines and schemas.

use super::RandomStatement;
use super::generator::SqlGenerator;
use crate::expected_schema::Postcondition;

const SQL_SECURITY_CLAUSES: &[&str] = &["", "", "SQL SECURITY INVOKER "];

pub(super) fn view(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let view = sql_gen.existing("view", 'v');
    let key = view.key("view");
    if sql_gen.one_in(5) {
        let if_exists = sql_gen.maybe("IF EXISTS ");
        return RandomStatement::new(format!("DROP VIEW {if_exists}{view}"))
            .affects(view.to_string())
            .ensures(key, Postcondition::Absent);
    }
    let table = sql_gen.table();
    let column = sql_gen.column(&table);
    let begin = sql_gen.pick(&[
        "CREATE ",
        "CREATE OR REPLACE ",
        "CREATE OR REPLACE ALGORITHM=TEMPTABLE ",
    ]);
    let security = sql_gen.pick(SQL_SECURITY_CLAUSES);
    let select = match sql_gen.below(3) {
        0 => format!("SELECT * FROM {table}"),
        1 => format!("SELECT {column}, COUNT(*) AS many FROM {table} GROUP BY 1"),
        _ => format!("SELECT CONNECTION_ID() AS me, {column} FROM {table} WHERE {column} > 5"),
    };
    RandomStatement::new(format!("{begin}{security}VIEW {view} AS {select}"))
        .affects(view.to_string())
        .affects("view ")
        .ensures(key, Postcondition::Present)
}

pub(super) fn trigger(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let trigger = sql_gen.existing("trigger", 'g');
    let key = trigger.key("trigger");
    if sql_gen.one_in(3) {
        let if_exists = sql_gen.maybe("IF EXISTS ");
        return RandomStatement::new(format!("DROP TRIGGER {if_exists}{trigger}"))
            .affects(trigger.to_string())
            .ensures(key, Postcondition::Absent);
    }
    let mut table = sql_gen.table();
    table.schema.clone_from(&trigger.schema);
    let if_not_exists = sql_gen.maybe("IF NOT EXISTS ");
    let timing = sql_gen.pick(&[
        "BEFORE INSERT",
        "AFTER INSERT",
        "BEFORE UPDATE",
        "AFTER DELETE",
    ]);
    let other = sql_gen.table();
    let column = sql_gen.column(&other);
    let action = match sql_gen.below(3) {
        0 => format!("SET @last = {}", sql_gen.below(100)),
        1 => format!("INSERT INTO {other} ({column}) VALUES (5)"),
        _ => {
            format!("BEGIN DELETE FROM {other} WHERE {column} = 17 LIMIT 1; SET @now = NOW(); END")
        }
    };
    // With IF NOT EXISTS, the statement also succeeds if another table has a trigger of this name,
    // so only existence is checked.
    RandomStatement::new(format!(
        "CREATE TRIGGER {if_not_exists}{trigger} {timing} ON {table} FOR EACH ROW {action}"
    ))
    .affects(trigger.to_string())
    .ensures(key, Postcondition::Present)
}

/// Generates DDL for a scheduled event. Each event expires after 15 s, so that the servers can be
/// compared, and is preserved afterwards.
pub(super) fn event(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let event = sql_gen.existing("event", 'e');
    let key = event.key("event");
    let statement = |text: String| RandomStatement::new(text).affects(event.to_string());
    match sql_gen.below(6) {
        0 => {
            let if_exists = sql_gen.maybe("IF EXISTS ");
            statement(format!("DROP EVENT {if_exists}{event}")).ensures(key, Postcondition::Absent)
        }
        1 => {
            let comment = format!("'{}'", 1000 + sql_gen.below(9000));
            statement(format!("ALTER EVENT {event} COMMENT {comment}"))
                .ensures(key, Postcondition::Contains(comment))
        }
        _ => {
            let table = sql_gen.table();
            let (column, if_not_exists) = (sql_gen.column(&table), sql_gen.maybe("IF NOT EXISTS "));
            statement(format!(
                "CREATE EVENT {if_not_exists}{event} ON SCHEDULE EVERY 2 SECOND ENDS NOW() + INTERVAL 15 SECOND \
                 ON COMPLETION PRESERVE DO INSERT INTO {table} ({column}) VALUES (3)"
            ))
            .ensures(key, Postcondition::Present)
        }
    }
}

pub(super) fn routine(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let (kind, letter) = sql_gen.pick(&[("procedure", 'p'), ("function", 'f')]);
    let routine = sql_gen.existing(kind, letter);
    let key = routine.key(kind);
    let table = sql_gen.table();
    // Accounts are affected too: the creator of a routine gets privileges on it, and dropping it
    // revokes all of them.
    let statement = |text: String| {
        RandomStatement::new(text)
            .affects(routine.to_string())
            .affects("account ")
    };
    match sql_gen.below(5) {
        0 => {
            let if_exists = sql_gen.maybe("IF EXISTS ");
            statement(format!("DROP {kind} {if_exists}{routine}"))
                .ensures(key, Postcondition::Absent)
        }
        1 => statement(format!(
            "ALTER {kind} {routine} COMMENT '{}'",
            sql_gen.below(100)
        )),
        _ => {
            let if_not_exists = sql_gen.maybe("IF NOT EXISTS ");
            let column = sql_gen.column(&table);
            let text = match kind {
                "procedure" => format!(
                    "CREATE PROCEDURE {if_not_exists}{routine}() BEGIN INSERT INTO {table} ({column}) VALUES (1); \
                     FLUSH TABLES; DELETE FROM {table} WHERE {column} = 2; END"
                ),
                _ => format!(
                    "CREATE FUNCTION {if_not_exists}{routine}(a INT) RETURNS INT DETERMINISTIC RETURN a + {}",
                    sql_gen.below(100)
                ),
            };
            statement(text).ensures(key, Postcondition::Present)
        }
    }
}

pub(super) fn schema(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let schema = sql_gen.schema();
    let key = format!("schema `{schema}`");
    // This matches the schema and all objects in it. A drop can also affect any object that refers
    // to them.
    let statement = |text: String| RandomStatement::new(text).affects(format!("`{schema}`"));
    match sql_gen.below(6) {
        0 => statement(format!("DROP DATABASE IF EXISTS `{schema}`"))
            .affects(String::new())
            .ensures(key, Postcondition::Absent),
        1 => statement(format!(
            "ALTER DATABASE `{schema}` CHARACTER SET {}",
            sql_gen.pick(&["latin1", "utf8mb4"])
        )),
        // A view becomes readable again once the schema of its tables exists again.
        _ => statement(format!("CREATE DATABASE IF NOT EXISTS `{schema}`"))
            .affects("view ")
            .ensures(key, Postcondition::Present),
    }
}
