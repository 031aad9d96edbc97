//! Splits a table into ranges of its primary key, so that a large table can be compared or copied in short steps.

use quorate_mysql_wire::Row;
use serde::{Deserialize, Serialize};

use super::{CHECK_QUERY_PREFIX, TableName};
use crate::session::admin::{AdminSession, AdminSessionError, comma_list, quote_name};

/// Makes `information_schema` list generated invisible primary keys, whatever the server's global setting is.
pub(super) const SHOW_GENERATED_KEYS: &str = "SET SESSION time_zone='+00:00' \
    /*!80030 , SESSION show_gipk_in_create_table_and_information_schema=ON */";

/// A range of key values. The default is the entire table.
///
/// A bound has one value for each key column, as the hexadecimal digits of its text. An empty bound is open.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyRange {
    /// The exclusive lower bound.
    pub after: Vec<String>,
    /// The inclusive upper bound.
    pub up_to: Vec<String>,
}

/// How to write a key value in SQL so that it compares in index order.
#[derive(Clone, Debug, PartialEq, Eq)]
enum KeyLiteralKind {
    Number,
    Temporal,
    Binary,
    Text { charset: String, collation: String },
}

/// A column of a unique index, as `information_schema` lists it.
#[derive(Clone, Debug)]
struct KeyColumn {
    index: String,
    name: String,
    /// `None` if ranges of this column cannot use the index: `ENUM`, floating point, a prefix, and so on.
    kind: Option<KeyLiteralKind>,
    is_descending: bool,
    /// Whether the column belongs to the primary key, or to the unique index that InnoDB uses in
    /// its place.
    is_clustered: bool,
}

/// The leading columns of a table's clustered index that ranges can use. Never empty.
#[derive(Debug)]
struct ClusteredIndexPrefix(Vec<KeyColumn>);

impl KeyColumn {
    fn from_row(row: &Row) -> Option<Self> {
        let kind = match row.text(2)?.as_str() {
            "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal" | "year" => {
                Some(KeyLiteralKind::Number)
            }
            "date" | "datetime" | "timestamp" | "time" => Some(KeyLiteralKind::Temporal),
            "binary" | "varbinary" => Some(KeyLiteralKind::Binary),
            "char" | "varchar" => Some(KeyLiteralKind::Text {
                charset: row.text(3)?,
                collation: row.text(4)?,
            }),
            _ => None,
        };
        Some(Self {
            index: row.text(0)?,
            name: row.text(1)?,
            kind: kind.filter(|_| row.text(5).is_none()),
            is_descending: row.text(6).as_deref() == Some("D"),
            is_clustered: row.text(7).as_deref() == Some("PRI"),
        })
    }

    /// Converts a hex-encoded key value to an SQL literal. Returns `None` if `hex`, which may come
    /// from another node, is not a valid value for this column.
    fn literal(&self, hex: &str) -> Option<String> {
        let byte = |pair: &[u8]| {
            let digit = |index: usize| char::from(*pair.get(index)?).to_digit(16);
            u8::try_from(digit(0)? * 16 + digit(1)?).ok()
        };
        let bytes: Vec<u8> = hex.as_bytes().chunks(2).map(byte).collect::<Option<_>>()?;
        let digits_and = |symbols: &[u8]| {
            let is_allowed = |byte: &u8| byte.is_ascii_digit() || symbols.contains(byte);
            let is_valid = bytes.iter().all(is_allowed) && !bytes.is_empty();
            is_valid.then(|| String::from_utf8_lossy(&bytes))
        };
        match self.kind.as_ref()? {
            KeyLiteralKind::Number => digits_and(b"-.").map(String::from),
            KeyLiteralKind::Temporal => digits_and(b"-.: ").map(|text| format!("'{text}'")),
            KeyLiteralKind::Binary => Some(format!("X'{hex}'")),
            KeyLiteralKind::Text { charset, collation } => Some(format!(
                "CONVERT(X'{hex}' USING {}) COLLATE {}",
                quote_name(charset),
                quote_name(collation)
            )),
        }
    }
}

