//! Reads table definitions (columns, unique keys and expressions) from the server's data
//! dictionary.

use super::{AlterError, OnlineAlterRejectionReason, refuse, session_settings};
use crate::session::admin::{AdminSession, AdminSessionError, quote_name};
use crate::session::verify::TableName;

/// A column as described by `information_schema.COLUMNS`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ColumnDefinition {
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
    pub(super) defaults_to_now: bool,
    pub(super) is_generated: bool,
    pub(super) is_auto_increment: bool,
}

impl ColumnDefinition {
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

/// A visible unique index whose columns are all `NOT NULL`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct UniqueIndex {
    pub(super) name: String,
    pub(super) columns: Vec<String>,
    /// The columns that are sorted in descending order.
    pub(super) descending: Vec<String>,
    /// The columns that are indexed with a prefix length.
    pub(super) prefixes: Vec<String>,
}

/// The parts of a table's definition that are needed to plan its copy into a shadow table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TableDefinition {
    pub(super) columns: Vec<ColumnDefinition>,
    /// The unique indexes that can identify a row, starting with the primary key. Those with prefixes come last.
    pub(super) keys: Vec<UniqueIndex>,
    /// The expressions of generated columns and functional indexes. Column names appear in
    /// backticks.
    pub(super) expressions: Vec<String>,
}

impl TableDefinition {
    pub(super) fn column(&self, name: &str) -> Option<&ColumnDefinition> {
        // MySQL compares column names case-insensitively.
        let name = name.to_lowercase();
        let mut columns = self.columns.iter();
        columns.find(|column| column.name.to_lowercase() == name)
    }

    /// Returns a `TIMESTAMP` column that a generated column or a functional index depends on. Such
    /// an expression is evaluated in the time zone of the session that writes the row.
    pub(super) fn timestamp_in_expression(&self) -> Option<&ColumnDefinition> {
        self.columns.iter().find(|column| {
            let name = quote_name(&column.name).to_lowercase();
            let mentions_column = |expression: &String| expression.to_lowercase().contains(&name);
            column.data_type == "timestamp" && self.expressions.iter().any(mentions_column)
        })
    }

    /// Reads the definition of `table` from `information_schema`.
    ///
    /// # Errors
    /// Fails if the table does not exist.
    pub(super) async fn of(
        session: &mut AdminSession,
        table: &TableName,
    ) -> Result<Self, AlterError> {
        let table_filter = table.condition();
        let sql = format!(
            "SELECT COLUMN_NAME, DATA_TYPE, COLUMN_TYPE, CHARACTER_SET_NAME, COLLATION_NAME, \
             CHARACTER_MAXIMUM_LENGTH, IS_NULLABLE = 'YES', \
             COLUMN_DEFAULT IS NOT NULL OR EXTRA LIKE '%DEFAULT_GENERATED%', \
             GENERATION_EXPRESSION <> '', EXTRA LIKE '%auto_increment%', \
             COLUMN_DEFAULT LIKE 'CURRENT_TIMESTAMP%' AND DATA_TYPE IN ('datetime', 'timestamp'), \
             EXTRA LIKE '%DEFAULT_GENERATED%' \
             FROM information_schema.COLUMNS WHERE {table_filter} ORDER BY ORDINAL_POSITION"
        );
        let result = session.run("read the table's columns", &sql).await?;
        let columns = result.rows.iter().map(|row| {
            let [name, data_type, column_type] = row.texts();
            let is_true = |index| row.text(index).as_deref() == Some("1");
            ColumnDefinition {
                name,
                data_type: data_type.to_lowercase(),
                column_type: column_type.to_lowercase(),
                charset: row.text(3),
                collation: row.text(4),
                length: row.text(5).and_then(|length| length.parse().ok()),
                is_nullable: is_true(6),
                has_default: is_true(7),
                is_generated: is_true(8),
                is_auto_increment: is_true(9),
                defaults_to_now: is_true(10),
                has_default_expression: is_true(11),
            }
        });
        let columns: Vec<_> = columns.collect();
        let keys = read_unique_indexes(session, &table_filter).await?;
        let sql = format!(
            "SELECT GENERATION_EXPRESSION FROM information_schema.COLUMNS WHERE {table_filter} \
             AND GENERATION_EXPRESSION <> '' UNION ALL \
             SELECT EXPRESSION FROM information_schema.STATISTICS WHERE {table_filter}"
        );
        let action = "read the table's generated column and index expressions";
        let expressions = session
            .collect_rows(action, &sql, |row| row.text(0))
            .await?;
        if columns.is_empty() {
            let table = table.clone();
            return refuse(OnlineAlterRejectionReason::TableMissing { table });
        }
        Ok(Self {
            columns,
            keys,
            expressions,
        })
    }
}

