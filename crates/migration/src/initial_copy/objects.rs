//! Creates schemas, tables and views on the target, and verifies that every object of the source
//! exists there.

use std::collections::BTreeSet;

use quorate_sql::{SqlToken, quote_name};

use crate::initial_copy::accounts::AccountCopyPlan;
use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::{
    SchemaObjectDefinition, SchemaObjectDefinitions, SchemaObjectKind, SchemaObjectName,
};
use crate::initial_copy::error::{InitialCopyError, PreflightFindings};
use crate::initial_copy::grants::NO_SUCH_OBJECT;
use crate::initial_copy::sql_text::{find_top_level, split_top_level};
use crate::initial_copy::{stored_programs, table_statement};

/// An object that the target did not create, with the error.
pub(crate) type RejectedObject<'d> = (&'d SchemaObjectDefinition, InitialCopyError);

const NO_SUCH_TABLESPACE: u16 = 3510;
/// The keywords that precede a name which is followed by a parenthesis but is not a function.
const BEFORE_OTHER_NAMES: [&str; 9] = [
    "CALL",
    "EXISTS",
    "INDEX",
    "INSERT",
    "INTO",
    "KEY",
    "REFERENCES",
    "TABLE",
    "WITH",
];

/// Creates one schema or table, and the table's general tablespace if the target does not have it
/// yet. If the copy `is_refused` already, the table is created with InnoDB whatever its engine.
pub(crate) async fn create_table(
    target: &mut CopyConnection,
    definition: &SchemaObjectDefinition,
    is_refused: bool,
) -> Result<(), InitialCopyError> {
    if definition.name.kind == SchemaObjectKind::Table {
        let sql = format!("USE {}", quote_name(&definition.name.schema));
        target.run("select the default schema", sql).await?;
    }
    let statement = match is_refused {
        true => with_innodb(&definition.statement),
        false => definition.statement.clone(),
    };
    let created = target
        .run("create the schema or table", &statement)
        .await
        .map(drop);
    let text = String::from_utf8_lossy(&definition.statement);
    let tablespace = text.split_once("\n) /*!50100 TABLESPACE ");
    match (
        created,
        tablespace.and_then(|(_, rest)| split_top_level(rest, " */")),
    ) {
        (Err(error), Some((tablespace, _))) if error.has_code(&[NO_SUCH_TABLESPACE]) => {
            let sql = format!("CREATE TABLESPACE {tablespace}");
            target.run("create the table's tablespace", sql).await?;
            target.run("create the table", &statement).await?;
        }
        (created, _) => created?,
    }
    let clauses = table_statement::drop_default_clauses(&statement);
    if !clauses.is_empty() {
        let sql = format!("ALTER {} {}", definition.name, clauses.join(", "));
        target.run("drop the defaults of columns", sql).await?;
    }
    Ok(())
}

/// Replaces a table's storage engine with InnoDB. A copy with another engine is refused, but the
/// table's other problems, and those of its views and triggers, belong in the same report.
fn with_innodb(statement: &[u8]) -> Vec<u8> {
    const ENGINE: &str = " ENGINE=";
    let Some(at) = find_top_level(statement, ENGINE) else {
        return statement.to_vec();
    };
    let (head, rest) = statement.split_at(at + ENGINE.len());
    let engine = rest.iter().take_while(|byte| !byte.is_ascii_whitespace());
    [head, b"InnoDB".as_slice(), &rest[engine.count()..]].concat()
}

/// Creates the views, and executes the grants of the new accounts. Returns the rejected views.
///
/// Views depend on other views and on the grants of their definers, and grants depend on views.
/// Failed statements are therefore retried for as long as each round makes progress.
pub(crate) async fn create_views<'d>(
    target: &mut CopyConnection,
    definitions: &'d SchemaObjectDefinitions,
    accounts: &AccountCopyPlan,
    findings: &mut PreflightFindings,
) -> Result<Vec<RejectedObject<'d>>, InitialCopyError> {
    let mut grants = accounts.new_grants();
    let mut views = definitions.of_kinds(|kind| kind == SchemaObjectKind::View);
    loop {
        let before = grants.len() + views.len();
        let (mut failures, mut rejected, mut dangling) = (Vec::new(), Vec::new(), Vec::new());
        for (account, grant) in std::mem::take(&mut grants) {
            let sql = grant.statement(account);
            if let Err(error) = target.run("grant privileges", &sql).await {
                if error.has_code(&NO_SUCH_OBJECT) {
                    dangling.push((account, grant));
                } else {
                    let reason = error.unless_fatal()?.server_message();
                    failures.push(format!("The target rejects {sql}: {reason}."));
                }
                grants.push((account, grant));
            }
        }
        for view in std::mem::take(&mut views) {
            if let Err(error) = stored_programs::create(target, view).await {
                rejected.push((view, error.unless_fatal()?));
                views.push(view);
            }
        }
        if (1..before).contains(&(grants.len() + views.len())) {
            continue;
        }
        findings.problems.extend(failures);
        for (account, grant) in dangling {
            let note = grant.grant_on_missing_object(target, account).await?;
            findings.notes.extend(note);
        }
        return Ok(rejected);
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

/// Returns a note for each object that calls a hash function which the target does not have.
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
        error.unless_fatal()?;
        for definition in definitions.of_kinds(|_| true) {
            if calls_function(&definition.tokens(), function) {
                notes.push(format!(
                    "The {} calls {function}(), which does not exist on the target. Change it \
                     before you switch writes to the target.",
                    definition.name
                ));
            }
        }
    }
    Ok(notes)
}

/// Returns whether the tokens contain a call of the built-in `function`.
fn calls_function(tokens: &[SqlToken<'_>], function: &str) -> bool {
    tokens.windows(3).any(|window| {
        window[1].is_word(function)
            && window[2] == SqlToken::Symbol(b'(')
            && window[0] != SqlToken::Symbol(b'.')
            && !window[0].is_any(&BEFORE_OTHER_NAMES)
    })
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

#[cfg(test)]
mod tests {
    use quorate_sql::SqlTokenizer;

    use super::*;

    #[test]
    fn only_calls_count_as_uses_of_a_function() {
        for (text, is_call) in [
            ("RETURN sha1 /* */ (a)", true),
            ("`a` text COMMENT 'sha1(name)'", false),
            ("DO 1 -- sha1(a)", false),
            ("DO my_sha1(a), app.sha1(a)", false),
            ("INSERT INTO sha1(a) SELECT sha1 FROM t", false),
        ] {
            let tokens: Vec<_> = SqlTokenizer::new(text.as_bytes(), true).collect();
            assert_eq!(calls_function(&tokens, "SHA1"), is_call, "{text}");
        }
    }

    #[test]
    fn only_the_engine_option_is_replaced() {
        let statement = with_innodb(b"t (a INT COMMENT ' ENGINE=x') ENGINE=MyISAM CHECKSUM=1");
        let expected = b"t (a INT COMMENT ' ENGINE=x') ENGINE=InnoDB CHECKSUM=1";
        assert_eq!(statement, expected);
    }
}
