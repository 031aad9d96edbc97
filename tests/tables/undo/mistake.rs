//! Generates the mistake of a case, and the unrelated work around it.

use quorate_sql::{SqlDialect, unquote};

use crate::case::{Case, Table, join};
use crate::generator::Dice;

/// Global settings, none of which may change the result of the commands.
pub(super) const SERVER_SETTINGS: [(u64, &str); 9] = [
    (
        2,
        "sql_mode = '{TRADITIONAL|ANSI|NO_BACKSLASH_ESCAPES|PAD_CHAR_TO_FULL_LENGTH|}'",
    ),
    (3, "autocommit = 0"),
    (3, "sql_safe_updates = 1"),
    (3, "sql_select_limit = 2"),
    (3, "transaction_isolation = '{SERIALIZABLE|READ-COMMITTED}'"),
    (3, "explicit_defaults_for_timestamp = 0"),
    (3, "sql_auto_is_null = 1"),
    (3, "innodb_strict_mode = 1"),
    (3, "max_join_size = 9"),
];

pub(super) struct Mistake {
    /// Each runs in a transaction of its own.
    pub(super) statements: Vec<String>,
    /// The facts that the user remembers: the condition of the statements, and the overwritten column.
    pub(super) condition: Option<String>,
    pub(super) overwritten: Option<String>,
    /// Correct statements that follow, and that the twin gets too.
    pub(super) later: Vec<String>,
}

/// Returns a quoted name as the commands take it.
pub(super) fn plain_name(quoted: &str) -> String {
    let name = unquote(quoted.as_bytes(), SqlDialect::DEFAULT).unwrap_or_default();
    String::from_utf8_lossy(&name).into_owned()
}

/// Returns the condition for a row, with the table's name before each column, as ORMs write it.
fn qualified_key(table: &Table, row: u64) -> String {
    let terms = table.key_columns.iter();
    let terms = terms.map(|it| format!("{}.{} = {}", table.name, it.name, it.value(row)));
    join(terms, " AND ")
}

impl Mistake {
    pub(super) fn generate(case: &Case) -> Self {
        let (mut dice, table) = (Dice::new(case.mistake_seed), &case.table);
        let name = &table.name;
        let rows = (0..case.rows.min(60)).filter(|_| !dice.one_in(3));
        let rows: Vec<_> = rows.map(|row| qualified_key(table, row)).collect();
        let columns: Vec<_> = table
            .columns
            .iter()
            .filter(|it| !it.values.is_empty())
            .collect();
        let (mut overwritten, choice) = (None, dice.below(10));
        let verb = match choice {
            0 => return Self::whole_table(format!("DROP TABLE {name}")),
            1 => return Self::whole_table(format!("TRUNCATE {name}")),
            2 => return Self::whole_table(format!("DELETE FROM {name}")),
            3..7 if !columns.is_empty() => {
                let column = dice.pick(&columns);
                overwritten = Some(plain_name(&column.name));
                format!(
                    "UPDATE IGNORE {name} SET {} = {}",
                    column.name,
                    column.value(dice.below(9))
                )
            }
            _ => format!("DELETE IGNORE FROM {name}"),
        };
        let batches = rows.chunks(*dice.pick(&[1, 3, 60]));
        let statements = batches.map(|batch| format!("{verb} WHERE {}", batch.join(" OR ")));
        // A condition on the command line is in UTF-8 and in UTC.
        let is_portable =
            case.charset == "utf8mb4" && !qualified_key(table, 0).contains("UNIXTIME");
        let mut later = dice.some_of(&[
            (
                2,
                "CREATE TABLE unrelated (id INT PRIMARY KEY) SELECT 1 AS id",
            ),
            (
                4,
                "ALTER TABLE $t ADD later INT {NOT NULL |}DEFAULT 3{| FIRST}",
            ),
            (6, "ALTER TABLE $t COMMENT 'later', FORCE"),
        ]);
        later
            .iter_mut()
            .for_each(|sql| *sql = sql.replace("$t", name));
        // A new row could take a unique value or miss a parent only because of the mistake.
        let is_constrained = |sql: &String| sql.contains("UNIQUE") || sql.contains("FOREIGN");
        if !table.constraints.iter().any(is_constrained) {
            later.push(format!(
                "INSERT IGNORE {}",
                table.insertion(case.rows + 1..case.rows + 4)
            ));
        }
        Self {
            statements: statements.collect(),
            condition: (is_portable && dice.one_in(2)).then(|| rows.join(" OR ")),
            overwritten,
            later,
        }
    }

    fn whole_table(statement: String) -> Self {
        Self {
            statements: vec![statement],
            condition: None,
            overwritten: None,
            later: Vec::new(),
        }
    }
}
