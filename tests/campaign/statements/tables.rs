//! Generates DDL for tables, including their columns, keys and partitions.

use super::Statement;
use super::words::{Name, Words};
use crate::memory::Shows;

const TYPES: &[&str] = &[
    "INT",
    "INT NOT NULL DEFAULT 7",
    "BIGINT UNSIGNED",
    "DECIMAL(12,4)",
    "DOUBLE",
    "VARCHAR(40)",
    "VARCHAR(60) CHARACTER SET latin1",
    "VARCHAR(40) COLLATE utf8mb4_bin",
    "CHAR(36) DEFAULT (UUID())",
    "TEXT",
    "JSON",
    "TIMESTAMP",
    "TIMESTAMP NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP",
    "DATETIME(3) DEFAULT NOW(3)",
    "ENUM('7','8','nine')",
    "VARBINARY(40) INVISIBLE",
];

/// Wraps DDL that affects `table` and all views, because it can make a view valid or invalid. For
/// DDL that also drops or moves triggers, use [`rename_or_drop_ddl`].
fn defines(text: String, table: &Name) -> Statement {
    Statement::new(text)
        .touching(table.to_string())
        .touching("view ")
}

fn column(words: &mut Words<'_>) -> String {
    let (name, kind) = (words.new_column(), words.pick(TYPES));
    format!("{name} {kind}")
}

fn partitions(words: &mut Words<'_>, column: &str) -> String {
    match words.below(3) {
        0 => format!(
            "PARTITION BY HASH({column}) PARTITIONS {}",
            2 + words.below(3)
        ),
        1 => format!("PARTITION BY KEY({column}) PARTITIONS 2"),
        _ => format!(
            "PARTITION BY RANGE ({column}) (PARTITION p0 VALUES LESS THAN (500), PARTITION p1 VALUES LESS THAN MAXVALUE)"
        ),
    }
}

pub(super) fn create(words: &mut Words<'_>) -> Statement {
    let table = words.name('t');
    let first = words.new_column();
    let if_absent = words.maybe("IF NOT EXISTS ");
    // Half of the tables have no key at all.
    let (head, can_part) = match words.below(6) {
        0 => (format!("{first} INT AUTO_INCREMENT PRIMARY KEY"), true),
        1 => (format!("{first} BIGINT PRIMARY KEY"), true),
        2 => (format!("{first} INT, UNIQUE KEY ({first})"), true),
        _ => (format!("{first} VARCHAR(40)"), false),
    };
    let more: String = (0..words.below(4))
        .map(|_| format!(", {}", column(words)))
        .collect();
    let options = words.pick(&[
        "",
        "",
        " ROW_FORMAT=COMPRESSED",
        " COMMENT='made'",
        " CHARSET=latin1",
    ]);
    let parts = match can_part && words.one_in(5) {
        true => format!(" {}", partitions(words, &first)),
        false => String::new(),
    };
    let text = format!("CREATE TABLE {if_absent}{table} ({head}{more}){options}{parts}");
    defines(text, &table).leaving(table.key("table"), Shows::There)
}

pub(super) fn copy(words: &mut Words<'_>) -> Statement {
    let (from, to) = (words.table(), words.name('t'));
    let number = words.new_column();
    let text = match words.below(4) {
        0 => format!("CREATE TABLE {to} LIKE {from}"),
        1 => format!("CREATE TABLE IF NOT EXISTS {to} AS SELECT * FROM {from} LIMIT 100"),
        2 => format!(
            "CREATE TABLE {to} ({number} INT AUTO_INCREMENT PRIMARY KEY) SELECT * FROM {from} LIMIT 100"
        ),
        _ => format!("CREATE TABLE {to} SELECT * FROM {from}"),
    };
    defines(text, &to).leaving(to.key("table"), Shows::There)
}

