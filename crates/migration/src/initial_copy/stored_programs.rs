//! Creates stored routines, views, triggers and events on the target, each under the session
//! settings with which it was originally defined.

use quorate_mysqld::{Version, comma_list, disabled_on_replica};
use quorate_sql::quote_name;

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::{SchemaObjectDefinition, SchemaObjectKind};
use crate::initial_copy::error::InitialCopyError;
use crate::initial_copy::sql_text::{find_top_level, hex_literal};

const CREATE_ACTION: &str = "create the object";

pub(crate) async fn create_all(
    target: &mut CopyConnection,
    definitions: Vec<&SchemaObjectDefinition>,
) -> Result<(), InitialCopyError> {
    for definition in definitions {
        let created = create(target, definition).await;
        created.map_err(|error| error.for_object(&definition.name))?;
    }
    Ok(())
}

/// Creates one routine, view, trigger or event. The session remains usable if the server rejects
/// the statement.
pub(crate) async fn create(
    target: &mut CopyConnection,
    definition: &SchemaObjectDefinition,
) -> Result<(), InitialCopyError> {
    let schema = quote_name(&definition.name.schema);
    target
        .run("select the default schema", format!("USE {schema}"))
        .await?;
    let mut statement = definition.statement.clone();
    if definition.name.kind == SchemaObjectKind::Event {
        statement = disable_event(target, &statement).await?;
        // Set the clock back to the event's creation time. Otherwise the server would drop an
        // expired event, which the source may still alter.
        target
            .set(&format!("timestamp={}", definition.created))
            .await?;
    }
    let statement = unify_character_set(target, definition, statement).await?;
    // A stored program keeps the collation that its schema had when the program was created.
    let current_collation: String = target
        .query_value("read the schema's collation", "SELECT @@collation_database")
        .await?;
    let original_collation = definition.schema_collation.as_ref();
    let original_collation =
        original_collation.filter(|original_collation| **original_collation != current_collation);
    if let Some(original_collation) = original_collation {
        set_schema_collation(target, &schema, original_collation).await?;
    }
    let settings = [
        ("sql_mode", definition.sql_mode.as_deref().or(Some(""))),
        ("time_zone", definition.time_zone.as_deref()),
        ("character_set_client", definition.character_set.as_deref()),
        ("collation_connection", definition.collation.as_deref()),
    ];
    let settings = settings.iter().filter_map(|(name, value)| {
        value.map(|value| format!("{name}={}", hex_literal("utf8mb4", value)))
    });
    target.set(&comma_list(settings)).await?;
    let created = target.run(CREATE_ACTION, statement).await;
    target.reset().await?;
    if original_collation.is_some() {
        set_schema_collation(target, &schema, &current_collation).await?;
    }
    created.map(drop)
}

async fn set_schema_collation(
    target: &mut CopyConnection,
    schema: &str,
    collation: &str,
) -> Result<(), InitialCopyError> {
    let sql = format!("ALTER SCHEMA {schema} COLLATE {}", quote_name(collation));
    target
        .run("set the schema's collation", sql)
        .await
        .map(drop)
}

/// Rewrites `CREATE EVENT` so that an enabled event is created disabled, as on a replica. This
/// keeps it from ever running during the copy.
async fn disable_event(
    target: &mut CopyConnection,
    statement: &[u8],
) -> Result<Vec<u8>, InitialCopyError> {
    const BEFORE_STATUS: &str = " PRESERVE ";
    let version: String = target
        .query_value("read the server version", "SELECT @@version")
        .await?;
    let status =
        Version::parse_supported(&version).map_or("DISABLE ON REPLICA", disabled_on_replica);
    let at = find_top_level(statement, BEFORE_STATUS)
        .ok_or_else(|| target.unexpected_result(CREATE_ACTION))?;
    let (head, rest) = statement.split_at(at + BEFORE_STATUS.len());
    for old in ["ENABLE", "DISABLE ON SLAVE", "DISABLE ON REPLICA"] {
        if let Some(rest) = rest.strip_prefix(old.as_bytes()) {
            return Ok([head, status.as_bytes(), rest].concat());
        }
    }
    match rest.starts_with(b"DISABLE ") {
        true => Ok(statement.to_vec()),
        false => Err(target.unexpected_result(CREATE_ACTION)),
    }
}

/// Converts the whole statement to the character set of the client that defined the object.
/// `SHOW CREATE` returns the body in that character set, but the header before it in UTF-8.
async fn unify_character_set(
    target: &mut CopyConnection,
    definition: &SchemaObjectDefinition,
    statement: Vec<u8>,
) -> Result<Vec<u8>, InitialCopyError> {
    let body = match definition.name.kind {
        SchemaObjectKind::Function | SchemaObjectKind::Procedure => find_top_level(&statement, "("),
        SchemaObjectKind::Trigger => find_top_level(&statement, " FOR EACH ROW "),
        SchemaObjectKind::Event => find_top_level(&statement, " DO "),
        SchemaObjectKind::Schema | SchemaObjectKind::Table | SchemaObjectKind::View => None,
    };
    let (head, body) = statement.split_at(body.unwrap_or(0));
    let Some(character_set) = definition
        .character_set
        .as_ref()
        .filter(|_| !head.is_ascii())
    else {
        return Ok(statement);
    };
    let action = "convert the object's name to its original character set";
    let (head, character_set) = (hex_literal("utf8mb4", head), quote_name(character_set));
    let sql = format!("SELECT CONVERT({head} USING {character_set})");
    let converted = target.run(action, sql).await?;
    let head = converted.rows.first().and_then(|row| row.get(0));
    let head = head.ok_or_else(|| target.unexpected_result(action))?;
    Ok([&head[..], body].concat())
}
