//! Checks that the foreign keys of other tables can reference the shadow table in place of the original.
//!
//! The cutover learns whether MySQL accepts them only after it has dropped the original. These rules are therefore
//! stricter than MySQL's.

use quorate_mysqld::{AdminSession, TableName};

use super::constraint::{ForeignKey, are_same_names};
use super::indexes::IndexColumns;
use super::parents::AlteredTable;
use crate::sql::work_schemas::AlterTempSchemaSql;
use crate::sql::{AlterError, ForeignKeyRefusal};

/// Returns the other tables that reference the altered table.
///
/// # Errors
/// Refuses the change unless each referenced column stays as it is, and has a unique index in the shadow table.
pub(super) async fn check_children(
    session: &mut AdminSession,
    table: &AlteredTable,
) -> Result<Vec<TableName>, AlterError> {
    let keys = ForeignKey::of_children(session, &table.name).await?;
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let shadow = AlterTempSchemaSql::shadow_table(&table.name);
    let indexes = IndexColumns::of_table(session, &shadow).await?;
    let sql = format!(
        "SELECT 1 FROM information_schema.PARTITIONS WHERE {} AND PARTITION_NAME IS NOT NULL LIMIT 1",
        shadow.condition()
    );
    let partition = session.run("list the table's partitions", &sql).await?;
    let mut children = Vec::new();
    for (child, key) in keys {
        let columns = &key.parent_columns;
        let is_their_key =
            |index: &IndexColumns| index.is_unique && are_same_names(&index.columns, columns);
        if let Some(column) = columns.iter().find(|name| !table.keeps_column(name)) {
            let (column, key) = (column.clone(), key.name.clone());
            return Err(ForeignKeyRefusal::ReferencedColumnChanged { column, key, child }.into());
        }
        if !indexes.iter().any(is_their_key) || !partition.rows.is_empty() {
            let key = key.name;
            return Err(ForeignKeyRefusal::NoReferencedKey { key, child }.into());
        }
        children.push(child);
    }
    Ok(children)
}
