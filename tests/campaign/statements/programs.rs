//! Generates DDL for views, triggers, events, stored routines and schemas.

use super::Statement;
use super::words::Words;
use crate::memory::Shows;

const SECURITY: &[&str] = &["", "", "SQL SECURITY INVOKER "];

pub(super) fn view(words: &mut Words<'_>) -> Statement {
    let view = words.existing("view", 'v');
    let key = view.key("view");
    if words.one_in(5) {
        let if_there = words.maybe("IF EXISTS ");
        return Statement::new(format!("DROP VIEW {if_there}{view}"))
            .touching(view.to_string())
            .leaving(key, Shows::Gone);
    }
    let table = words.table();
    let column = words.column(&table);
    let begin = words.pick(&[
        "CREATE ",
        "CREATE OR REPLACE ",
        "CREATE OR REPLACE ALGORITHM=TEMPTABLE ",
    ]);
    let security = words.pick(SECURITY);
    let select = match words.below(3) {
        0 => format!("SELECT * FROM {table}"),
        1 => format!("SELECT {column}, COUNT(*) AS many FROM {table} GROUP BY 1"),
        _ => format!("SELECT CONNECTION_ID() AS me, {column} FROM {table} WHERE {column} > 5"),
    };
    Statement::new(format!("{begin}{security}VIEW {view} AS {select}"))
        .touching(view.to_string())
        .touching("view ")
        .leaving(key, Shows::There)
}

pub(super) fn trigger(words: &mut Words<'_>) -> Statement {
    let trigger = words.existing("trigger", 'g');
    let key = trigger.key("trigger");
    if words.one_in(3) {
        let if_there = words.maybe("IF EXISTS ");
        return Statement::new(format!("DROP TRIGGER {if_there}{trigger}"))
            .touching(trigger.to_string())
            .leaving(key, Shows::Gone);
    }
    let mut table = words.table();
    table.schema.clone_from(&trigger.schema);
    let if_absent = words.maybe("IF NOT EXISTS ");
    let moment = words.pick(&[
        "BEFORE INSERT",
        "AFTER INSERT",
        "BEFORE UPDATE",
        "AFTER DELETE",
    ]);
    let other = words.table();
    let column = words.column(&other);
    let action = match words.below(3) {
        0 => format!("SET @last = {}", words.below(100)),
        1 => format!("INSERT INTO {other} ({column}) VALUES (5)"),
        _ => {
            format!("BEGIN DELETE FROM {other} WHERE {column} = 17 LIMIT 1; SET @now = NOW(); END")
        }
    };
    // With IF NOT EXISTS, the statement also succeeds if another table has a trigger of this name,
    // so only existence is checked.
    Statement::new(format!(
        "CREATE TRIGGER {if_absent}{trigger} {moment} ON {table} FOR EACH ROW {action}"
    ))
    .touching(trigger.to_string())
    .leaving(key, Shows::There)
}

/// Generates DDL for a scheduled event. Each event expires after 15 s, so that the servers can be
/// compared, and is preserved afterwards.
pub(super) fn event(words: &mut Words<'_>) -> Statement {
    let event = words.existing("event", 'e');
    let key = event.key("event");
    let statement = |text: String| Statement::new(text).touching(event.to_string());
    match words.below(6) {
        0 => {
            let if_there = words.maybe("IF EXISTS ");
            statement(format!("DROP EVENT {if_there}{event}")).leaving(key, Shows::Gone)
        }
        1 => {
            let comment = format!("'{}'", 1000 + words.below(9000));
            statement(format!("ALTER EVENT {event} COMMENT {comment}"))
                .leaving(key, Shows::With(comment))
        }
        _ => {
            let table = words.table();
            let (column, if_absent) = (words.column(&table), words.maybe("IF NOT EXISTS "));
            statement(format!(
                "CREATE EVENT {if_absent}{event} ON SCHEDULE EVERY 2 SECOND ENDS NOW() + INTERVAL 15 SECOND \
                 ON COMPLETION PRESERVE DO INSERT INTO {table} ({column}) VALUES (3)"
            ))
            .leaving(key, Shows::There)
        }
    }
}

pub(super) fn routine(words: &mut Words<'_>) -> Statement {
    let (kind, letter) = words.pick(&[("procedure", 'p'), ("function", 'f')]);
    let routine = words.existing(kind, letter);
    let key = routine.key(kind);
    let table = words.table();
    // Accounts are affected too: the creator of a routine gets privileges on it, and dropping it
    // revokes all of them.
    let statement = |text: String| {
        Statement::new(text)
            .touching(routine.to_string())
            .touching("account ")
    };
    match words.below(5) {
        0 => {
            let if_there = words.maybe("IF EXISTS ");
            statement(format!("DROP {kind} {if_there}{routine}")).leaving(key, Shows::Gone)
        }
        1 => statement(format!(
            "ALTER {kind} {routine} COMMENT '{}'",
            words.below(100)
        )),
        _ => {
            let if_absent = words.maybe("IF NOT EXISTS ");
            let column = words.column(&table);
            let text = match kind {
                "procedure" => format!(
                    "CREATE PROCEDURE {if_absent}{routine}() BEGIN INSERT INTO {table} ({column}) VALUES (1); \
                     FLUSH TABLES; DELETE FROM {table} WHERE {column} = 2; END"
                ),
                _ => format!(
                    "CREATE FUNCTION {if_absent}{routine}(a INT) RETURNS INT DETERMINISTIC RETURN a + {}",
                    words.below(100)
                ),
            };
            statement(text).leaving(key, Shows::There)
        }
    }
}

pub(super) fn schema(words: &mut Words<'_>) -> Statement {
    let schema = words.schema();
    let key = format!("schema `{schema}`");
    // This matches the schema and all objects in it. A drop can also affect any object that refers
    // to them.
    let statement = |text: String| Statement::new(text).touching(format!("`{schema}`"));
    match words.below(6) {
        0 => statement(format!("DROP DATABASE IF EXISTS `{schema}`"))
            .touching(String::new())
            .leaving(key, Shows::Gone),
        1 => statement(format!(
            "ALTER DATABASE `{schema}` CHARACTER SET {}",
            words.pick(&["latin1", "utf8mb4"])
        )),
        // A view becomes readable again once the schema of its tables exists again.
        _ => statement(format!("CREATE DATABASE IF NOT EXISTS `{schema}`"))
            .touching("view ")
            .leaving(key, Shows::There),
    }
}
