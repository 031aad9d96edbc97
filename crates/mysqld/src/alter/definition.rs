//! A table as the server's dictionary describes it.

use super::{AlterError, refuse, terms};
use crate::session::control::{ControlError, Session, quote_name};
use crate::session::verify::TableName;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Column {
    pub(super) name: String,
    /// The type is short here (`int`), and in full below (`int unsigned`).
    pub(super) data_type: String,
    pub(super) column_type: String,
    /// Only a text has these two.
    pub(super) charset: Option<String>,
    pub(super) collation: Option<String>,
    /// The longest value of a text, in characters, and of a binary one, in bytes.
    pub(super) length: Option<u64>,
    pub(super) is_nullable: bool,
    pub(super) has_default: bool,
    pub(super) has_default_expression: bool,
    /// The default is the time of the statement.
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

/// A unique index, all columns of which are whole and not null.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct UniqueIndex {
    pub(super) name: String,
    pub(super) columns: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Definition {
    pub(super) columns: Vec<Column>,
    /// The primary key first.
    pub(super) keys: Vec<UniqueIndex>,
    /// These define generated columns and indexes. Columns are quoted in them.
    pub(super) expressions: Vec<String>,
}

impl Definition {
    pub(super) fn column(&self, name: &str) -> Option<&Column> {
        // MySQL's columns are equal whatever their case.
        let name = name.to_lowercase();
        let mut columns = self.columns.iter();
        columns.find(|column| column.name.to_lowercase() == name)
    }

    /// A `TIMESTAMP` from which something is computed, in the time zone of whoever writes the row.
    pub(super) fn computes_from_timestamp(&self) -> Option<&Column> {
        self.columns.iter().find(|column| {
            let name = quote_name(&column.name).to_lowercase();
            let names_it = |expression: &String| expression.to_lowercase().contains(&name);
            column.data_type == "timestamp" && self.expressions.iter().any(names_it)
        })
    }

    /// # Errors
    /// If there is no such table.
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
        let found = session.run("read a table's columns", &sql).await?;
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
        let found = session.run("read a table's keys", &sql).await?;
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
        let what = "read a table's expressions";
        let expressions = session.list(what, &sql, |row| row.text(0)).await?;
        if columns.is_empty() {
            return refuse(format!("there is no table {table}"));
        }
        Ok(Self {
            columns,
            keys,
            expressions,
        })
    }
}

/// The statement that makes the table, as it is now.
pub(super) async fn show_create(
    session: &mut Session,
    table: &TableName,
) -> Result<String, ControlError> {
    let what = "read a table's definition";
    let sql = format!("SHOW CREATE TABLE {}", table.quoted());
    let shown = session.run(what, &sql).await?;
    let text = shown.rows.first().and_then(|row| row.text(1));
    text.ok_or(ControlError::Answer { what })
}

/// Makes an empty table with the same definition, which has the same name in another schema.
pub(super) async fn make_twin(
    session: &mut Session,
    table: &TableName,
    twin: &TableName,
) -> Result<(), AlterError> {
    /// The server says so for a tablespace or a folder of its own.
    const DENIED: [u16; 3] = [1044, 1142, 1227];
    let what = "make an empty table with the same definition";
    terms::set(session).await?;
    let create = show_create(session, table).await?;
    // The parents of its foreign keys are not in that schema.
    let unchecked = "SET SESSION foreign_key_checks=0";
    session.run(what, unchecked).await?;
    session.run(what, &twin.use_schema()).await?;
    if session.run_unless(&DENIED, what, &create).await?.is_none() {
        return refuse("the node's account may not make a table with its definition");
    }
    // Some defaults are those of the current schema.
    session.run(what, &table.use_schema()).await?;
    Ok(terms::set(session).await?)
}

/// The number that the next row gets, which changes with the rows, and the statement without it.
pub(super) fn split_next_number(create: &str) -> (Option<u64>, String) {
    const OPTION: &str = " AUTO_INCREMENT=";
    // The options stand behind the last bracket at the beginning of a line.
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
