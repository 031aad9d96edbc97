//! Queries for estimating how long a replica needs to apply row events.

use quorate_mysql_wire::Row;

use crate::session::admin::{AdminSession, AdminSessionError};
use crate::session::verify::TableName;

/// How the applier finds the rows that an event updates or deletes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RowLookupMethod {
    /// A lookup by the primary key, or by a unique key without nullable columns.
    #[default]
    UniqueKey,
    /// A lookup by a non-unique index. Once per event, the applier reads all rows that share an
    /// index value with one of the event's rows.
    Index { table_rows: u64, rows_per_key: u64 },
    /// A full table scan, once per event.
    TableScan { table_rows: u64 },
}

/// An index that the applier may use.
struct RowLookupIndex {
    is_unique_not_null: bool,
    cardinality: u64,
}

impl AdminSession {
    /// Determines how the applier finds rows in a table. Returns `None` if the table does not
    /// exist, or if DDL has locked it.
    pub async fn row_lookup(
        &mut self,
        table: &TableName,
    ) -> Result<Option<RowLookupMethod>, AdminSessionError> {
        let action = "read the keys and size of a table";
        // By default these views serve statistics that are up to a day old. A wait for DDL would outlive the session.
        let uncached = "SET SESSION information_schema_stats_expiry=0, lock_wait_timeout=1";
        self.execute(action, uncached).await?;
        let condition = table.condition();
        let sql = format!("SELECT TABLE_ROWS FROM information_schema.TABLES WHERE {condition}");
        let sizes: Vec<u64> = self
            .collect_rows(action, &sql, |row| parse_column(row, 0))
            .await?;
        let Some(&table_rows) = sizes.first() else {
            return Ok(None);
        };
        // After a lock wait timeout, mysqld reports a size of zero and a warning.
        let warnings = self.run(action, "SELECT @@warning_count").await?;
        if warnings.scalar().as_deref() != Some("0") {
            return Ok(None);
        }
        // The applier skips invisible, full-text and functional indexes. The latter have no column name.
        let sql = format!(
            "SELECT MAX(NON_UNIQUE) = 0 AND MAX(NULLABLE) = '', MAX(CARDINALITY) \
             FROM information_schema.STATISTICS \
             WHERE {condition} AND IS_VISIBLE = 'YES' AND INDEX_TYPE = 'BTREE' \
             GROUP BY INDEX_NAME HAVING COUNT(COLUMN_NAME) = COUNT(*)"
        );
        let index = |row: &Row| {
            Some(RowLookupIndex {
                is_unique_not_null: parse_column(row, 0)? == 1,
                cardinality: parse_column(row, 1).unwrap_or_default(),
            })
        };
        let indexes: Vec<_> = self.collect_rows(action, &sql, index).await?;
        Ok(Some(choose_lookup(table_rows, &indexes)))
    }

    /// Returns the number of rows that the oldest uncommitted write transaction has changed so far.
    /// On a replica this is the progress of the transaction that the applier commits next.
    pub async fn rows_applied(&mut self) -> Result<Option<u64>, AdminSessionError> {
        // Prepared XA transactions have no thread.
        let sql = "SELECT trx_rows_modified FROM information_schema.innodb_trx \
                   WHERE trx_mysql_thread_id <> 0 AND trx_rows_modified > 0 ORDER BY trx_id LIMIT 1";
        let action = "read the progress of the applier";
        let rows: Vec<u64> = self
            .collect_rows(action, sql, |row| parse_column(row, 0))
            .await?;
        Ok(rows.first().copied())
    }
}

fn parse_column(row: &Row, column: usize) -> Option<u64> {
    row.text(column)?.parse().ok()
}

/// Predicts the applier's lookup method. Among non-unique indexes the applier takes the first in
/// the server's internal order, which `information_schema` does not show, so this assumes the least
/// selective one.
fn choose_lookup(table_rows: u64, indexes: &[RowLookupIndex]) -> RowLookupMethod {
    if indexes.iter().any(|index| index.is_unique_not_null) {
        return RowLookupMethod::UniqueKey;
    }
    match indexes.iter().map(|index| index.cardinality).min() {
        Some(cardinality) => RowLookupMethod::Index {
            table_rows,
            rows_per_key: table_rows.div_ceil(cardinality.max(1)),
        },
        None => RowLookupMethod::TableScan { table_rows },
    }
}