async fn read_unique_indexes(
    session: &mut AdminSession,
    table_filter: &str,
) -> Result<Vec<UniqueIndex>, AdminSessionError> {
    let sql = format!(
        "SELECT INDEX_NAME, COLUMN_NAME, COLLATION, SUB_PART FROM information_schema.STATISTICS AS one \
         WHERE {table_filter} \
         AND NON_UNIQUE = 0 AND IS_VISIBLE = 'YES' AND NOT EXISTS (SELECT 1 FROM information_schema.STATISTICS AS part \
         WHERE part.TABLE_SCHEMA = one.TABLE_SCHEMA AND part.TABLE_NAME = one.TABLE_NAME \
         AND part.INDEX_NAME = one.INDEX_NAME AND (part.NULLABLE = 'YES' OR part.COLUMN_NAME IS NULL)) \
         ORDER BY INDEX_NAME <> 'PRIMARY', INDEX_NAME, SEQ_IN_INDEX"
    );
    let result = session.run("read the table's unique keys", &sql).await?;
    let mut keys: Vec<UniqueIndex> = Vec::new();
    for parts in result.rows.chunk_by(|a, b| a.get(0) == b.get(0)) {
        let mut key = UniqueIndex::default();
        for part in parts {
            let [name, column, order, prefix_length] = part.texts();
            key.name = name;
            key.descending
                .extend((order == "D").then(|| column.clone()));
            key.prefixes
                .extend((!prefix_length.is_empty()).then(|| column.clone()));
            key.columns.push(column);
        }
        keys.push(key);
    }
    keys.sort_by_key(|key| !key.prefixes.is_empty());
    Ok(keys)
}

/// Returns the current output of `SHOW CREATE TABLE`.
pub(super) async fn show_create(
    session: &mut AdminSession,
    table: &TableName,
) -> Result<String, AdminSessionError> {
    let action = "read the table's definition";
    let sql = format!("SHOW CREATE TABLE {}", table.quoted());
    let result = session.run(action, &sql).await?;
    let text = result.rows.first().and_then(|row| row.text(1));
    text.ok_or(AdminSessionError::UnexpectedResponse { action })
}

/// Creates `copy` as an empty table with the definition of `table`. The two must have the same name
/// in different schemas.
pub(super) async fn create_empty_copy(
    session: &mut AdminSession,
    table: &TableName,
    copy: &TableName,
) -> Result<(), AlterError> {
    /// Access-denied errors, which the server returns if the table has an explicit tablespace or
    /// `DATA DIRECTORY`.
    const ACCESS_DENIED_CODES: [u16; 3] = [1044, 1142, 1227];
    let action = "create an empty table with the same definition";
    session_settings::apply_defaults(session).await?;
    let create = show_create(session, table).await?;
    // The parent tables of its foreign keys do not exist in the other schema.
    let disable_fk_checks = "SET SESSION foreign_key_checks=0";
    session.run(action, disable_fk_checks).await?;
    session.run(action, &copy.use_schema_sql()).await?;
    if session
        .run_ignoring(&ACCESS_DENIED_CODES, action, &create)
        .await?
        .is_none()
    {
        return refuse(OnlineAlterRejectionReason::CreateDenied);
    }
    // Switch back, because some defaults in an `ALTER TABLE` come from the current schema.
    session.run(action, &table.use_schema_sql()).await?;
    Ok(session_settings::apply_defaults(session).await?)
}

/// Splits a `CREATE TABLE` statement into its `AUTO_INCREMENT` counter, which changes as rows are
/// inserted, and the statement without the counter.
pub(super) fn split_auto_increment(create: &str) -> (Option<u64>, String) {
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
    fn splits_auto_increment_counter_from_definition() {
        let create = |next: &str| {
            format!(
                "CREATE TABLE `t` (\n  `id` int NOT NULL AUTO_INCREMENT COMMENT ' AUTO_INCREMENT=7',\n  \
                 PRIMARY KEY (`id`)\n) ENGINE=InnoDB{next} DEFAULT CHARSET=utf8mb4"
            )
        };
        let with_counter = split_auto_increment(&create(" AUTO_INCREMENT=42"));
        assert_eq!(with_counter, (Some(42), create("")));
        assert_eq!(split_auto_increment(&create("")), (None, create("")));
    }
}
