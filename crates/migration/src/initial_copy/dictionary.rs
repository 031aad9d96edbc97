//! Compares the objects that were created on the target with those of the source, so that no
//! definition changes silently.

use std::collections::{BTreeMap, BTreeSet};

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::{
    SchemaObjectDefinition, SchemaObjectDefinitions, SchemaObjectKind, SchemaObjectName,
};
use crate::initial_copy::error::InitialCopyError;
use crate::initial_copy::table_statement::split_clauses;

/// The properties that are compared in `information_schema`, in addition to the statements of the
/// tables: the kind of object, the property's name, and the query. A query returns the schema, the
/// object, the part of the object, and the value.
#[rustfmt::skip]
const PROPERTY_QUERIES: [(SchemaObjectKind, &str, &str); 9] = [
    (SchemaObjectKind::Table, "row format", "TABLE_SCHEMA, TABLE_NAME, '', ROW_FORMAT FROM information_schema.TABLES"),
    (SchemaObjectKind::Table, "collation of column ", "TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME, \
        REPLACE(COLLATION_NAME, 'utf8mb3', 'utf8') FROM information_schema.COLUMNS \
        WHERE TABLE_SCHEMA NOT IN ('sys', 'information_schema', 'performance_schema')"),
    (SchemaObjectKind::View, "query", "TABLE_SCHEMA, TABLE_NAME, '', \
        REPLACE(VIEW_DEFINITION, 'utf8mb3', 'utf8') FROM information_schema.VIEWS"),
    (SchemaObjectKind::Function, "body", "ROUTINE_SCHEMA, ROUTINE_NAME, '', ROUTINE_DEFINITION \
        FROM information_schema.ROUTINES WHERE ROUTINE_TYPE = 'FUNCTION'"),
    (SchemaObjectKind::Procedure, "body", "ROUTINE_SCHEMA, ROUTINE_NAME, '', ROUTINE_DEFINITION \
        FROM information_schema.ROUTINES WHERE ROUTINE_TYPE = 'PROCEDURE'"),
    (SchemaObjectKind::Function, "collation of parameter ", "SPECIFIC_SCHEMA, SPECIFIC_NAME, PARAMETER_NAME, \
        REPLACE(COLLATION_NAME, 'utf8mb3', 'utf8') FROM information_schema.PARAMETERS WHERE ROUTINE_TYPE = 'FUNCTION'"),
    (SchemaObjectKind::Procedure, "collation of parameter ", "SPECIFIC_SCHEMA, SPECIFIC_NAME, PARAMETER_NAME, \
        REPLACE(COLLATION_NAME, 'utf8mb3', 'utf8') FROM information_schema.PARAMETERS WHERE ROUTINE_TYPE = 'PROCEDURE'"),
    (SchemaObjectKind::Trigger, "body", "TRIGGER_SCHEMA, TRIGGER_NAME, '', ACTION_STATEMENT FROM information_schema.TRIGGERS"),
    (SchemaObjectKind::Event, "body", "EVENT_SCHEMA, EVENT_NAME, '', EVENT_DEFINITION FROM information_schema.EVENTS"),
];

/// Returns a note for each object whose definition differs on the target, or could not be read
/// exactly. Objects that the target does not have are ignored.
pub(crate) async fn difference_notes(
    source: &mut CopyConnection,
    target: &mut CopyConnection,
    definitions: &SchemaObjectDefinitions,
) -> Result<Vec<String>, InitialCopyError> {
    let is_table = |kind| kind == SchemaObjectKind::Table;
    let created = SchemaObjectDefinitions::read(target, is_table).await?;
    let created = created.of_kinds(is_table).into_iter();
    let created: BTreeMap<_, _> = created.map(|table| (&table.name, table)).collect();
    let on_target = read_properties(target).await?;
    let mut differences = BTreeMap::<_, Vec<_>>::new();
    for (key, value) in read_properties(source).await? {
        if on_target.get(&key).is_some_and(|other| *other != value) {
            differences.entry(key.0).or_default().push(key.1);
        }
    }
    let mut notes = Vec::new();
    for definition in definitions.of_kinds(|_| true) {
        let name = &definition.name;
        let mut parts = differences.remove(name).unwrap_or_default();
        if let Some(created) = created.get(name) {
            parts.extend(differing_clauses(definition, created));
        }
        if !parts.is_empty() {
            let parts = parts.join("; ");
            notes.push(format!(
                "The {name} is defined differently on the target. Compare: {parts}."
            ));
        }
        for column in &definition.unread_labels {
            notes.push(format!(
                "MySQL may print a label of column {column} of the {name} inexactly, for example an \
                 emoji as a question mark. To copy it exactly, grant CREATE TEMPORARY TABLES to the \
                 account on the source."
            ));
        }
    }
    Ok(notes)
}

async fn read_properties(
    conn: &mut CopyConnection,
) -> Result<BTreeMap<(SchemaObjectName, String), String>, InitialCopyError> {
    let mut properties = BTreeMap::new();
    for (kind, property, query) in PROPERTY_QUERIES {
        let sql = format!("SELECT {query}");
        let rows = conn.query_rows("read the data dictionary", &sql).await?;
        for [schema, name, part, value] in rows {
            let name = SchemaObjectName { kind, schema, name };
            properties.insert((name, format!("{property}{part}")), value);
        }
    }
    Ok(properties)
}

/// Returns the text of each clause of the source's table that the target's table does not have.
/// The order is ignored, because `CREATE TABLE` sorts the keys.
fn differing_clauses(
    source: &SchemaObjectDefinition,
    target: &SchemaObjectDefinition,
) -> Vec<String> {
    let [original, created] =
        [source, target].map(|table| table.without_auto_increment().statement);
    let on_target: BTreeSet<_> = split_clauses(&created)
        .iter()
        .map(|clause| clause.comparable(&created))
        .collect();
    let mut differing = Vec::new();
    for clause in split_clauses(&original) {
        let is_unread = |column: String| source.unread_labels.contains(&column);
        if !clause.column().is_some_and(is_unread)
            && !on_target.contains(&clause.comparable(&original))
        {
            differing.push(String::from_utf8_lossy(&original[clause.span()]).into_owned());
        }
    }
    differing
}
