//! Creates schemas, tables and views on the target, and verifies that every object of the source
//! exists there.

use std::collections::BTreeSet;

use quorate_sql::SYSTEM_SCHEMAS;

use crate::initial_copy::accounts::AccountCopyPlan;
use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::{
    SchemaObjectDefinition, SchemaObjectDefinitions, SchemaObjectKind, SchemaObjectName,
    TIME_ZONE_TABLES,
};
use crate::initial_copy::error::InitialCopyError;
use crate::initial_copy::grants::NO_SUCH_OBJECT;
use crate::initial_copy::sql_text::{find_top_level, split_top_level};
use crate::initial_copy::stored_programs;
use crate::session::admin::quote_name;

const NO_SUCH_TABLESPACE: u16 = 3510;

/// Creates all schemas and tables, and empties the target's time zone tables so that the source's
/// rows can be copied into them.
pub(crate) async fn create_tables(
    target: &mut CopyConnection,
    definitions: &SchemaObjectDefinitions,
    notes: &mut Vec<String>,
) -> Result<(), InitialCopyError> {
    let mut failures = Vec::new();
    for definition in definitions
        .of_kinds(|kind| matches!(kind, SchemaObjectKind::Schema | SchemaObjectKind::Table))
    {
        if let Err(error) = create_table(target, definition).await {
            failures.push(format!(
                "{}: {}",
                definition.name,
                server_error_text(error)?
            ));
        }
    }
    if !failures.is_empty() {
        return Err(InitialCopyError::NotCreated(failures));
    }
    for table in TIME_ZONE_TABLES {
        let sql = format!("TRUNCATE mysql.{table}");
        target.run("empty the time zone tables", sql).await?;
    }
    let sql = format!(
        "SELECT CONCAT_WS('.', TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME) FROM information_schema.COLUMNS \
         WHERE TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS} AND DATA_TYPE IN ('enum', 'set') AND COLUMN_TYPE LIKE '%?%'"
    );
    for column in target
        .query_names("check the ENUM and SET labels", &sql)
        .await?
    {
        notes.push(format!(
            "An ENUM or SET label of {column} contains a question mark. MySQL also prints an emoji \
             as a question mark; if the original label has an emoji, correct the label on the \
             target."
        ));
    }
    Ok(())
}

/// Creates one schema or table, and the table's general tablespace if the target does not have it
/// yet.
async fn create_table(
    target: &mut CopyConnection,
    definition: &SchemaObjectDefinition,
) -> Result<(), InitialCopyError> {
    if definition.name.kind == SchemaObjectKind::Table {
        let sql = format!("USE {}", quote_name(&definition.name.schema));
        target.run("select the default schema", sql).await?;
    }
    let created = target
        .run("create the schema or table", &definition.statement)
        .await
        .map(drop);
    let statement = String::from_utf8_lossy(&definition.statement);
    let tablespace = statement.split_once("\n) /*!50100 TABLESPACE ");
    match (
        created,
        tablespace.and_then(|(_, rest)| split_top_level(rest, " */")),
    ) {
        (Err(error), Some((tablespace, _))) if error.has_code(&[NO_SUCH_TABLESPACE]) => {
            let sql = format!("CREATE TABLESPACE {tablespace}");
            target.run("create the table's tablespace", sql).await?;
            target
                .run("create the table", &definition.statement)
                .await
                .map(drop)
        }
        (created, _) => created,
    }
}

/// Creates the views, and executes the grants of the new accounts.
///
/// Views depend on other views and on the grants of their definers, and grants depend on views.
/// Failed statements are therefore retried for as long as each round makes progress.
pub(crate) async fn create_views(
    target: &mut CopyConnection,
    definitions: &SchemaObjectDefinitions,
    accounts: &AccountCopyPlan,
    notes: &mut Vec<String>,
) -> Result<(), InitialCopyError> {
    let mut grants = accounts.new_grants();
    let mut views = definitions.of_kinds(|kind| kind == SchemaObjectKind::View);
    loop {
        let before = grants.len() + views.len();
        let mut failures = Vec::new();
        for (account, grant) in std::mem::take(&mut grants) {
            let sql = grant.statement(account);
            if let Err(error) = target.run("grant privileges", &sql).await {
                if !error.has_code(&NO_SUCH_OBJECT) {
                    failures.push(format!("{sql}: {}", server_error_text(error)?));
                }
                grants.push((account, grant));
            }
        }
        for view in std::mem::take(&mut views) {
            if let Err(error) = stored_programs::create(target, view).await {
                failures.push(format!("{}: {}", view.name, server_error_text(error)?));
                views.push(view);
            }
        }
        if (1..before).contains(&(grants.len() + views.len())) {
            continue;
        }
        if !failures.is_empty() {
            return Err(InitialCopyError::NotCreated(failures));
        }
        for (account, grant) in grants {
            notes.extend(grant.grant_on_missing_object(target, account).await?);
        }
        return Ok(());
    }
}

