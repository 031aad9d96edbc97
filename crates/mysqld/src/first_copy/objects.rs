//! Creates schemas, tables and views, and checks that every object has arrived.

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
        target.run("remove the time zones", sql).await?;
    }
    let sql = format!(
        "SELECT CONCAT_WS('.', TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME) FROM information_schema.COLUMNS \
         WHERE TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS} AND DATA_TYPE IN ('enum', 'set') AND COLUMN_TYPE LIKE '%?%'"
    );
    for column in target.names("list the labels", &sql).await? {
        notes.push(format!(
            "A label of {column} has a question mark. MySQL also prints an emoji so; in that case, correct the label."
        ));
    }
    Ok(())
}

async fn create_table(target: &mut Link, one: &Definition) -> Result<(), CopyError> {
    if one.name.kind == Kind::Table {
        let sql = format!("USE {}", quote_name(&one.name.schema));
        target.run("use a schema", sql).await?;
    }
    let created = target.run("create it", &one.statement).await.map(drop);
    let statement = String::from_utf8_lossy(&one.statement);
    let space = statement.split_once("\n) /*!50100 TABLESPACE ");
    match (created, space.and_then(|(_, rest)| split_once(rest, " */"))) {
        (Err(error), Some((space, _))) if error.has_code(&[NO_SUCH_TABLESPACE]) => {
            let sql = format!("CREATE TABLESPACE {space}");
            target.run("create its tablespace", sql).await?;
            target.run("create it", &one.statement).await.map(drop)
        }
        (created, _) => created,
    }
}

/// Views need other views and the grants of their definers, and grants need views. So what fails is tried again as
/// long as anything succeeds.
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

/// Notes on the objects that cannot run with the privileges of their definers.
pub(crate) fn without_definer(definitions: &Definitions, accounts: &AccountPlan) -> Vec<String> {
    let programs = definitions.of(|kind| !matches!(kind, Kind::Schema | Kind::Table));
    let note = |program: &Definition| {
        let statement = String::from_utf8_lossy(&program.statement);
        let (definer, _) = split_once(split_once(&statement, " DEFINER=")?.1, " ")?;
        // In the mode ANSI_QUOTES, the server prints other quotes.
        let is_copied = accounts.has(definer) || accounts.has(&definer.replace('"', "`"));
        let name = &program.name;
        (!is_copied)
            .then(|| format!("The definer of the {name} is {definer}, which is not copied."))
    };
    programs.into_iter().filter_map(note).collect()
}

/// Notes on the objects that call a function which newer series have in a component only. They are created without a
/// word, and fail when they run.
pub(crate) async fn with_missing_functions(
    target: &mut Link,
    definitions: &Definitions,
) -> Result<Vec<String>, CopyError> {
    let mut notes = Vec::new();
    for function in ["MD5", "SHA1", "SHA"] {
        let sql = format!("DO {function}('')");
        let Err(error) = target.run("try a function", sql).await else {
            continue;
        };
        refusal(error)?;
        for one in definitions.of(|_| true) {
            let text = String::from_utf8_lossy(&one.statement).to_uppercase();
            if text.contains(&format!("{function}(")) {
                notes.push(format!(
                    "The {} may call {function}(), which the target lacks. Change it before the writes move.",
                    one.name
                ));
            }
        }
    }
    Ok(notes)
}

/// What the server said. Any other error ends the copy.
fn refusal(error: CopyError) -> Result<String, CopyError> {
    error.refusal().map(ToString::to_string).ok_or(error)
}

/// Checks that nothing is missing, and locks the schemas that are read-only on the source.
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
            true => notes.push(format!("The {name} is left out: its time has passed.")),
            false => missing.push(format!("{name}: it is missing after its creation")),
        }
    }
    match missing.is_empty() {
        true => Ok(()),
        false => Err(CopyError::NotCreated(missing)),
    }
}
