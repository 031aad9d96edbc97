//! Creates schemas, tables and views on the target, and verifies that every object of the source
//! exists there.

use std::collections::BTreeSet;

use crate::first_copy::accounts::AccountPlan;
use crate::first_copy::definitions::{
    Definition, Definitions, Kind, Name, SYSTEM_SCHEMAS, TIME_ZONE_TABLES,
};
use crate::first_copy::error::CopyError;
use crate::first_copy::grants::NO_SUCH_OBJECT;
use crate::first_copy::link::Link;
use crate::first_copy::programs;
use crate::first_copy::text::{find, split_once};
use crate::session::control::quote_name;

const NO_SUCH_TABLESPACE: u16 = 3510;

/// Creates all schemas and tables, and empties the target's time zone tables so that the source's
/// rows can be copied into them.
pub(crate) async fn create_tables(
    target: &mut Link,
    definitions: &Definitions,
    notes: &mut Vec<String>,
) -> Result<(), CopyError> {
    let mut failures = Vec::new();
    for one in definitions.of(|kind| matches!(kind, Kind::Schema | Kind::Table)) {
        if let Err(error) = create_table(target, one).await {
            failures.push(format!("{}: {}", one.name, refusal(error)?));
        }
    }
    if !failures.is_empty() {
        return Err(CopyError::NotCreated(failures));
    }
    for table in TIME_ZONE_TABLES {
        let sql = format!("TRUNCATE mysql.{table}");
        target.run("empty the time zone tables", sql).await?;
    }
    let sql = format!(
        "SELECT CONCAT_WS('.', TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME) FROM information_schema.COLUMNS \
         WHERE TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS} AND DATA_TYPE IN ('enum', 'set') AND COLUMN_TYPE LIKE '%?%'"
    );
    for column in target.names("check the ENUM and SET labels", &sql).await? {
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
async fn create_table(target: &mut Link, one: &Definition) -> Result<(), CopyError> {
    if one.name.kind == Kind::Table {
        let sql = format!("USE {}", quote_name(&one.name.schema));
        target.run("select the default schema", sql).await?;
    }
    let created = target.run("create the schema or table", &one.statement).await.map(drop);
    let statement = String::from_utf8_lossy(&one.statement);
    let space = statement.split_once("\n) /*!50100 TABLESPACE ");
    match (created, space.and_then(|(_, rest)| split_once(rest, " */"))) {
        (Err(error), Some((space, _))) if error.has_code(&[NO_SUCH_TABLESPACE]) => {
            let sql = format!("CREATE TABLESPACE {space}");
            target.run("create the table's tablespace", sql).await?;
            target.run("create the table", &one.statement).await.map(drop)
        }
        (created, _) => created,
    }
}

/// Creates the views, and executes the grants of the new accounts.
///
/// Views depend on other views and on the grants of their definers, and grants depend on views.
/// Failed statements are therefore retried for as long as each round makes progress.
pub(crate) async fn create_views(
    target: &mut Link,
    definitions: &Definitions,
    accounts: &AccountPlan,
    notes: &mut Vec<String>,
) -> Result<(), CopyError> {
    let mut grants = accounts.new_grants();
    let mut views = definitions.of(|kind| kind == Kind::View);
    loop {
        let before = grants.len() + views.len();
        let mut failures = Vec::new();
        for (account, grant) in std::mem::take(&mut grants) {
            let sql = grant.statement(account);
            if let Err(error) = target.run("grant privileges", &sql).await {
                if !error.has_code(&NO_SUCH_OBJECT) {
                    failures.push(format!("{sql}: {}", refusal(error)?));
                }
                grants.push((account, grant));
            }
        }
        for view in std::mem::take(&mut views) {
            if let Err(error) = programs::create(target, view).await {
                failures.push(format!("{}: {}", view.name, refusal(error)?));
                views.push(view);
            }
        }
        if (1..before).contains(&(grants.len() + views.len())) {
            continue;
        }
        if !failures.is_empty() {
            return Err(CopyError::NotCreated(failures));
        }
        for (account, grant) in grants {
            notes.extend(grant.give_orphan(target, account).await?);
        }
        return Ok(());
    }
}

/// Returns a note for each view or stored program whose definer is not copied, so that it cannot
/// run with the definer's privileges.
pub(crate) fn without_definer(definitions: &Definitions, accounts: &AccountPlan) -> Vec<String> {
    let programs = definitions.of(|kind| !matches!(kind, Kind::Schema | Kind::Table));
    let note = |program: &Definition| {
        let statement = String::from_utf8_lossy(&program.statement);
        let (definer, _) = split_once(split_once(&statement, " DEFINER=")?.1, " ")?;
        // Under ANSI_QUOTES, the server prints double quotes instead of backticks.
        let is_copied = accounts.has(definer) || accounts.has(&definer.replace('"', "`"));
        let name = &program.name;
        (!is_copied)
            .then(|| format!("The definer of the {name} is the account {definer}, which was not copied."))
    };
    programs.into_iter().filter_map(note).collect()
}

/// Returns a note for each object that may call a hash function which the target does not have.
/// Newer release series provide these functions only in a component. Creating such an object
/// succeeds without a warning, but running it fails.
pub(crate) async fn with_missing_functions(
    target: &mut Link,
    definitions: &Definitions,
) -> Result<Vec<String>, CopyError> {
    let mut notes = Vec::new();
    for function in ["MD5", "SHA1", "SHA"] {
        let sql = format!("DO {function}('')");
        let Err(error) = target.run("check whether a hash function exists", sql).await else {
            continue;
        };
        refusal(error)?;
        for one in definitions.of(|_| true) {
            let text = String::from_utf8_lossy(&one.statement).to_uppercase();
            if text.contains(&format!("{function}(")) {
                notes.push(format!(
                    "The {} may call {function}(), which does not exist on the target. Change it \
                     before you switch writes to the target.",
                    one.name
                ));
            }
        }
    }
    Ok(notes)
}

/// Returns the text of the MySQL error if the server rejected a statement. Passes on any other
/// error, which aborts the copy.
fn refusal(error: CopyError) -> Result<String, CopyError> {
    error.refusal().map(ToString::to_string).ok_or(error)
}

/// Verifies that every object exists on the target, and sets `READ ONLY` on the schemas that have
/// it on the source.
pub(crate) async fn finish(
    target: &mut Link,
    definitions: &Definitions,
    arrived: &BTreeSet<Name>,
    notes: &mut Vec<String>,
) -> Result<(), CopyError> {
    let mut missing = Vec::new();
    for one in definitions.of(|_| true) {
        let name = &one.name;
        let says = |words| find(&one.statement, words).is_some();
        if name.kind == Kind::Schema && says("READ ONLY = 1") {
            let sql = format!("ALTER {name} READ ONLY = 1");
            target.run("make a schema read-only", sql).await?;
        }
        if arrived.contains(name) {
            continue;
        }
        match name.kind == Kind::Event && says(" ON COMPLETION NOT PRESERVE ") {
            true => notes.push(format!("The {name} was not copied, because its schedule has expired.")),
            false => missing.push(format!("{name}: missing on the target although it was created \
                 without an error")),
        }
    }
    match missing.is_empty() {
        true => Ok(()),
        false => Err(CopyError::NotCreated(missing)),
    }
}
