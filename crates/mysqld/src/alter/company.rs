//! What has to do with a table, and would not follow it to its new form.

use quorate_mysql_wire::Row;

use super::own_schema::OwnSchema;
use super::{AlterError, refuse};
use crate::session::control::Session;
use crate::session::verify::TableName;

/// What would stay with the old table, or act on it without an event.
pub(super) async fn refuse_company(
    session: &mut Session,
    table: &TableName,
) -> Result<(), AlterError> {
    if OwnSchema::is_own(table) {
        return refuse(format!("{table} is Quorate's own"));
    }
    let what = "look for triggers";
    let (schema, name) = table.literals();
    let sql = format!(
        "SELECT TRIGGER_NAME FROM information_schema.TRIGGERS \
         WHERE EVENT_OBJECT_SCHEMA = {schema} AND EVENT_OBJECT_TABLE = {name} LIMIT 1"
    );
    if let Some(trigger) = session.run(what, &sql).await?.scalar() {
        return refuse(format!("it has a trigger, `{trigger}`"));
    }
    refuse_foreign_keys(session, table).await
}

pub(super) async fn refuse_foreign_keys(
    session: &mut Session,
    table: &TableName,
) -> Result<(), AlterError> {
    let what = "look for foreign keys";
    let (schema, name) = table.literals();
    let sql = format!(
        "SELECT CONCAT(CONSTRAINT_SCHEMA, '.', TABLE_NAME), CONSTRAINT_NAME \
         FROM information_schema.REFERENTIAL_CONSTRAINTS \
         WHERE CONSTRAINT_SCHEMA = {schema} AND TABLE_NAME = {name} \
         OR UNIQUE_CONSTRAINT_SCHEMA = {schema} AND REFERENCED_TABLE_NAME = {name} LIMIT 1"
    );
    let found = session.run(what, &sql).await?;
    match found.rows.first().map(Row::texts) {
        None => Ok(()),
        Some([child, key]) => refuse(format!(
            "a foreign key has to do with it: `{key}` of {child}"
        )),
    }
}

/// With the next column that is dropped, MySQL drops each of these.
pub(super) async fn refuse_checks_without_columns(
    session: &mut Session,
    new: &TableName,
) -> Result<(), AlterError> {
    let sql = format!(
        "SELECT CONSTRAINT_NAME FROM information_schema.CHECK_CONSTRAINTS \
         JOIN information_schema.TABLE_CONSTRAINTS USING (CONSTRAINT_SCHEMA, CONSTRAINT_NAME) \
         WHERE {} AND CHECK_CLAUSE NOT LIKE '%`%' LIMIT 1",
        new.condition()
    );
    match session.run("look for checks", &sql).await?.scalar() {
        None => Ok(()),
        Some(check) => refuse(format!("its check `{check}` names no column")),
    }
}
