//! Finds tables whose rows an applier computes, rather than copies from the row events.

use quorate_mysql_wire::Row;

use super::TableName;
use crate::session::admin::{AdminSession, AdminSessionError};

impl AdminSession {
    /// Returns whether all replicas could have computed the same wrong rows for this table. That is
    /// so if it has no primary key, has a stored generated column, or receives cascading updates
    /// from a table without a primary key. It is also so if an `ENUM` or `SET` label is shown with
    /// a `?`: `CREATE TABLE … SELECT` logs characters outside utf8mb3 that way.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn replicas_compute_rows(
        &mut self,
        table: &TableName,
    ) -> Result<bool, AdminSessionError> {
        let (schema, name) = table.literals();
        let has_no_primary_key = |schema: &str, name: &str| {
            format!(
                "NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS c WHERE c.TABLE_SCHEMA = {schema} \
                 AND c.TABLE_NAME = {name} AND c.COLUMN_KEY = 'PRI')"
            )
        };
        let sql = format!(
            "SELECT 1 FROM DUAL WHERE {} \
             OR EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = {schema} \
             AND TABLE_NAME = {name} AND (EXTRA LIKE '%STORED GENERATED%' OR COLUMN_TYPE LIKE '%?%')) \
             OR EXISTS (SELECT 1 FROM information_schema.REFERENTIAL_CONSTRAINTS r \
             WHERE r.CONSTRAINT_SCHEMA = {schema} AND r.TABLE_NAME = {name} \
             AND r.UPDATE_RULE IN ('CASCADE', 'SET NULL') AND {})",
            has_no_primary_key(&schema, &name),
            has_no_primary_key("r.UNIQUE_CONSTRAINT_SCHEMA", "r.REFERENCED_TABLE_NAME"),
        );
        let first_column = |row: &Row| row.text(0);
        let rows: Vec<_> = self
            .collect_rows("inspect the definition of a table", &sql, first_column)
            .await?;
        Ok(!rows.is_empty())
    }
}
