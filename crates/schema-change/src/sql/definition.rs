//! Reads table definitions (columns, unique keys and expressions) from the server's data
//! dictionary.

use quorate_mysqld::{AdminSession, AdminSessionError, TableName};
use quorate_sql::{SqlTokenizer, quote_name};

use super::{AlterError, OnlineAlterRejectionReason, refuse};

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
    pub(super) is_stored_generated: bool,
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

    pub(super) fn is_date(&self) -> bool {
        matches!(&*self.data_type, "date" | "datetime" | "timestamp")
    }

    pub(super) fn is_spatial(&self) -> bool {
        const SUFFIXES: [&str; 5] = ["geometry", "point", "linestring", "polygon", "collection"];
        SUFFIXES.iter().any(|name| self.data_type.ends_with(name))
    }

    /// Returns whether an `ENUM` or `SET` has the label `''`. Two of its values then have the same text, and the copy may
    /// turn one into the other.
    pub(super) fn has_empty_label(&self) -> bool {
        let mut tokens = SqlTokenizer::new(self.column_type.as_bytes(), true);
        while tokens.next().is_some() {
            if self.column_type.get(tokens.span()) == Some("''") {
                return true;
            }
        }
        false
    }

    /// Returns whether `column_type` may show different `ENUM` or `SET` labels as the same text. The server prints `?`
    /// for a character outside utf8mb3, and drops leading zeros from the bytes of a hexadecimal label.
    pub(super) fn has_inexact_labels(&self) -> bool {
        let marks = ["?", "(x'", ",x'"];
        marks.iter().any(|mark| self.column_type.contains(mark))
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
    /// The expressions that columns have as their defaults, in hexadecimal.
    pub(super) default_expressions: Vec<String>,
    pub(super) is_partitioned: bool,
}

impl TableDefinition {
    pub(super) fn column(&self, name: &str) -> Option<&ColumnDefinition> {
        // MySQL compares column names case-insensitively.
        let name = name.to_lowercase();
        let mut columns = self.columns.iter();
        columns.find(|column| column.name.to_lowercase() == name)
    }

    /// Returns whether InnoDB stores the rows in the order of a key, which is the same on all servers.
    pub(super) fn is_ordered_by_key(&self) -> bool {
        let is_virtual = |name: &String| {
            self.column(name)
                .is_some_and(|it| it.is_generated && !it.is_stored_generated)
        };
        let mut keys = self.keys.iter();
        keys.any(|key| {
            key.name == "PRIMARY" || key.prefixes.is_empty() && !key.columns.iter().any(is_virtual)
        })
    }

    /// Returns a `TIMESTAMP` column that a generated column or a functional index depends on. Such
    /// an expression is evaluated in the time zone of the session that writes the row.
    pub(super) fn timestamp_in_expression(&self) -> Option<&ColumnDefinition> {
        self.columns.iter().find(|column| {
            let name = quote_name(&column.name).to_lowercase();
            // `information_schema` garbles the non-ASCII characters of an expression.
            let mentions_column = |expression: &String| match name.is_ascii() {
                true => expression.to_lowercase().contains(&name),
                false => !expression.is_ascii(),
            };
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
             EXTRA LIKE '%DEFAULT_GENERATED%', EXTRA LIKE '%STORED GENERATED%' \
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
                is_stored_generated: is_true(12),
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
        let mut expressions: Vec<_> = session
            .collect_rows(action, &sql, |row| row.text(0))
            .await?;
        expressions.sort();
        let default_expressions = read_default_expressions(session, &table_filter).await?;
        if columns.is_empty() {
            let table = table.clone();
            return refuse(OnlineAlterRejectionReason::TableMissing { table });
        }
        Ok(Self {
            columns,
            keys,
            expressions,
            default_expressions,
            is_partitioned: count_partitions(session, table).await? > 0,
        })
    }
}

/// Returns the number of partitions, or of subpartitions if the table has those.
pub(super) async fn count_partitions(
    session: &mut AdminSession,
    table: &TableName,
) -> Result<u32, AdminSessionError> {
    let sql = format!(
        "SELECT COUNT(PARTITION_NAME) FROM information_schema.PARTITIONS WHERE {}",
        table.condition()
    );
    let result = session.run("count the table's partitions", &sql).await?;
    let count = result.scalar().and_then(|count| count.parse().ok());
    Ok(count.unwrap_or(0))
}

async fn read_default_expressions(
    session: &mut AdminSession,
    table_filter: &str,
) -> Result<Vec<String>, AdminSessionError> {
    let sql = format!(
        "SELECT HEX(COLUMN_DEFAULT) FROM information_schema.COLUMNS WHERE {table_filter} \
         AND EXTRA LIKE '%DEFAULT_GENERATED%' ORDER BY ORDINAL_POSITION"
    );
    let action = "read the table's default expressions";
    session.collect_rows(action, &sql, |row| row.text(0)).await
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

/// Returns the current output of `SHOW CREATE TABLE` as text, in which non-ASCII literals may be inexact.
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
