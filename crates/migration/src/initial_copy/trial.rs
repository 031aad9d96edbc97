//! Creates every object on the target before any row is copied, and collects all that the target
//! rejects. Only the target server itself can show what its release series accepts.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use quorate_sql::SqlToken;

use crate::initial_copy::accounts::AccountCopyPlan;
use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::{
    SchemaObjectDefinition, SchemaObjectDefinitions, SchemaObjectKind, SchemaObjectName,
};
use crate::initial_copy::error::{InitialCopyError, PreflightFindings};
use crate::initial_copy::objects::RejectedObject;
use crate::initial_copy::{dictionary, objects, stored_programs};

/// The errors for a missing schema, table, routine or view.
const MISSING_OBJECT: [u16; 4] = [1049, 1146, 1305, 1356];

/// Creates the new accounts and all objects that were not `kept` from an earlier run. Triggers and
/// events are dropped again, because they must not exist while rows are copied.
pub(crate) async fn create_objects(
    source: &mut CopyConnection,
    target: &mut CopyConnection,
    writers: &mut [CopyConnection],
    definitions: &SchemaObjectDefinitions,
    kept: &BTreeSet<SchemaObjectName>,
    accounts: &AccountCopyPlan,
    findings: &mut PreflightFindings,
) -> Result<(), InitialCopyError> {
    let is_refused = !findings.problems.is_empty();
    let mut rejected = create_tables(target, writers, definitions, kept, is_refused).await?;
    accounts.create_new(target, &mut findings.problems).await?;
    for definition in definitions.of_kinds(SchemaObjectKind::is_routine) {
        if let Err(error) = stored_programs::create(target, definition).await {
            rejected.push((definition, error.unless_fatal()?));
        }
    }
    rejected.extend(objects::create_views(target, definitions, accounts, findings).await?);
    let mut temporary = Vec::new();
    for definition in definitions.of_kinds(SchemaObjectKind::is_trigger_or_event) {
        // The target does not know named time zones until their tables have been copied.
        let in_utc = SchemaObjectDefinition {
            time_zone: None,
            ..definition.clone()
        };
        match stored_programs::create(target, &in_utc).await {
            Ok(()) => temporary.push(definition.name.drop_statement()),
            Err(error) => rejected.push((definition, error.unless_fatal()?)),
        }
    }
    findings.problems.extend(describe_rejected(&rejected));
    let notes = &mut findings.notes;
    accounts.set_new_default_roles(target, notes).await?;
    notes.extend(objects::missing_definer_notes(definitions, accounts));
    notes.extend(objects::missing_function_notes(target, definitions).await?);
    notes.extend(dictionary::difference_notes(source, target, definitions).await?);
    for sql in temporary {
        target.run("drop a trigger or event again", sql).await?;
    }
    Ok(())
}

/// Creates the schemas, and then the tables. Those that depend on no other object are shared among the `writers`.
async fn create_tables<'d>(
    target: &mut CopyConnection,
    writers: &mut [CopyConnection],
    definitions: &'d SchemaObjectDefinitions,
    kept: &BTreeSet<SchemaObjectName>,
    is_refused: bool,
) -> Result<Vec<RejectedObject<'d>>, InitialCopyError> {
    let (mut schemas, mut independent, mut dependent) = (Vec::new(), Vec::new(), Vec::new());
    for definition in definitions.of_kinds(SchemaObjectKind::is_schema_or_table) {
        let text = String::from_utf8_lossy(&definition.statement);
        if kept.contains(&definition.name) {
            if let Some(rest) = definition.statement.strip_prefix(b"CREATE DATABASE ") {
                // The earlier run may have stopped while a stored program needed another collation.
                let sql = [b"ALTER DATABASE ".as_slice(), rest].concat();
                target.run("restore a schema's collation", sql).await?;
            }
        } else if definition.name.kind == SchemaObjectKind::Schema {
            schemas.push(definition);
        } else if text.contains(" FOREIGN KEY ") || text.contains(" TABLESPACE ") {
            dependent.push(definition);
        } else {
            independent.push(definition);
        }
    }
    let mut rejected = create_each(target, &schemas, is_refused).await?;
    let shares = independent.chunks(independent.len().div_ceil(writers.len()).max(1));
    let creating = writers.iter_mut().zip(shares);
    let creating = creating.map(|(writer, share)| create_each(writer, share, is_refused));
    rejected.extend(
        try_join_all(creating.collect::<Vec<_>>())
            .await?
            .into_iter()
            .flatten(),
    );
    rejected.extend(create_each(target, &dependent, is_refused).await?);
    Ok(rejected)
}

async fn create_each<'d>(
    target: &mut CopyConnection,
    definitions: &[&'d SchemaObjectDefinition],
    is_refused: bool,
) -> Result<Vec<RejectedObject<'d>>, InitialCopyError> {
    let mut rejected = Vec::new();
    for &definition in definitions {
        if let Err(error) = objects::create_table(target, definition, is_refused).await {
            rejected.push((definition, error.unless_fatal()?));
        }
    }
    Ok(rejected)
}

/// Describes the rejected objects, except for those that merely use another rejected object.
fn describe_rejected(rejected: &[RejectedObject<'_>]) -> Vec<String> {
    let is_consequence = |(definition, error): &RejectedObject<'_>| {
        let tokens = definition.tokens();
        let used: BTreeSet<_> = tokens.iter().filter_map(SqlToken::identifier).collect();
        let is_used = |other: &SchemaObjectName| match other.kind {
            SchemaObjectKind::Schema => other.schema == definition.name.schema,
            _ => used.contains(other.name.as_bytes()),
        };
        error.has_code(&MISSING_OBJECT)
            && rejected
                .iter()
                .any(|(other, _)| other.name != definition.name && is_used(&other.name))
    };
    // Objects with equal names can look like each other's cause, but one must always be reported.
    let has_cause = !rejected.iter().all(is_consequence);
    let mut problems = Vec::new();
    for object in rejected {
        if !(has_cause && is_consequence(object)) {
            let (name, reason) = (&object.0.name, object.1.server_message());
            problems.push(format!(
                "The target rejects the {name}: {reason}. Change or drop it on the source."
            ));
        }
    }
    problems
}
