//! Reads table definitions (columns, unique keys and expressions) from the server's data
//! dictionary.

use super::{AlterError, refuse, terms};
use crate::session::control::{ControlError, Session, quote_name};
use crate::session::verify::TableName;

/// A column as described by `information_schema.COLUMNS`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Column {
    pub(super) name: String,
    /// The bare type name, such as `int`. `column_type` has the full type, such as `int unsigned`.
    pub(super) data_type: String,
    pub(super) column_type: String,
    /// The character set. Like `collation`, it is set only for character columns.
    pub(super) charset: Option<String>,
    pub(super) collation: Option<String>,
    /// The maximum length: in characters for character types, in bytes for binary types.
    pub(super) length: Option<u64>,
    pub(super) is_nullable: bool,
    pub(super) has_default: bool,
    pub(super) has_default_expression: bool,
    /// Whether the default is `CURRENT_TIMESTAMP`.
    pub(super) is_now: bool,
    pub(super) is_generated: bool,
    pub(super) numbers_rows: bool,
}

impl Column {
    pub(super) fn integer_bits(&self) -> Option<u32> {
        match self.data_type.as_str() {
            "tinyint" => Some(8),
            "smallint" => Some(16),
            "mediumint" => Some(24),
            "int" => Some(32),
            "bigint" => Some(64),
            _ => None,
        }
    }

    pub(super) fn is_unsigned(&self) -> bool {
        self.column_type.contains("unsigned")
    }
}

/// A visible unique index whose columns are all `NOT NULL` and indexed in full, without a prefix
/// length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct UniqueIndex {
    pub(super) name: String,
    pub(super) columns: Vec<String>,
}

/// The parts of a table's definition that are needed to plan its copy into a shadow table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Definition {
    pub(super) columns: Vec<Column>,
    /// The unique indexes that can identify a row, starting with the primary key.
    pub(super) keys: Vec<UniqueIndex>,
    /// The expressions of generated columns and functional indexes. Column names appear in
    /// backticks.
    pub(super) expressions: Vec<String>,
}

impl Definition {
    pub(super) fn column(&self, name: &str) -> Option<&Column> {
        // MySQL compares column names case-insensitively.
        let name = name.to_lowercase();
        let mut columns = self.columns.iter();
        columns.find(|column| column.name.to_lowercase() == name)
    }

    /// Returns a `TIMESTAMP` column that a generated column or a functional index depends on. Such
    /// an expression is evaluated in the time zone of the session that writes the row.
    pub(super) fn computes_from_timestamp(&self) -> Option<&Column> {
        self.columns.iter().find(|column| {
            let name = quote_name(&column.name).to_lowercase();
            let names_it = |expression: &String| expression.to_lowercase().contains(&name);
            column.data_type == "timestamp" && self.expressions.iter().any(names_it)
        })
    }

    /// Reads the definition of `table` from `information_schema`.
    ///
    /// # Errors
    /// Fails if the table does not exist.
    pub(super) async fn of(session: &mut Session, table: &TableName) -> Result<Self, AlterError> {
        let of_table = table.condition();
        let sql = format!(
            "SELECT COLUMN_NAME, DATA_TYPE, COLUMN_TYPE, CHARACTER_SET_NAME, COLLATION_NAME, \
             CHARACTER_MAXIMUM_LENGTH, IS_NULLABLE = 'YES', \
             COLUMN_DEFAULT IS NOT NULL OR EXTRA LIKE '%DEFAULT_GENERATED%', \
             GENERATION_EXPRESSION <> '', EXTRA LIKE '%auto_increment%', \
             COLUMN_DEFAULT LIKE 'CURRENT_TIMESTAMP%' AND DATA_TYPE IN ('datetime', 'timestamp'), \
             EXTRA LIKE '%DEFAULT_GENERATED%' \
             FROM information_schema.COLUMNS WHERE {of_table} ORDER BY ORDINAL_POSITION"
        );
        let found = session.run("read the table's columns", &sql).await?;
        let columns = found.rows.iter().map(|row| {
            let [name, data_type, column_type] = row.texts();
            let is = |at| row.text(at).as_deref() == Some("1");
            Column {
                name,
                data_type: data_type.to_lowercase(),
                column_type: column_type.to_lowercase(),
                charset: row.text(3),
                collation: row.text(4),
                length: row.text(5).and_then(|length| length.parse().ok()),
                is_nullable: is(6),
                has_default: is(7),
                is_generated: is(8),
                numbers_rows: is(9),
                is_now: is(10),
                has_default_expression: is(11),
            }
        });
        let columns: Vec<_> = columns.collect();
        let sql = format!(
            "SELECT INDEX_NAME, COLUMN_NAME FROM information_schema.STATISTICS AS one WHERE {of_table} \
             AND NON_UNIQUE = 0 AND IS_VISIBLE = 'YES' AND NOT EXISTS (SELECT 1 FROM information_schema.STATISTICS AS part \
             WHERE part.TABLE_SCHEMA = one.TABLE_SCHEMA AND part.TABLE_NAME = one.TABLE_NAME \
             AND part.INDEX_NAME = one.INDEX_NAME \
             AND (part.NULLABLE = 'YES' OR part.SUB_PART IS NOT NULL OR part.COLUMN_NAME IS NULL)) \
             ORDER BY INDEX_NAME <> 'PRIMARY', INDEX_NAME, SEQ_IN_INDEX"
        );
        let found = session.run("read the table's unique keys", &sql).await?;
        let mut keys: Vec<UniqueIndex> = Vec::new();
        for row in &found.rows {
            let [name, column] = row.texts();
            match keys.last_mut().filter(|key| key.name == name) {
                Some(key) => key.columns.push(column),
                None => keys.push(UniqueIndex {
                    name,
                    columns: vec![column],
                }),
            }
        }
        let sql = format!(
            "SELECT GENERATION_EXPRESSION FROM information_schema.COLUMNS WHERE {of_table} \
             AND GENERATION_EXPRESSION <> '' UNION ALL \
             SELECT EXPRESSION FROM information_schema.STATISTICS WHERE {of_table}"
        );
        let what = "read the table's generated column and index expressions";
        let expressions = session.list(what, &sql, |row| row.text(0)).await?;
        if columns.is_empty() {
            return refuse(format!("table {table} does not exist"));
        }
        Ok(Self {
            columns,
            keys,
            expressions,
        })
    }
}

