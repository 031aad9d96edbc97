//! Generates statements that appear to change no data: `FLUSH`, table maintenance, no-op DDL and
//! session settings.

use super::Statement;
use super::words::Words;

const FLUSHED: &[&str] = &[
    "PRIVILEGES",
    "PRIVILEGES",
    "PRIVILEGES",
    "TABLES",
    "LOGS",
    "BINARY LOGS",
    "ENGINE LOGS",
    "ERROR LOGS",
    "GENERAL LOGS",
    "SLOW LOGS",
    "RELAY LOGS",
    "STATUS",
    "USER_RESOURCES",
    "OPTIMIZER_COSTS",
    "PRIVILEGES, STATUS",
];

pub(super) fn flush(words: &mut Words<'_>) -> Statement {
    let place = words.pick(&["", "", "", "", "", "LOCAL ", "NO_WRITE_TO_BINLOG "]);
    let what = match words.one_in(8) {
        true => format!("TABLES {}", words.table()),
        false => words.pick(FLUSHED).to_owned(),
    };
    Statement::new(format!("FLUSH {place}{what}"))
}

pub(super) fn upkeep(words: &mut Words<'_>) -> Statement {
    let (table, place) = (words.table(), words.pick(&["", "", "LOCAL "]));
    let column = words.column(&table);
    let text = match words.below(5) {
        0 => format!("OPTIMIZE {place}TABLE {table}"),
        1 => format!("REPAIR {place}TABLE {table}"),
        2 => format!("ANALYZE TABLE {table} UPDATE HISTOGRAM ON {column}"),
        3 => format!("CHECK TABLE {table}"),
        _ => format!("ANALYZE {place}TABLE {table}"),
    };
    Statement::new(text)
}

/// Generates DDL or an account statement that has no effect, such as `DROP ... IF EXISTS` for a
/// missing object.
pub(super) fn nothing(words: &mut Words<'_>) -> Statement {
    let schema = format!("`{}`", words.schema());
    let text = match words.below(10) {
        0 => format!("DROP TABLE IF EXISTS {schema}.none"),
        1 => format!("DROP VIEW IF EXISTS {schema}.none"),
        2 => format!("DROP EVENT IF EXISTS {schema}.none"),
        3 => format!("DROP PROCEDURE IF EXISTS {schema}.none"),
        4 => "DROP USER IF EXISTS nobody".to_owned(),
        5 => "DROP DATABASE IF EXISTS nowhere".to_owned(),
        6 => "CREATE DATABASE IF NOT EXISTS app".to_owned(),
        7 => "GRANT SELECT ON app.* TO app@'%'".to_owned(),
        8 => "CREATE USER IF NOT EXISTS app@'%'".to_owned(),
        _ => format!("DROP TRIGGER IF EXISTS {schema}.none"),
    };
    Statement::new(text)
}

/// Session settings that affect the results of later statements.
const SETTINGS: &[&str] = &[
    "sql_mode = ''",
    "sql_mode = 'ANSI'",
    "sql_mode = 'TRADITIONAL,NO_AUTO_VALUE_ON_ZERO'",
    "sql_mode = 'PAD_CHAR_TO_FULL_LENGTH,REAL_AS_FLOAT'",
    "sql_mode = DEFAULT",
    "time_zone = '+05:45'",
    "time_zone = 'SYSTEM'",
    "explicit_defaults_for_timestamp = OFF",
    "explicit_defaults_for_timestamp = ON",
    "sql_generate_invisible_primary_key = ON",
    "sql_generate_invisible_primary_key = OFF",
    "innodb_strict_mode = OFF",
    "foreign_key_checks = 0",
    "foreign_key_checks = 1",
    "unique_checks = 0",
    "character_set_client = latin1",
    "character_set_client = utf8mb4",
    "collation_connection = latin1_swedish_ci",
    "collation_connection = utf8mb4_0900_ai_ci",
    "collation_server = latin1_german1_ci",
    "default_collation_for_utf8mb4 = utf8mb4_general_ci",
    "auto_increment_increment = 3",
    "div_precision_increment = 8",
    "default_week_format = 3",
    "lc_time_names = 'de_DE'",
    "timestamp = 1700000000.25",
    "timestamp = DEFAULT",
    "insert_id = 4000",
    "rand_seed1 = 5",
];

pub(super) fn setting(words: &mut Words<'_>) -> Statement {
    let setting = words.pick(SETTINGS);
    Statement::new(format!("SET SESSION {setting}"))
}
