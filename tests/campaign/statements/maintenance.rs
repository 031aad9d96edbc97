//! Generates statements that appear to change no data: `FLUSH`, table maintenance, no-op DDL and
//! session settings.

use super::RandomStatement;
use super::generator::SqlGenerator;

const FLUSH_OPTIONS: &[&str] = &[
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

pub(super) fn flush(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let binlog_option = sql_gen.pick(&["", "", "", "", "", "LOCAL ", "NO_WRITE_TO_BINLOG "]);
    let option = match sql_gen.one_in(8) {
        true => format!("TABLES {}", sql_gen.table()),
        false => sql_gen.pick(FLUSH_OPTIONS).to_owned(),
    };
    RandomStatement::new(format!("FLUSH {binlog_option}{option}"))
}

pub(super) fn table_maintenance(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let (table, binlog_option) = (sql_gen.table(), sql_gen.pick(&["", "", "LOCAL "]));
    let column = sql_gen.column(&table);
    let text = match sql_gen.below(5) {
        0 => format!("OPTIMIZE {binlog_option}TABLE {table}"),
        1 => format!("REPAIR {binlog_option}TABLE {table}"),
        2 => format!("ANALYZE TABLE {table} UPDATE HISTOGRAM ON {column}"),
        3 => format!("CHECK TABLE {table}"),
        _ => format!("ANALYZE {binlog_option}TABLE {table}"),
    };
    RandomStatement::new(text)
}

/// Generates DDL or an account statement that has no effect, such as `DROP ... IF EXISTS` for a
/// missing object.
pub(super) fn no_op(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let schema = format!("`{}`", sql_gen.schema());
    let text = match sql_gen.below(10) {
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
    RandomStatement::new(text)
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

pub(super) fn setting(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let setting = sql_gen.pick(SETTINGS);
    RandomStatement::new(format!("SET SESSION {setting}"))
}