impl ClusteredIndexPrefix {
    /// Chooses the key by which to scan a table. `columns` lists the table's unique indexes one
    /// after the other, the primary key first.
    fn choose(columns: &[KeyColumn]) -> Option<Self> {
        let mut indexes = columns.chunk_by(|one, next| one.index == next.index);
        let index = indexes.find(|index| index.iter().all(|column| column.is_clustered))?;
        // With mixed directions, the server would sort the rest of the table for every range.
        let is_descending = index.first()?.is_descending;
        let usable = index
            .iter()
            .take_while(|column| column.kind.is_some() && column.is_descending == is_descending);
        let usable: Vec<_> = usable.cloned().collect();
        (!usable.is_empty()).then_some(Self(usable))
    }

    /// Returns the SQL that follows the table name to select `range`, or `None` if the range
    /// belongs to another key.
    fn filter(&self, range: &KeyRange) -> Option<String> {
        let after = self.condition(&range.after, ">", ">")?;
        let up_to = self.condition(&range.up_to, "<", "<=")?;
        let index = quote_name(&self.0.first()?.index);
        Some(format!(" FORCE INDEX ({index}) WHERE {after} AND {up_to}"))
    }

    /// Compares the key with `bound` column by column, because the optimizer does not use an index
    /// for `(a, b) > (1, 2)`.
    fn condition(&self, bound: &[String], leading: &str, last: &str) -> Option<String> {
        if bound.is_empty() {
            return Some("TRUE".to_owned());
        }
        if bound.len() != self.0.len() {
            return None;
        }
        let mut condition = None;
        for (column, value) in self.0.iter().zip(bound).rev() {
            let (name, value) = (quote_name(&column.name), column.literal(value)?);
            condition = Some(match condition {
                None => format!("{name} {last} {value}"),
                Some(rest) => format!("({name} {leading} {value} OR {name} = {value} AND {rest})"),
            });
        }
        condition
    }
}

impl AdminSession {
    /// Returns the range of about `rows` rows that follows the bound `after`, or `None` if the
    /// table has no usable key. If the key has changed since `after` was read, the range starts at
    /// the beginning of the table.
    pub async fn next_key_range(
        &mut self,
        table: &TableName,
        after: &[String],
        rows: u64,
    ) -> Result<Option<KeyRange>, AdminSessionError> {
        let next = self.next_key_filter(table, after, rows).await?;
        Ok(next.map(|(range, _)| range))
    }

    /// Like [`AdminSession::next_key_range`], but also returns the SQL that follows the table's name to select the range
    /// in a session whose time zone is UTC.
    pub async fn next_key_filter(
        &mut self,
        table: &TableName,
        after: &[String],
        rows: u64,
    ) -> Result<Option<(KeyRange, String)>, AdminSessionError> {
        let action = "find the end of a key range";
        self.run(action, SHOW_GENERATED_KEYS).await?;
        let Some(key) = self.scan_key(table).await? else {
            return Ok(None);
        };
        let mut range = KeyRange {
            after: after.to_vec(),
            up_to: Vec::new(),
        };
        if key.filter(&range).is_none() {
            range.after.clear();
        }
        let names = || key.0.iter().map(|column| quote_name(&column.name));
        let sql = format!(
            "{CHECK_QUERY_PREFIX} {} FROM {}{} ORDER BY {} LIMIT {}, 1",
            comma_list(names().map(|name| format!("HEX(CAST({name} AS BINARY))"))),
            table.quoted(),
            key.filter(&range)
                .ok_or(AdminSessionError::UnexpectedResponse { action })?,
            comma_list(names()),
            rows.saturating_sub(1)
        );
        if let Some(row) = self.run(action, &sql).await?.rows.first() {
            let values: Option<_> = (0..key.0.len()).map(|index| row.text(index)).collect();
            range.up_to = values.ok_or(AdminSessionError::UnexpectedResponse { action })?;
        }
        let filter = key.filter(&range);
        let filter = filter.ok_or(AdminSessionError::UnexpectedResponse { action })?;
        Ok(Some((range, filter)))
    }

