//! Refuses online schema changes of tables whose dependent objects (triggers, some `CHECK` constraints)
//! would not survive the cutover.

use quorate_mysqld::{AdminSession, TableName};

use super::work_schemas::AlterTempSchemaSql;
use super::{AlterError, OnlineAlterRejectionReason, refuse};

/// Refuses Quorate's internal tables, and tables with triggers, which would stay attached to the original table.
pub(super) async fn refuse_dependent_objects(
    session: &mut AdminSession,
    table: &TableName,
) -> Result<(), AlterError> {
    if AlterTempSchemaSql::is_reserved(table) {
        return refuse(OnlineAlterRejectionReason::ReservedName {
            table: table.clone(),
        });
    }
    let action = "check the table for triggers";
    let (schema, name) = table.literals();
    let sql = format!(
        "SELECT TRIGGER_NAME FROM information_schema.TRIGGERS \
         WHERE EVENT_OBJECT_SCHEMA = {schema} AND EVENT_OBJECT_TABLE = {name} LIMIT 1"
    );
    if let Some(trigger) = session.run(action, &sql).await?.scalar() {
        return refuse(OnlineAlterRejectionReason::Trigger { trigger });
    }
    Ok(())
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
