//! Creates the empty shadow table, and records what MySQL makes of the client's `ALTER TABLE`.

use quorate_mysql_wire::QueryError;
use quorate_mysqld::{AdminSession, AdminSessionError, TableName};
use quorate_types::{GUARD_COLUMN, SchemaChangeSpec};
use serde::{Deserialize, Serialize};

use super::create_table::{CreateTable, create_empty_copy};
use super::definition::TableDefinition;
use super::dependents::refuse_columnless_checks;
use super::foreign_keys::{ForeignKeyPlan, StandInParents};
use super::work_schemas::AlterTempSchemaSql;
use super::{AlterError, OnlineAlterRejectionReason, refuse, refuse_if_rejected, session_settings};

const ALTER_ACTION: &str = "alter the shadow table";

/// The result of the client's `ALTER TABLE` on an exact empty copy of the table.
///
/// This is stored as JSON in the progress row, so its field names must not change. It holds digests instead of
/// statements, because every step of the copy rewrites that row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedDefinitions {
    /// The digest of the original table's definition.
    pub(super) original: String,
    /// The digest of the definition after the change.
    pub(super) altered: String,
    /// Whether MySQL needs `ALGORITHM=COPY` for the change. That algorithm validates dates, and reports other errors
    /// than `INPLACE`.
    pub(super) uses_copy_algorithm: bool,
    pub(super) foreign_keys: ForeignKeyPlan,
}

/// Creates the shadow table with the new definition and the guard column, but without foreign keys. Commits.
pub(super) async fn create_shadow_table(
    session: &mut AdminSession,
    alteration: &SchemaChangeSpec,
) -> Result<ExpectedDefinitions, AlterError> {
    let table = TableName::from_alteration(alteration);
    let shadow = AlterTempSchemaSql::shadow_table(&table);
    let original = create_empty_copy(session, &table, &shadow).await?.digest();
    let parents = StandInParents::create(session, alteration).await?;
    let mut result = alter_empty_copy(session, alteration, &shadow, parents.change()).await;
    if let Err(AdminSessionError::Query {
        source: QueryError::Server(error),
        ..
    }) = &mut result
    {
        error.message = parents.restore_names(&error.message);
    }
    let uses_copy_algorithm = result?;
    let altered = CreateTable::read(session, &shadow).await?.digest();
    let before = TableDefinition::of(session, &shadow).await?;
    let foreign_keys = parents.into_plan(session, alteration).await?;
    refuse_columnless_checks(session, &shadow).await?;
    add_guard_column(session, &shadow).await?;
    // Rebuild the table while it is empty, so that adding the guard column does not count
    // towards the limited number of instant changes that a table can have.
    let sql = format!("ALTER TABLE {} FORCE", shadow.quoted());
    refuse_if_rejected(session.execute(ALTER_ACTION, &sql).await)?;
    // Every `ALTER TABLE` prints the expressions again. Find out now whether that changes them.
    let guarded = CreateTable::read(session, &shadow).await?;
    let after = TableDefinition::of(session, &shadow).await?;
    if guarded.without_column(GUARD_COLUMN).digest() != altered
        || after.expressions != before.expressions
        || after.default_expressions != before.default_expressions
    {
        return refuse(OnlineAlterRejectionReason::UnstableDefinition);
    }
    Ok(ExpectedDefinitions {
        original,
        altered,
        uses_copy_algorithm,
        foreign_keys,
    })
}

/// Applies the client's clauses, given as `change`, to the empty table `copy`. Returns whether MySQL needs `ALGORITHM=COPY` for them.
async fn alter_empty_copy(
    session: &mut AdminSession,
    alteration: &SchemaChangeSpec,
    copy: &TableName,
    change: &str,
) -> Result<bool, AdminSessionError> {
    /// Errors for a change that cannot run in place. A partitioning clause cannot even follow a comma.
    const NOT_IN_PLACE_CODES: [u16; 3] = [1064, 1845, 1846];
    let name = copy.quoted();
    let sql = format!("ALTER TABLE {name} ALGORITHM=INPLACE, {change}");
    match session_settings::run_with_client_settings(session, alteration, (ALTER_ACTION, &sql))
        .await
    {
        Err(error) if error.has_code(&NOT_IN_PLACE_CODES) => {}
        result => return result.map(|()| false),
    }
    let sql = format!("ALTER TABLE {name} {change}");
    session_settings::run_with_client_settings(session, alteration, (ALTER_ACTION, &sql)).await?;
    Ok(true)
}

/// Adds the guard column [`GUARD_COLUMN`] with `ALGORITHM=INSTANT`. Refuses tables that do not support
/// instant changes, because the cutover must drop the column instantly.
pub(super) async fn add_guard_column(
    session: &mut AdminSession,
    new: &TableName,
) -> Result<(), AlterError> {
    let new = new.quoted();
    let sql = format!("ALTER TABLE {new} ADD COLUMN {GUARD_COLUMN} TINYINT, ALGORITHM=INSTANT");
    match session.execute(ALTER_ACTION, &sql).await {
        Err(error) if error.has_code(&[1845, 1846]) => {
            refuse(OnlineAlterRejectionReason::NoInstantColumns)
        }
        result => refuse_if_rejected(result),
    }
}
