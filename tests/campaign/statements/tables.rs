//! Generates DDL for tables, including their columns, keys and partitions.

use super::RandomStatement;
use super::generator::{QualifiedName, SqlGenerator};
use crate::expected_schema::Postcondition;

const COLUMN_TYPES: &[&str] = &[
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
fn table_ddl(text: String, table: &QualifiedName) -> RandomStatement {
    RandomStatement::new(text)
        .affects(table.to_string())
        .affects("view ")
}

fn column_definition(sql_gen: &mut SqlGenerator<'_>) -> String {
    let (name, kind) = (sql_gen.new_column(), sql_gen.pick(COLUMN_TYPES));
    format!("{name} {kind}")
}

fn partition_clause(sql_gen: &mut SqlGenerator<'_>, column: &str) -> String {
    match sql_gen.below(3) {
        0 => format!(
            "PARTITION BY HASH({column}) PARTITIONS {}",
            2 + sql_gen.below(3)
        ),
        1 => format!("PARTITION BY KEY({column}) PARTITIONS 2"),
        _ => format!(
            "PARTITION BY RANGE ({column}) (PARTITION p0 VALUES LESS THAN (500), PARTITION p1 VALUES LESS THAN MAXVALUE)"
        ),
    }
}

pub(super) fn create(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let table = sql_gen.name('t');
    let first = sql_gen.new_column();
    let if_not_exists = sql_gen.maybe("IF NOT EXISTS ");
    // Half of the tables have no key at all.
    let (head, can_partition) = match sql_gen.below(6) {
        0 => (format!("{first} INT AUTO_INCREMENT PRIMARY KEY"), true),
        1 => (format!("{first} BIGINT PRIMARY KEY"), true),
        2 => (format!("{first} INT, UNIQUE KEY ({first})"), true),
        _ => (format!("{first} VARCHAR(40)"), false),
    };
    let more: String = (0..sql_gen.below(4))
        .map(|_| format!(", {}", column_definition(sql_gen)))
        .collect();
    let options = sql_gen.pick(&[
        "",
        "",
        " ROW_FORMAT=COMPRESSED",
        " COMMENT='made'",
        " CHARSET=latin1",
    ]);
    let partitioning = match can_partition && sql_gen.one_in(5) {
        true => format!(" {}", partition_clause(sql_gen, &first)),
        false => String::new(),
    };
    let text = format!("CREATE TABLE {if_not_exists}{table} ({head}{more}){options}{partitioning}");
    table_ddl(text, &table).ensures(table.key("table"), Postcondition::Present)
}

pub(super) fn copy(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let (from, to) = (sql_gen.table(), sql_gen.name('t'));
    let number = sql_gen.new_column();
    let text = match sql_gen.below(4) {
        0 => format!("CREATE TABLE {to} LIKE {from}"),
        1 => format!("CREATE TABLE IF NOT EXISTS {to} AS SELECT * FROM {from} LIMIT 100"),
        2 => format!(
            "CREATE TABLE {to} ({number} INT AUTO_INCREMENT PRIMARY KEY) SELECT * FROM {from} LIMIT 100"
        ),
        _ => format!("CREATE TABLE {to} SELECT * FROM {from}"),
    };
    table_ddl(text, &to).ensures(to.key("table"), Postcondition::Present)
}

fn alter_clause(sql_gen: &mut SqlGenerator<'_>, table: &QualifiedName) -> String {
    let (old, new) = (sql_gen.column(table), sql_gen.new_column());
    let kind = sql_gen.pick(COLUMN_TYPES);
    match sql_gen.below(17) {
        0 => format!("DROP COLUMN {old}"),
        1 => format!("MODIFY {old} {kind}"),
        2 => format!("CHANGE {old} {new} {kind}"),
        3 => format!("RENAME COLUMN {old} TO {new}"),
        4 => format!("ADD INDEX ({old})"),
        5 => format!("ADD UNIQUE KEY ({old})"),
        6 => format!("ADD FULLTEXT KEY ({old})"),
        7 => format!(
            "ADD {new} INT GENERATED ALWAYS AS (LENGTH({old})) {}",
            sql_gen.pick(&["VIRTUAL", "STORED"])
        ),
        8 => format!("ALTER COLUMN {old} SET DEFAULT 9"),
        9 => format!("COMMENT = '{}'", sql_gen.below(100)),
        10 => "ENGINE = InnoDB".to_owned(),
        11 => format!(
            "CONVERT TO CHARACTER SET {}",
            sql_gen.pick(&["latin1", "utf8mb4", "utf8mb3"])
        ),
        12 => "FORCE, ALGORITHM = COPY".to_owned(),
        13 => {
            let parent = sql_gen.table();
            let column = sql_gen.column(&parent);
            format!("ADD FOREIGN KEY ({old}) REFERENCES {parent} ({column}) ON DELETE CASCADE")
        }
        14 => "DROP PRIMARY KEY".to_owned(),
        15 => match sql_gen.one_in(2) {
            true => "REMOVE PARTITIONING".to_owned(),
            false => partition_clause(sql_gen, &old),
        },
        _ => format!("ADD CHECK ({old} <> 13)"),
    }
}

pub(super) fn alter(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let table = sql_gen.table();
    if sql_gen.one_in(2) {
        // ADD COLUMN is the most common change in applications, and its effect can be verified.
        let (column, kind) = (sql_gen.new_column(), sql_gen.pick(COLUMN_TYPES));
        let suffix = sql_gen.pick(&["", " FIRST", ", ALGORITHM = COPY", ", ALGORITHM = INPLACE"]);
        let text = format!("ALTER TABLE {table} ADD COLUMN {column} {kind}{suffix}");
        return table_ddl(text, &table)
            .ensures(table.key("table"), Postcondition::Contains(column));
    }
    let text = format!("ALTER TABLE {table} {}", alter_clause(sql_gen, &table));
    // Other tables are affected too, because their foreign keys may refer to this table's columns.
    table_ddl(text, &table).affects("table ")
}

/// Generates DDL that adds an `AUTO_INCREMENT` column. A table without a key is then copied.
pub(super) fn add_auto_increment(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let (table, column) = (sql_gen.table(), sql_gen.new_column());
    let kind = sql_gen.pick(&[
        "INT AUTO_INCREMENT PRIMARY KEY",
        "BIGINT NOT NULL AUTO_INCREMENT UNIQUE",
    ]);
    let suffix = sql_gen.maybe(" FIRST");
    let alter = format!("ALTER TABLE {table} ADD {column} {kind}{suffix}");
    if !sql_gen.one_in(3) {
        return table_ddl(alter, &table)
            .ensures(table.key("table"), Postcondition::Contains(column));
    }
    let to = sql_gen.name('t');
    rename_or_drop_ddl(format!("{alter}, RENAME TO {to}"), &[&table, &to])
        .ensures(to.key("table"), Postcondition::Contains(column))
}

/// Wraps DDL that renames or drops tables, which also affects foreign keys, views and triggers.
fn rename_or_drop_ddl(text: String, tables: &[&QualifiedName]) -> RandomStatement {
    let statement = RandomStatement::new(text)
        .affects("table ")
        .affects("view ")
        .affects("trigger ");
    let names = tables.iter().map(ToString::to_string);
    names.fold(statement, RandomStatement::affects)
}

pub(super) fn rename(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let (from, to) = (sql_gen.table(), sql_gen.name('t'));
    if from == to {
        return rename_or_drop_ddl(format!("RENAME TABLE {from} TO {to}"), &[&from]);
    }
    let text = match sql_gen.below(3) {
        0 => format!("ALTER TABLE {from} RENAME {to}"),
        1 => {
            let temporary = QualifiedName {
                schema: from.schema.clone(),
                name: "beside".to_owned(),
            };
            let text =
                format!("RENAME TABLE {from} TO {temporary}, {to} TO {from}, {temporary} TO {to}");
            return rename_or_drop_ddl(text, &[&from, &to])
                .ensures(from.key("table"), Postcondition::Present)
                .ensures(to.key("table"), Postcondition::Present);
        }
        _ => format!("RENAME TABLE {from} TO {to}"),
    };
    rename_or_drop_ddl(text, &[&from, &to])
        .ensures(from.key("table"), Postcondition::Absent)
        .ensures(to.key("table"), Postcondition::Present)
}

pub(super) fn drop(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let table = sql_gen.table();
    let if_exists = sql_gen.maybe("IF EXISTS ");
    let (other, more) = match sql_gen.one_in(4) {
        true => {
            let other = sql_gen.table();
            (other.clone(), format!(", {other}"))
        }
        false => (table.clone(), String::new()),
    };
    rename_or_drop_ddl(
        format!("DROP TABLE {if_exists}{table}{more}"),
        &[&table, &other],
    )
    .ensures(table.key("table"), Postcondition::Absent)
    .ensures(other.key("table"), Postcondition::Absent)
}

pub(super) fn truncate(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let table = sql_gen.table();
    table_ddl(format!("TRUNCATE TABLE {table}"), &table)
}