    /// Like [`AdminSession::checksum_table`], for the rows in `range`. Returns `None` if the range belongs to another key.
    pub async fn checksum_range(
        &mut self,
        table: &TableName,
        range: &KeyRange,
    ) -> Result<Option<String>, AdminSessionError> {
        self.run("read a key range", SHOW_GENERATED_KEYS).await?;
        let filter = match *range == KeyRange::default() {
            true => Some(String::new()),
            false => self
                .scan_key(table)
                .await?
                .and_then(|key| key.filter(range)),
        };
        match filter {
            Some(filter) => self.checksum_rows(table, &filter).await.map(Some),
            None => Ok(None),
        }
    }

    async fn scan_key(
        &mut self,
        table: &TableName,
    ) -> Result<Option<ClusteredIndexPrefix>, AdminSessionError> {
        let (schema, name) = table.literals();
        let sql = format!(
            "SELECT s.INDEX_NAME, s.COLUMN_NAME, c.DATA_TYPE, c.CHARACTER_SET_NAME, c.COLLATION_NAME, s.SUB_PART, \
             s.COLLATION, c.COLUMN_KEY FROM information_schema.STATISTICS s JOIN information_schema.COLUMNS c \
             ON c.COLUMN_NAME = s.COLUMN_NAME AND c.TABLE_SCHEMA = {schema} AND c.TABLE_NAME = {name} \
             WHERE s.TABLE_SCHEMA = {schema} AND s.TABLE_NAME = {name} AND s.NON_UNIQUE = 0 AND s.IS_VISIBLE = 'YES' \
             ORDER BY s.INDEX_NAME <> 'PRIMARY', s.INDEX_NAME, s.SEQ_IN_INDEX"
        );
        let action = "read the primary key of a table";
        let columns: Vec<_> = self.collect_rows(action, &sql, KeyColumn::from_row).await?;
        Ok(ClusteredIndexPrefix::choose(&columns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(name: &str, kind: Option<KeyLiteralKind>) -> KeyColumn {
        KeyColumn {
            index: "PRIMARY".to_owned(),
            name: name.to_owned(),
            kind,
            is_descending: false,
            is_clustered: true,
        }
    }

    fn range(after: &[&str], up_to: &[&str]) -> KeyRange {
        let owned = |values: &[&str]| values.iter().map(|value| (*value).to_owned()).collect();
        KeyRange {
            after: owned(after),
            up_to: owned(up_to),
        }
    }

    #[test]
    fn filter_uses_the_leading_columns_that_have_literals() {
        let key = ClusteredIndexPrefix::choose(&[
            column("a", Some(KeyLiteralKind::Number)),
            column("b", Some(KeyLiteralKind::Binary)),
            column("c", None),
            column("d", Some(KeyLiteralKind::Number)),
        ]);
        assert_eq!(
            key.unwrap()
                .filter(&range(&["2D31", ""], &["37", "FF"]))
                .unwrap(),
            " FORCE INDEX (`PRIMARY`) WHERE (`a` > -1 OR `a` = -1 AND `b` > X'') \
             AND (`a` < 7 OR `a` = 7 AND `b` <= X'FF')"
        );
        assert!(ClusteredIndexPrefix::choose(&[column("c", None)]).is_none());
    }

    #[test]
    fn bounds_of_another_key_are_rejected() {
        for kind in [KeyLiteralKind::Number, KeyLiteralKind::Temporal] {
            let key = ClusteredIndexPrefix::choose(&[column("a", Some(kind))]).unwrap();
            for bound in [
                &["31", "32"][..],
                &["3"],
                &["27"],
                &["'"],
                &[""],
                &["\u{e9}"],
            ] {
                assert_eq!(key.filter(&range(bound, &[])), None, "{bound:?}");
            }
        }
    }
}
