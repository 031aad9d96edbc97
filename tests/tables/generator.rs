//! Generates a case from a seed.

mod changes;
mod dice;
mod local_time;
mod script;
mod table;
mod types;

pub(crate) use self::dice::Dice;
use self::local_time::add_local_times;
pub(crate) use self::script::generate_script;
use self::table::TableBuilder;
use self::types::Kind;
use crate::case::{Case, Change};

/// The number of rows of a large table. With small chunks, that is enough for a copy that scans the
/// table once per chunk to read ten times as many rows as it should.
pub(crate) const LARGE_ROWS: u64 = 2000;
const LARGE_CHUNK_ROWS: u64 = 25;

const SQL_MODES: &str = "sql_mode = '{|||STRICT_ALL_TABLES|TRADITIONAL|ANSI|NO_BACKSLASH_ESCAPES|\
    ANSI_QUOTES,STRICT_TRANS_TABLES|PAD_CHAR_TO_FULL_LENGTH|NO_AUTO_VALUE_ON_ZERO|REAL_AS_FLOAT|\
    NO_UNSIGNED_SUBTRACTION|HIGH_NOT_PRECEDENCE,IGNORE_SPACE|ALLOW_INVALID_DATES}'";
const DATE_MODES: &str = "sql_mode = '{ALLOW_INVALID_DATES|ALLOW_INVALID_DATES|\
    ALLOW_INVALID_DATES|NO_ZERO_DATE|NO_ZERO_IN_DATE|TIME_TRUNCATE_FRACTIONAL}{|,STRICT_ALL_TABLES}'";
const SETTINGS: [(u64, &str); 8] = [
    (4, "time_zone = '{+05:30|-08:00|+14:00}'"),
    (10, "explicit_defaults_for_timestamp = 0"),
    (6, "innodb_strict_mode = 0"),
    (12, "foreign_key_checks = 0"),
    (12, "sql_generate_invisible_primary_key = 1"),
    (
        15,
        "collation_connection = {utf8mb4_bin|utf8mb4_general_ci|latin1_swedish_ci}",
    ),
    (
        30,
        "{default_collation_for_utf8mb4 = utf8mb4_general_ci|sql_require_primary_key = 1}",
    ),
    (
        30,
        "{div_precision_increment = 9|auto_increment_increment = 5}",
    ),
];
/// Statements that give the table a history or a dependent object. `$t` stands for the table.
const EARLIER: [(u64, &str); 6] = [
    (10, "ALTER TABLE $t ADD instant INT DEFAULT 7{| FIRST}"),
    (20, "ALTER TABLE $t DROP instant"),
    (10, "DELETE FROM $t ORDER BY $k DESC LIMIT 2"),
    (
        6,
        "CREATE TRIGGER watch BEFORE UPDATE ON $t FOR EACH ROW SET @seen = '{$text}'",
    ),
    (
        8,
        "CREATE TRIGGER earlier BEFORE UPDATE ON $t FOR EACH ROW {|PRECEDES watch} SET @seen = NEW.$k",
    ),
    (
        8,
        "CREATE TRIGGER count_rows AFTER {INSERT|DELETE} ON $t FOR EACH ROW BEGIN /* ; */ SET @n = @n + 1; END",
    ),
];

