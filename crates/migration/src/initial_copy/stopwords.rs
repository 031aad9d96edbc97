//! Checks that full-text indexes get the stopwords that they have on the source.
//!
//! The session that creates a table's first such index chooses them, and no statement shows its choice.

use quorate_mysqld::TableName;

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::{SchemaObjectDefinitions, SchemaObjectKind};
use crate::initial_copy::error::InitialCopyError;

/// Describes each table whose full-text searches may give other results on the target, where it must exist already.
pub(crate) async fn differences(
    source: &mut CopyConnection,
    target: &mut CopyConnection,
    definitions: &SchemaObjectDefinitions,
) -> Result<Vec<String>, InitialCopyError> {
    let mut differences = Vec::new();
    for table in definitions.of_kinds(|kind| kind == SchemaObjectKind::Table) {
        if !table.tokens().iter().any(|token| token.is_word("FULLTEXT")) {
            continue;
        }
        let name = TableName::new(&table.name.schema, &table.name.name);
        let difference = match (
            source.stopword_config(&name).await,
            target.stopword_config(&name).await,
        ) {
            (Ok(old), Ok(new)) if old == new => continue,
            (Ok(Some(old)), Ok(Some(new))) => {
                format!("have `{old}` on the source, but would get `{new}`")
            }
            (Err(error), _) | (_, Err(error)) => format!(
                "may get other stopwords. Reading them needs SYSTEM_VARIABLES_ADMIN, and has failed: {}",
                error.unless_fatal()?.server_message()
            ),
            _ => "may get other stopwords, because one server does not report them".to_owned(),
        };
        differences.push(format!(
            "The full-text indexes of the {} {difference}.",
            table.name
        ));
    }
    Ok(differences)
}
