//! Refuses online schema changes of Quorate's own tables, and of those with a `CHECK` constraint that would not survive
//! the cutover.

use quorate_mysqld::{AdminSession, TableName};

use super::work_schemas::AlterTempSchemaSql;
use super::{AlterError, OnlineAlterRejectionReason, refuse};

pub(super) fn refuse_reserved_name(table: &TableName) -> Result<(), AlterError> {
    match AlterTempSchemaSql::is_reserved(table) {
        true => refuse(OnlineAlterRejectionReason::ReservedName {
            table: table.clone(),
        }),
        false => Ok(()),
    }
}

/// Refuses a table with a `CHECK` constraint that references no column. MySQL drops such
/// constraints whenever a column is dropped, and the cutover drops one.
pub(super) async fn refuse_columnless_checks(
    session: &mut AdminSession,
    shadow: &TableName,
) -> Result<(), AlterError> {
    let sql = format!(
        "SELECT CONSTRAINT_NAME FROM information_schema.CHECK_CONSTRAINTS \
         JOIN information_schema.TABLE_CONSTRAINTS USING (CONSTRAINT_SCHEMA, CONSTRAINT_NAME) \
         WHERE {} AND CHECK_CLAUSE NOT LIKE '%`%' LIMIT 1",
        shadow.condition()
    );
    match session
        .run("list the table's CHECK constraints", &sql)
        .await?
        .scalar()
    {
        None => Ok(()),
        Some(check) => refuse(OnlineAlterRejectionReason::ConstantCheck { check }),
    }
}