fn clause(words: &mut Words<'_>, table: &Name) -> String {
    let (old, new) = (words.column(table), words.new_column());
    let kind = words.pick(TYPES);
    match words.below(17) {
        0 => format!("DROP COLUMN {old}"),
        1 => format!("MODIFY {old} {kind}"),
        2 => format!("CHANGE {old} {new} {kind}"),
        3 => format!("RENAME COLUMN {old} TO {new}"),
        4 => format!("ADD INDEX ({old})"),
        5 => format!("ADD UNIQUE KEY ({old})"),
        6 => format!("ADD FULLTEXT KEY ({old})"),
        7 => format!(
            "ADD {new} INT GENERATED ALWAYS AS (LENGTH({old})) {}",
            words.pick(&["VIRTUAL", "STORED"])
        ),
        8 => format!("ALTER COLUMN {old} SET DEFAULT 9"),
        9 => format!("COMMENT = '{}'", words.below(100)),
        10 => "ENGINE = InnoDB".to_owned(),
        11 => format!(
            "CONVERT TO CHARACTER SET {}",
            words.pick(&["latin1", "utf8mb4", "utf8mb3"])
        ),
        12 => "FORCE, ALGORITHM = COPY".to_owned(),
        13 => {
            let parent = words.table();
            let column = words.column(&parent);
            format!("ADD FOREIGN KEY ({old}) REFERENCES {parent} ({column}) ON DELETE CASCADE")
        }
        14 => "DROP PRIMARY KEY".to_owned(),
        15 => match words.one_in(2) {
            true => "REMOVE PARTITIONING".to_owned(),
            false => partitions(words, &old),
        },
        _ => format!("ADD CHECK ({old} <> 13)"),
    }
}

pub(super) fn alter(words: &mut Words<'_>) -> Statement {
    let table = words.table();
    if words.one_in(2) {
        // ADD COLUMN is the most common change in applications, and its effect can be verified.
        let (column, kind) = (words.new_column(), words.pick(TYPES));
        let place = words.pick(&["", " FIRST", ", ALGORITHM = COPY", ", ALGORITHM = INPLACE"]);
        let text = format!("ALTER TABLE {table} ADD COLUMN {column} {kind}{place}");
        return defines(text, &table).leaving(table.key("table"), Shows::With(column));
    }
    let text = format!("ALTER TABLE {table} {}", clause(words, &table));
    // Other tables are affected too, because their foreign keys may refer to this table's columns.
    defines(text, &table).touching("table ")
}

/// Generates DDL that adds an `AUTO_INCREMENT` column. In a table without a key, each server may
/// number the rows in a different order.
pub(super) fn number_rows(words: &mut Words<'_>) -> Statement {
    let (table, column) = (words.table(), words.new_column());
    let kind = words.pick(&[
        "INT AUTO_INCREMENT PRIMARY KEY",
        "BIGINT NOT NULL AUTO_INCREMENT UNIQUE",
    ]);
    let place = words.maybe(" FIRST");
    let alter = format!("ALTER TABLE {table} ADD {column} {kind}{place}");
    if !words.one_in(3) {
        return defines(alter, &table).leaving(table.key("table"), Shows::With(column));
    }
    let to = words.name('t');
    moves(format!("{alter}, RENAME TO {to}"), &[&table, &to])
        .leaving(to.key("table"), Shows::With(column))
}

/// Wraps DDL that renames or drops tables, which also affects foreign keys, views and triggers.
fn moves(text: String, tables: &[&Name]) -> Statement {
    let statement = Statement::new(text)
        .touching("table ")
        .touching("view ")
        .touching("trigger ");
    let names = tables.iter().map(ToString::to_string);
    names.fold(statement, Statement::touching)
}

pub(super) fn rename(words: &mut Words<'_>) -> Statement {
    let (from, to) = (words.table(), words.name('t'));
    if from == to {
        return moves(format!("RENAME TABLE {from} TO {to}"), &[&from]);
    }
    let text = match words.below(3) {
        0 => format!("ALTER TABLE {from} RENAME {to}"),
        1 => {
            let beside = Name {
                schema: from.schema.clone(),
                name: "beside".to_owned(),
            };
            let text = format!("RENAME TABLE {from} TO {beside}, {to} TO {from}, {beside} TO {to}");
            return moves(text, &[&from, &to])
                .leaving(from.key("table"), Shows::There)
                .leaving(to.key("table"), Shows::There);
        }
        _ => format!("RENAME TABLE {from} TO {to}"),
    };
    moves(text, &[&from, &to])
        .leaving(from.key("table"), Shows::Gone)
        .leaving(to.key("table"), Shows::There)
}

pub(super) fn drop(words: &mut Words<'_>) -> Statement {
    let table = words.table();
    let if_there = words.maybe("IF EXISTS ");
    let (other, more) = match words.one_in(4) {
        true => {
            let other = words.table();
            (other.clone(), format!(", {other}"))
        }
        false => (table.clone(), String::new()),
    };
    moves(
        format!("DROP TABLE {if_there}{table}{more}"),
        &[&table, &other],
    )
    .leaving(table.key("table"), Shows::Gone)
    .leaving(other.key("table"), Shows::Gone)
}

pub(super) fn truncate(words: &mut Words<'_>) -> Statement {
    let table = words.table();
    defines(format!("TRUNCATE TABLE {table}"), &table)
}