/// Returns a note for each view or stored program whose definer is not copied, so that it cannot
/// run with the definer's privileges.
pub(crate) fn missing_definer_notes(
    definitions: &SchemaObjectDefinitions,
    accounts: &AccountCopyPlan,
) -> Vec<String> {
    let objects = definitions
        .of_kinds(|kind| !matches!(kind, SchemaObjectKind::Schema | SchemaObjectKind::Table));
    let note = |object: &SchemaObjectDefinition| {
        let statement = String::from_utf8_lossy(&object.statement);
        let (definer, _) = split_top_level(split_top_level(&statement, " DEFINER=")?.1, " ")?;
        // Under ANSI_QUOTES, the server prints double quotes instead of backticks.
        let is_copied = accounts.contains(definer) || accounts.contains(&definer.replace('"', "`"));
        let name = &object.name;
        (!is_copied).then(|| {
            format!("The definer of the {name} is the account {definer}, which was not copied.")
        })
    };
    objects.into_iter().filter_map(note).collect()
}

/// Returns a note for each object that may call a hash function which the target does not have.
/// Newer release series provide these functions only in a component. Creating such an object
/// succeeds without a warning, but running it fails.
pub(crate) async fn missing_function_notes(
    target: &mut CopyConnection,
    definitions: &SchemaObjectDefinitions,
) -> Result<Vec<String>, InitialCopyError> {
    let mut notes = Vec::new();
    for function in ["MD5", "SHA1", "SHA"] {
        let sql = format!("DO {function}('')");
        let Err(error) = target
            .run("check whether a hash function exists", sql)
            .await
        else {
            continue;
        };
        server_error_text(error)?;
        for definition in definitions.of_kinds(|_| true) {
            let text = String::from_utf8_lossy(&definition.statement).to_uppercase();
            if text.contains(&format!("{function}(")) {
                notes.push(format!(
                    "The {} may call {function}(), which does not exist on the target. Change it \
                     before you switch writes to the target.",
                    definition.name
                ));
            }
        }
    }
    Ok(notes)
}

/// Returns the text of the MySQL error if the server rejected a statement. Passes on any other
/// error, which aborts the copy.
fn server_error_text(error: InitialCopyError) -> Result<String, InitialCopyError> {
    error.server_error().map(ToString::to_string).ok_or(error)
}

/// Verifies that every object exists on the target, and sets `READ ONLY` on the schemas that have
/// it on the source.
pub(crate) async fn verify_and_finish(
    target: &mut CopyConnection,
    definitions: &SchemaObjectDefinitions,
    target_objects: &BTreeSet<SchemaObjectName>,
    notes: &mut Vec<String>,
) -> Result<(), InitialCopyError> {
    let mut missing = Vec::new();
    for definition in definitions.of_kinds(|_| true) {
        let name = &definition.name;
        let contains_clause = |clause| find_top_level(&definition.statement, clause).is_some();
        if name.kind == SchemaObjectKind::Schema && contains_clause("READ ONLY = 1") {
            let sql = format!("ALTER {name} READ ONLY = 1");
            target.run("make a schema read-only", sql).await?;
        }
        if target_objects.contains(name) {
            continue;
        }
        match name.kind == SchemaObjectKind::Event
            && contains_clause(" ON COMPLETION NOT PRESERVE ")
        {
            true => notes.push(format!(
                "The {name} was not copied, because its schedule has expired."
            )),
            false => missing.push(format!(
                "{name}: missing on the target although it was created \
                 without an error"
            )),
        }
    }
    match missing.is_empty() {
        true => Ok(()),
        false => Err(InitialCopyError::NotCreated(missing)),
    }
}