/// With `has_local_times`, half of the tables get values that depend on the time zone.
pub(crate) fn generate(seed: u64, number: u64, has_local_times: bool) -> Case {
    let mut dice = Dice::new((seed << 32) ^ number);
    let charset = match dice.one_in(6) {
        true => dice.expand("{latin1|latin1|utf8mb3|cp1251|binary|gbk|sjis}"),
        false => "utf8mb4".to_owned(),
    };
    let allows_odd_names = charset.starts_with("utf8") && dice.one_in(5);
    let is_large = dice.one_in(14);
    let mut builder = TableBuilder::new(&mut dice, allows_odd_names);
    builder.build(is_large);
    let has_dates = builder.typed.iter().any(|(_, it)| it.kind == Kind::Date);
    let changes = builder.new_changes();
    let mut case = Case {
        charset,
        parents: builder.parents,
        table: builder.table,
        children: builder.children,
        changes,
        ..Case::default()
    };
    case.schema_options = dice.some_of(&[(
        6,
        "CHARACTER SET {latin1|utf8mb3|utf8mb4 COLLATE utf8mb4_bin}",
    )]);
    let is_wide = case.table.columns.len() > 10;
    case.create_settings = settings(&mut dice, has_dates, is_wide);
    case.alter_settings = match dice.one_in(2) {
        true => case.create_settings.clone(),
        false => settings(&mut dice, has_dates, is_wide),
    };
    (case.rows, case.chunk_rows) = match is_large {
        true => (LARGE_ROWS, LARGE_CHUNK_ROWS),
        false => (
            *dice.pick(&[0, 1, 12, 12, 24, 24, 24, 40, 40, 40]),
            4 + dice.below(16),
        ),
    };
    // Concurrent writes would disturb the count of the rows that the copy of a large table reads.
    case.writes = (!is_large && dice.one_in(3)).then(|| dice.below(1 << 32));
    case.kill_after_ms = dice.one_in(2).then(|| dice.below(200));
    let is_alter_table = !matches!(case.changes[..], [Change::Statement(_)]);
    if is_alter_table && case.charset == "utf8mb4" && !allows_odd_names && dice.one_in(10) {
        (case.uses_command, case.alter_settings) = (true, Vec::new());
    }
    let (table, key) = (&case.table.name, &case.table.key_columns[0].name);
    let with_names = |sql: &String| sql.replace("$t", table).replace("$k", key);
    case.earlier = dice.some_of(&EARLIER).iter().map(with_names).collect();
    if has_local_times && dice.one_in(2) {
        add_local_times(&mut case.table, &mut dice);
    }
    case.later = later_statements(&mut dice, &case);
    case.mistake_seed = dice.below(1 << 32);
    case
}

fn settings(dice: &mut Dice, has_dates: bool, is_wide: bool) -> Vec<String> {
    let mut settings = dice.some_of(&SETTINGS);
    if has_dates && !dice.one_in(3) {
        settings.push(dice.expand(DATE_MODES));
    } else if dice.one_in(2) {
        settings.push(dice.expand(SQL_MODES));
    }
    // Strict mode rejects a table whose longest possible record does not fit into a page.
    if is_wide && !dice.one_in(3) {
        settings.push("innodb_strict_mode = 0".to_owned());
    }
    settings
}

/// Returns statements that depend on defaults, counters, constraints and InnoDB's own metadata.
fn later_statements(dice: &mut Dice, case: &Case) -> Vec<String> {
    let (name, unused) = (&case.table.name, case.rows + 50);
    let mut statements = vec![
        format!("CHECK TABLE {name}"),
        format!("INSERT INTO {name} () VALUES ()"),
        "SET sql_mode = 'STRICT_ALL_TABLES'".to_owned(),
    ];
    for table in case.tables() {
        let (name, key) = (&table.name, table.key_terms(1, " AND "));
        // The first row is a duplicate, and the second one has no parent.
        for row in [0, unused * 3] {
            statements.push(format!("INSERT {}", table.insertion(row..row + 1)));
        }
        let moved = table.key_terms(unused, ", ");
        statements.push(format!("UPDATE {name} SET {moved} WHERE {key}"));
        let key = table.key_terms(2, " AND ");
        statements.push(format!("DELETE FROM {name} WHERE {key}"));
    }
    if case.table.partitioning.is_some() {
        statements.extend([
            format!("CREATE TABLE exchanged LIKE {name}"),
            "ALTER TABLE exchanged REMOVE PARTITIONING".to_owned(),
            format!("ALTER TABLE {name} EXCHANGE PARTITION p0 WITH TABLE exchanged"),
        ]);
    }
    let change = dice.expand(
        "{ADD later INT DEFAULT 3, ALGORITHM = INSTANT|FORCE|ADD CHECK (1 < 2)|RENAME TO later|\
         DEFAULT CHARACTER SET latin1}",
    );
    statements.push(format!("ALTER TABLE {name} {change}"));
    statements
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cases_are_repeatable_and_survive_saving() {
        for number in 0..500 {
            let case = generate(1, number, true);
            assert_eq!(case, generate(1, number, true));
            let saved = serde_json::to_string(&case).unwrap();
            assert_eq!(case, serde_json::from_str(&saved).unwrap());
        }
    }
}
