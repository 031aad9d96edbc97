//! A test case, and the SQL for it. A case consists of lists of fragments, so that the shrinker can
//! remove any of them. It does not depend on the generator: a saved case can always be replayed.

use std::fmt;
use std::ops::Range;

use quorate_types::SplitMix64;
use serde::{Deserialize, Serialize};

/// The placeholder for the row number in a value expression.
pub(crate) const ROW_NUMBER: &str = "@n";
/// The name of a column whose values depend on the clock. Only their presence is compared.
pub(crate) const VOLATILE_COLUMN: &str = "stamp";
/// The settings under which rows are written. They let a table hold any value that MySQL can store.
const ROW_SETTINGS: [&str; 2] = [
    "sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO'",
    "time_zone = 'SYSTEM'",
];
/// The number of `INSERT` statements that fill a table. A value that even `INSERT IGNORE` rejects
/// costs the rows of one statement.
const INSERTS_PER_TABLE: u64 = 4;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Case {
    /// The client character set. Statements are sent as UTF-8 bytes whatever it is.
    pub(crate) charset: String,
    pub(crate) schema_options: Vec<String>,
    pub(crate) create_settings: Vec<String>,
    pub(crate) parents: Vec<Table>,
    /// The table that is altered.
    pub(crate) table: Table,
    pub(crate) children: Vec<Table>,
    /// The number of rows offered to each table. Those that violate a constraint are left out.
    pub(crate) rows: u64,
    /// Statements that run after the tables are filled.
    pub(crate) earlier: Vec<String>,
    pub(crate) alter_settings: Vec<String>,
    pub(crate) changes: Vec<Change>,
    /// The number of rows that the online schema change is led to copy at a time.
    pub(crate) chunk_rows: u64,
    /// The seed of the concurrent writes, if there are any.
    pub(crate) writes: Option<u64>,
    /// Whether `quorate alter` starts the change, instead of a statement on the read-write port.
    pub(crate) uses_command: bool,
    /// With `--failovers`, the time from the start of the change until the primary is killed.
    pub(crate) kill_after_ms: Option<u64>,
    /// Statements whose responses are compared afterwards.
    pub(crate) later: Vec<String>,
    /// With `--mode undo`, the seed of the mistake.
    #[serde(default)]
    pub(crate) mistake_seed: u64,
    /// With `--mode replicate`, the whole case.
    #[serde(default)]
    pub(crate) script: Vec<Step>,
}