/// Returns the current output of `SHOW CREATE TABLE`.
pub(super) async fn show_create(
    session: &mut Session,
    table: &TableName,
) -> Result<String, ControlError> {
    let what = "read the table's definition";
    let sql = format!("SHOW CREATE TABLE {}", table.quoted());
    let shown = session.run(what, &sql).await?;
    let text = shown.rows.first().and_then(|row| row.text(1));
    text.ok_or(ControlError::Answer { what })
}

/// Creates `twin` as an empty table with the definition of `table`. The two must have the same name
/// in different schemas.
pub(super) async fn make_twin(
    session: &mut Session,
    table: &TableName,
    twin: &TableName,
) -> Result<(), AlterError> {
    /// Access-denied errors, which the server returns if the table has an explicit tablespace or
    /// `DATA DIRECTORY`.
    const DENIED: [u16; 3] = [1044, 1142, 1227];
    let what = "create an empty table with the same definition";
    terms::set(session).await?;
    let create = show_create(session, table).await?;
    // The parent tables of its foreign keys do not exist in the other schema.
    let unchecked = "SET SESSION foreign_key_checks=0";
    session.run(what, unchecked).await?;
    session.run(what, &twin.use_schema()).await?;
    if session.run_unless(&DENIED, what, &create).await?.is_none() {
        return refuse("the node's MySQL account is not allowed to create a table with the same \
             definition");
    }
    // Switch back, because some defaults in an `ALTER TABLE` come from the current schema.
    session.run(what, &table.use_schema()).await?;
    Ok(terms::set(session).await?)
}

/// Splits a `CREATE TABLE` statement into its `AUTO_INCREMENT` counter, which changes as rows are
/// inserted, and the statement without the counter.
pub(super) fn split_next_number(create: &str) -> (Option<u64>, String) {
    const OPTION: &str = " AUTO_INCREMENT=";
    // The table options follow the last closing parenthesis that starts a line.
    let options = create.rfind("\n) ").map_or(0, |at| at + 1);
    let Some(at) = create[options..].find(OPTION).map(|at| at + options) else {
        return (None, create.to_owned());
    };
    let number = &create[at + OPTION.len()..];
    let digits = number.find(|c: char| !c.is_ascii_digit());
    let (number, rest) = number.split_at(digits.unwrap_or(number.len()));
    (number.parse().ok(), format!("{}{rest}", &create[..at]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_number_is_no_part_of_a_definition() {
        let create = |next: &str| {
            format!(
                "CREATE TABLE `t` (\n  `id` int NOT NULL AUTO_INCREMENT COMMENT ' AUTO_INCREMENT=7',\n  \
                 PRIMARY KEY (`id`)\n) ENGINE=InnoDB{next} DEFAULT CHARSET=utf8mb4"
            )
        };
        let with = split_next_number(&create(" AUTO_INCREMENT=42"));
        assert_eq!(with, (Some(42), create("")));
        assert_eq!(split_next_number(&create("")), (None, create("")));
    }
}
