//! Reads the indexes that foreign keys depend on.

use quorate_mysqld::{AdminSession, AdminSessionError, TableName};
use quorate_sql::{SqlToken, SqlTokenizer, split_at_commas, split_parenthesized};

use super::constraint::are_same_names;
use crate::sql::create_table::CreateTable;

/// A B-tree index, as far as a foreign key can use it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IndexColumns {
    pub(super) name: String,
    pub(super) is_unique: bool,
    pub(super) is_visible: bool,
    /// The name of each key part's column. Empty for a prefix or an expression.
    pub(super) columns: Vec<String>,
}

impl IndexColumns {
    pub(super) async fn of_table(
        session: &mut AdminSession,
        table: &TableName,
    ) -> Result<Vec<Self>, AdminSessionError> {
        let sql = format!(
            "SELECT INDEX_NAME, NON_UNIQUE, IS_VISIBLE, IF(SUB_PART IS NULL, COLUMN_NAME, NULL) \
             FROM information_schema.STATISTICS WHERE {} AND INDEX_TYPE = 'BTREE' ORDER BY INDEX_NAME, SEQ_IN_INDEX",
            table.condition()
        );
        let rows = session.run("read the table's indexes", &sql).await?.rows;
        let indexes = rows.chunk_by(|a, b| a.get(0) == b.get(0)).map(|parts| {
            let [name, non_unique, is_visible] = parts[0].texts();
            let columns = parts.iter().map(|part| part.text(3).unwrap_or_default());
            Self {
                name,
                is_unique: non_unique == "0",
                is_visible: is_visible == "YES",
                columns: columns.collect(),
            }
        });
        Ok(indexes.collect())
    }

    pub(super) fn starts_with(&self, columns: &[String]) -> bool {
        let start = self.columns.get(..columns.len());
        start.is_some_and(|start| are_same_names(start, columns))
    }
}

/// An index that is not unique, as `SHOW CREATE TABLE` prints it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IndexDefinition {
    pub(super) name: String,
    /// The complete definition, starting with `KEY` or `SPATIAL KEY`.
    pub(super) text: String,
    /// The columns, if the definition has nothing else. Only such an index can have been created by a foreign key.
    pub(super) plain_columns: Option<Vec<String>>,
}

impl IndexDefinition {
    /// Returns the indexes that MySQL lists in the order of their creation.
    pub(super) async fn of_table(
        session: &mut AdminSession,
        table: &TableName,
    ) -> Result<Vec<Self>, AdminSessionError> {
        let elements = CreateTable::read(session, table).await?.elements;
        let parse = |element: &Vec<u8>| Self::parse(&String::from_utf8_lossy(element));
        Ok(elements.iter().filter_map(parse).collect())
    }

    fn parse(text: &str) -> Option<Self> {
        let after_keyword = text.strip_prefix("SPATIAL ").unwrap_or(text);
        let after_keyword = after_keyword.strip_prefix("KEY ")?;
        let tokens: Vec<_> = SqlTokenizer::new(after_keyword.as_bytes(), true).collect();
        let (name, rest) = tokens.split_first()?;
        let (parts, options) = split_parenthesized(rest)?;
        let columns = split_at_commas(parts).map(|part| match part {
            [column] => identifier(column),
            _ => None,
        });
        let is_plain = text.starts_with("KEY ") && options.is_empty() && text.ends_with(')');
        Some(Self {
            name: identifier(name)?,
            text: text.to_owned(),
            plain_columns: columns.collect::<Option<_>>().filter(|_| is_plain),
        })
    }
}

pub(super) fn identifier(token: &SqlToken<'_>) -> Option<String> {
    String::from_utf8(token.identifier()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_non_unique_indexes() {
        let elements = [
            "`KEY ` int COMMENT 'KEY `y` (a)'",
            "PRIMARY KEY (`id`)",
            "UNIQUE KEY `u` (`a`)",
            "KEY `k``1` (`a`,`b`)",
            "KEY `p` (`c`(3),`d` DESC)",
            "SPATIAL KEY `s` (`g`)",
            "KEY `i` (`a`) /*!80000 INVISIBLE */",
        ];
        let indexes: Vec<_> = elements
            .into_iter()
            .filter_map(IndexDefinition::parse)
            .collect();
        let names: Vec<_> = indexes.iter().map(|index| index.name.as_str()).collect();
        assert_eq!(names, ["k`1", "p", "s", "i"]);
        let plain = indexes
            .iter()
            .filter_map(|index| index.plain_columns.clone());
        assert_eq!(plain.collect::<Vec<_>>(), [["a", "b"]]);
    }
}