/// A statement of a script, which may fail.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Step {
    /// 0 or 1.
    pub(crate) session: usize,
    pub(crate) sql: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Table {
    /// The quoted name.
    pub(crate) name: String,
    /// The columns whose values identify a row, whether or not an index enforces that.
    pub(crate) key_columns: Vec<Column>,
    pub(crate) columns: Vec<Column>,
    /// The index on `key_columns`.
    pub(crate) key: Option<String>,
    /// Other indexes, checks and foreign keys.
    pub(crate) constraints: Vec<String>,
    pub(crate) options: Vec<String>,
    pub(crate) partitioning: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Column {
    /// The quoted name.
    pub(crate) name: String,
    /// The type, followed by the expression if the column is generated.
    pub(crate) data_type: String,
    pub(crate) attributes: Vec<String>,
    /// Expressions of [`ROW_NUMBER`], of which each row gets one. A generated column has none.
    pub(crate) values: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Change {
    Clause(String),
    /// A clause that must come last, without a comma.
    Partitioning(String),
    /// A complete statement, which cannot be combined with other changes.
    Statement(String),
}

impl Change {
    pub(crate) fn text(&self) -> &str {
        let (Self::Clause(text) | Self::Partitioning(text) | Self::Statement(text)) = self;
        text
    }
}

impl Column {
    /// Returns an `INT` column that holds the row number.
    pub(crate) fn integer(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            data_type: "INT".to_owned(),
            attributes: Vec::new(),
            values: vec![ROW_NUMBER.to_owned()],
        }
    }

    pub(crate) fn definition(&self) -> String {
        let attributes = self.attributes.join(" ");
        let text = format!("{} {} {attributes}", self.name, self.data_type);
        text.trim_end().to_owned()
    }

    /// Returns the value for a row. It does not depend on the other columns, so that it stays the
    /// same while the case shrinks.
    pub(crate) fn value(&self, row: u64) -> String {
        let salt: u64 = self.name.bytes().map(u64::from).sum();
        let index = SplitMix64::new((salt << 32) | row).below(self.values.len() as u64);
        self.values[index as usize].replace(ROW_NUMBER, &row.to_string())
    }
}

impl Table {
    pub(crate) fn all_columns(&self) -> impl Iterator<Item = &Column> {
        self.key_columns.iter().chain(&self.columns)
    }

    pub(crate) fn create_sql(&self) -> String {
        let columns = self.all_columns().map(Column::definition);
        let constraints = self.key.iter().chain(&self.constraints).cloned();
        let items = join(columns.chain(constraints), ", ");
        let options = join(self.options.iter().chain(&self.partitioning).cloned(), " ");
        format!("CREATE TABLE {} ({items}) {options}", self.name)
    }

    /// Returns the part of an `INSERT` or `REPLACE` from `INTO` on.
    pub(crate) fn insertion(&self, rows: Range<u64>) -> String {
        let columns = || self.all_columns().filter(|it| !it.values.is_empty());
        let row = |row| format!("({})", join(columns().map(|it| it.value(row)), ", "));
        let names = join(columns().map(|column| column.name.clone()), ", ");
        let values = join(rows.map(row), ", ");
        format!("INTO {} ({names}) VALUES {values}", self.name)
    }

    /// Returns `column = value` for each key column of a row.
    pub(crate) fn key_terms(&self, row: u64, separator: &str) -> String {
        let term = |column: &Column| format!("{} = {}", column.name, column.value(row));
        join(self.key_columns.iter().map(term), separator)
    }
}

impl Case {
    /// Returns all tables, parents before their children.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Table> {
        let parents = self.parents.iter();
        parents.chain([&self.table]).chain(&self.children)
    }

    /// Returns a `SET` statement for a new session. It stops the clock, so that defaults and
    /// `ON UPDATE` give the same values on all servers.
    pub(crate) fn set_sql(&self, settings: &[String]) -> String {
        self.set_sql_with_running_clock(settings) + ", timestamp = 1700000000.25"
    }

    pub(crate) fn set_sql_with_running_clock(&self, settings: &[String]) -> String {
        let fixed = format!("SET NAMES {}", self.charset);
        join([fixed].into_iter().chain(settings.iter().cloned()), ", ")
    }

    pub(crate) fn row_settings_sql(&self) -> String {
        self.set_sql(&ROW_SETTINGS.map(str::to_owned))
    }

    pub(crate) fn fill_sql(&self) -> Vec<String> {
        let step = self.rows.div_ceil(INSERTS_PER_TABLE).max(1);
        let mut statements = Vec::new();
        for table in self.tables() {
            for first in (0..self.rows).step_by(step as usize) {
                let insertion = table.insertion(first..self.rows.min(first + step));
                statements.push(format!("INSERT IGNORE {insertion}"));
            }
        }
        statements
    }

    /// Returns the text after `ALTER TABLE name`.
    pub(crate) fn alter_clauses(&self) -> String {
        // The writer recognizes the cutover by the table's definition, so that must change.
        let marker = self.writes.map(|_| "COMMENT 'altered'");
        let (mut clauses, mut last) = (Vec::from_iter(marker), "");
        for change in &self.changes {
            match change {
                Change::Clause(text) => clauses.push(text),
                other => last = other.text(),
            }
        }
        format!("{} {last}", clauses.join(", ")).trim().to_owned()
    }

    pub(crate) fn alter_sql(&self) -> String {
        match &self.changes[..] {
            [Change::Statement(text)] => text.clone(),
            _ => format!("ALTER TABLE {} {}", self.table.name, self.alter_clauses()),
        }
    }
}

/// Formats the case as a script for the `mysql` client.
impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const PRINTED_ROWS: u64 = 4;
        if !self.script.is_empty() {
            let line = |step: &Step| writeln!(f, "/* {} */ {};", step.session, step.sql);
            return self.script.iter().try_for_each(line);
        }
        let options = self.schema_options.join(" ");
        writeln!(f, "CREATE DATABASE shop {options}; USE shop;")?;
        writeln!(f, "{};", self.set_sql(&self.create_settings))?;
        for table in self.tables() {
            writeln!(f, "{};", table.create_sql().trim_end())?;
        }
        writeln!(f, "{}; -- in a new session", self.row_settings_sql())?;
        for table in self.tables().filter(|_| self.rows > 0) {
            let insertion = table.insertion(0..self.rows.min(PRINTED_ROWS));
            writeln!(f, "INSERT IGNORE {insertion};")?;
        }
        if self.rows > PRINTED_ROWS {
            writeln!(f, "-- and so on, {} rows in all", self.rows)?;
        }
        for statement in &self.earlier {
            writeln!(f, "{statement};")?;
        }
        let settings = self.set_sql(&self.alter_settings);
        writeln!(f, "{settings}; -- in a new session")?;
        writeln!(f, "{};", self.alter_sql())?;
        if self.uses_command {
            writeln!(f, "-- sent with `quorate alter`")?;
        }
        if self.writes.is_some() {
            writeln!(f, "-- under concurrent writes")?;
        }
        self.later.iter().try_for_each(|sql| writeln!(f, "{sql};"))
    }
}

pub(crate) fn join(items: impl Iterator<Item = String>, separator: &str) -> String {
    items.collect::<Vec<_>>().join(separator)
}

pub(crate) fn quote_name(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}
