//! Determines from a table's definition whether an insert generated its id, and so changed
//! `LAST_INSERT_ID()`.

use quorate_binlog::TableAffectedRows;

use super::server::BackendSession;
use crate::sql::autocommit::{AutoIncrementValue, InsertStatement, InsertValues};

/// The `AUTO_INCREMENT` column of a table, if it has one.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct AutoIncrementInfo {
    /// The current number of columns in the table.
    column_count: usize,
    /// Zero-based position of the `AUTO_INCREMENT` column.
    column: Option<usize>,
    is_unsigned: bool,
    name: Vec<u8>,
}

/// Builds the query that describes a table's `AUTO_INCREMENT` column. Names are hex-encoded,
/// because they may contain any character. Without `schema`, the session's default database is
/// used.
fn auto_increment_sql(schema: Option<&[u8]>, table: &[u8]) -> String {
    const IS_AUTO_INCREMENT: &str = "EXTRA LIKE 'auto_increment%'";
    let schema = schema.map_or("DATABASE()".to_owned(), name_literal);
    format!(
        "SELECT CONCAT_WS(' ', COUNT(*), MAX(IF({IS_AUTO_INCREMENT}, ORDINAL_POSITION, 0)), \
         MAX({IS_AUTO_INCREMENT} AND COLUMN_TYPE LIKE '%unsigned%'), HEX(MAX(IF({IS_AUTO_INCREMENT}, COLUMN_NAME, '')))) \
         FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = {schema} AND TABLE_NAME = {}",
        name_literal(table),
    )
}

/// Returns an SQL expression for a name that means the same in every character set and SQL mode.
fn name_literal(name: &[u8]) -> String {
    format!("CONVERT(X'{}' USING utf8mb4)", hex::encode(name))
}

impl AutoIncrementInfo {
    /// Queries the server for the `AUTO_INCREMENT` column of a table.
    pub(super) async fn fetch(
        server: &mut BackendSession,
        schema: Option<&[u8]>,
        table: &[u8],
    ) -> Option<Self> {
        let sql = auto_increment_sql(schema, table);
        let response: String = server.query_value(&sql).await.ok()??;
        Self::parse(&response)
    }

    /// Returns the position of the `AUTO_INCREMENT` column among the values of an inserted row.
    fn position(&self, insert: &InsertStatement) -> Option<usize> {
        match &insert.columns {
            Some(names) => names
                .iter()
                .position(|name| name.eq_ignore_ascii_case(&self.name)),
            None => self.column,
        }
    }

    /// Classifies the value that an insert supplies for the `AUTO_INCREMENT` column.
    pub(super) fn classify_value(&self, insert: &InsertStatement) -> AutoIncrementValue {
        if self.column.is_none() {
            return AutoIncrementValue::Unknown;
        }
        match (self.position(insert), &insert.values) {
            (None, _) => AutoIncrementValue::Generated,
            (_, InsertValues::FromQuery) => AutoIncrementValue::Unknown,
            // Without a column list there is one value per column, unless some columns are
            // invisible.
            (_, InsertValues::SingleRow(values) | InsertValues::MultiRow(values))
                if insert.columns.is_none() && values.len() != self.column_count =>
            {
                AutoIncrementValue::Unknown
            }
            (Some(position), InsertValues::SingleRow(values) | InsertValues::MultiRow(values)) => {
                values
                    .get(position)
                    .copied()
                    .filter(|value| *value != AutoIncrementValue::Negative || !self.is_unsigned)
                    .unwrap_or(AutoIncrementValue::Unknown)
            }
        }
    }

    pub(super) fn parse(response: &str) -> Option<Self> {
        let mut fields = response.split(' ');
        let column_count = fields.next()?.parse().ok()?;
        let position: usize = fields.next()?.parse().ok()?;
        let is_unsigned = fields.next()? == "1";
        Some(Self {
            column_count,
            column: position.checked_sub(1),
            is_unsigned,
            name: hex::decode(fields.next().unwrap_or_default()).ok()?,
        })
    }
}

/// Returns the insert id for the OK packet, and whether the server generated it. Only a generated
/// id changes `LAST_INSERT_ID()`.
pub(super) fn insert_id(
    insert: &InsertStatement,
    table: &TableAffectedRows,
    auto_increment: &AutoIncrementInfo,
) -> Option<(u64, bool)> {
    // The table may have been altered since the insert, or the account may not see all its columns.
    if auto_increment.column_count != table.column_count() {
        return None;
    }
    let Some(column) = auto_increment.column else {
        return Some((0, false));
    };
    let is_single = insert.values.single_row().is_some();
    let is_generated = match auto_increment.classify_value(insert) {
        _ if insert.may_update && !is_single => return None,
        // An upsert that updates a row reports that row's id.
        _ if table.updated > 0 && !insert.replaces => false,
        // In a multi-row insert only some rows may have a generated id, and the server reports the
        // first of those.
        _ if auto_increment.position(insert).is_some() && !is_single => {
            return None;
        }
        AutoIncrementValue::Generated => true,
        AutoIncrementValue::Explicit | AutoIncrementValue::Negative => false,
        AutoIncrementValue::Unknown => return None,
    };
    let id = table.first_insert_id(column, auto_increment.is_unsigned)?;
    // `NO_AUTO_VALUE_ON_ZERO` stores a 0.
    Some((id, is_generated && id != 0))
}

/// Sets `LAST_INSERT_ID()` on the server. Returns `None` if that fails.
pub(super) async fn set_insert_id(server: &mut BackendSession, id: u64) -> Option<()> {
    let sql = format!("SET last_insert_id = {id}");
    server.set(&sql).await.ok()?.then_some(())
}
