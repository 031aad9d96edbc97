//! Computes the checksums of many small tables in one snapshot, with two statements for each.

use std::collections::BTreeMap;

use super::TableName;
use crate::session::admin::{AdminSession, AdminSessionError, comma_list, quote};

/// A table that takes longer is not as small as its statistics say.
const READ_TIMEOUT_MS: u32 = 1000;

impl AdminSession {
    /// Returns the checksum of each table in the open snapshot, like [`Self::checksum_and_release`]. It is empty for a
    /// table that is missing, was altered, takes too long, or has a full-text index, whose stopwords count too.
    pub async fn checksum_small_tables(
        &mut self,
        tables: &[TableName],
    ) -> Result<Vec<String>, AdminSessionError> {
        let action = "checksum small tables in a snapshot";
        let mut columns = BTreeMap::new();
        for same_schema in tables.chunk_by(|one, next| one.schema == next.schema) {
            columns.extend(self.columns_without_full_text(same_schema).await?);
        }
        self.run(
            action,
            &format!("SET SESSION max_execution_time={READ_TIMEOUT_MS}"),
        )
        .await?;
        self.run(action, "SAVEPOINT before_table").await?;
        let mut checksums = Vec::new();
        for table in tables {
            let columns = columns.remove(table).unwrap_or_default();
            checksums.push(match self.checksum_columns(table, &columns, "").await {
                Err(error) if columns.is_empty() || error.session_is_usable() => String::new(),
                checksum => checksum?,
            });
            self.run(action, "ROLLBACK TO SAVEPOINT before_table")
                .await?;
        }
        Ok(checksums)
    }

    /// Returns the stored columns of those `tables` that have no full-text index. All must be in one schema.
    async fn columns_without_full_text(
        &mut self,
        tables: &[TableName],
    ) -> Result<BTreeMap<TableName, Vec<(String, String)>>, AdminSessionError> {
        let action = "list the columns of tables";
        let schema = tables.first().map_or("", |table| &table.schema);
        let names = comma_list(tables.iter().map(|table| quote(&table.table)));
        let filter = format!(
            "TABLE_SCHEMA = {} AND TABLE_NAME IN ({names})",
            quote(schema)
        );
        let sql = format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME, DATA_TYPE FROM information_schema.COLUMNS \
             WHERE {filter} AND EXTRA NOT LIKE '%VIRTUAL GENERATED%' ORDER BY ORDINAL_POSITION"
        );
        let mut columns = BTreeMap::<_, Vec<_>>::new();
        for row in self.run(action, &sql).await?.rows {
            let column = TableName::from_row(&row).zip(row.text(2).zip(row.text(3)));
            let (table, column) = column.ok_or(AdminSessionError::UnexpectedResponse { action })?;
            columns.entry(table).or_default().push(column);
        }
        let sql = format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.STATISTICS WHERE {filter} AND INDEX_TYPE = 'FULLTEXT'"
        );
        for table in self
            .run(action, &sql)
            .await?
            .rows
            .iter()
            .filter_map(TableName::from_row)
        {
            columns.remove(&table);
        }
        Ok(columns)
    }
}
