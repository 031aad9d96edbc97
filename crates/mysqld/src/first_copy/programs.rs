//! Creates stored routines, views, triggers and events on the target, each under the session
//! settings with which it was originally defined.

use crate::first_copy::definitions::{Definition, Kind};
use crate::first_copy::error::CopyError;
use crate::first_copy::link::Link;
use crate::first_copy::text::{find, literal};
use crate::install::version::Version;
use crate::session::control::{commas, quote_name};
use crate::session::events::disabled_on_replica;

const CREATE: &str = "create the object";

pub(crate) async fn create_all(
    target: &mut Link,
    programs: Vec<&Definition>,
) -> Result<(), CopyError> {
    for program in programs {
        let created = create(target, program).await;
        created.map_err(|error| error.about(&program.name))?;
    }
    Ok(())
}

/// Creates one routine, view, trigger or event. The session remains usable if the server rejects
/// the statement.
pub(crate) async fn create(target: &mut Link, program: &Definition) -> Result<(), CopyError> {
    let schema = quote_name(&program.name.schema);
    target.run("select the default schema", format!("USE {schema}")).await?;
    let mut statement = program.statement.clone();
    if program.name.kind == Kind::Event {
        statement = disabled(target, &statement).await?;
        // Set the clock back to the event's creation time. Otherwise the server would drop an
        // expired event, which the source may still alter.
        target
            .set(&format!("timestamp={}", program.created))
            .await?;
    }
    let statement = in_one_character_set(target, program, statement).await?;
    // A stored program keeps the collation that its schema had when the program was created.
    let now: String = target
        .value("read the schema's collation", "SELECT @@collation_database")
        .await?;
    let then = program.schema_collation.as_ref();
    let then = then.filter(|then| **then != now);
    if let Some(then) = then {
        collate(target, &schema, then).await?;
    }
    let settings = [
        ("sql_mode", program.sql_mode.as_deref().or(Some(""))),
        ("time_zone", program.time_zone.as_deref()),
        ("character_set_client", program.character_set.as_deref()),
        ("collation_connection", program.collation.as_deref()),
    ];
    let settings = settings.iter().filter_map(|(name, value)| {
        value.map(|value| format!("{name}={}", literal("utf8mb4", value)))
    });
    target.set(&commas(settings)).await?;
    let created = target.run(CREATE, statement).await;
    target.reset().await?;
    if then.is_some() {
        collate(target, &schema, &now).await?;
    }
    created.map(drop)
}

async fn collate(target: &mut Link, schema: &str, collation: &str) -> Result<(), CopyError> {
    let sql = format!("ALTER SCHEMA {schema} COLLATE {}", quote_name(collation));
    target.run("set the schema's collation", sql).await.map(drop)
}

/// Rewrites `CREATE EVENT` so that an enabled event is created disabled, as on a replica. This
/// keeps it from ever running during the copy.
async fn disabled(target: &mut Link, statement: &[u8]) -> Result<Vec<u8>, CopyError> {
    const BEFORE: &str = " PRESERVE ";
    let version: String = target.value("read the server version", "SELECT @@version").await?;
    let status =
        Version::parse_supported(&version).map_or("DISABLE ON REPLICA", disabled_on_replica);
    let at = find(statement, BEFORE).ok_or_else(|| target.not_understood(CREATE))?;
    let (head, rest) = statement.split_at(at + BEFORE.len());
    for old in ["ENABLE", "DISABLE ON SLAVE", "DISABLE ON REPLICA"] {
        if let Some(rest) = rest.strip_prefix(old.as_bytes()) {
            return Ok([head, status.as_bytes(), rest].concat());
        }
    }
    match rest.starts_with(b"DISABLE ") {
        true => Ok(statement.to_vec()),
        false => Err(target.not_understood(CREATE)),
    }
}

/// Converts the whole statement to the character set of the client that defined the object.
/// `SHOW CREATE` returns the body in that character set, but the header before it in UTF-8.
async fn in_one_character_set(
    target: &mut Link,
    program: &Definition,
    statement: Vec<u8>,
) -> Result<Vec<u8>, CopyError> {
    let body = match program.name.kind {
        Kind::Function | Kind::Procedure => find(&statement, "("),
        Kind::Trigger => find(&statement, " FOR EACH ROW "),
        Kind::Event => find(&statement, " DO "),
        Kind::Schema | Kind::Table | Kind::View => None,
    };
    let (head, body) = statement.split_at(body.unwrap_or(0));
    let Some(character_set) = program.character_set.as_ref().filter(|_| !head.is_ascii()) else {
        return Ok(statement);
    };
    let what = "convert the object's name to its original character set";
    let (head, character_set) = (literal("utf8mb4", head), quote_name(character_set));
    let sql = format!("SELECT CONVERT({head} USING {character_set})");
    let converted = target.run(what, sql).await?;
    let head = converted.rows.first().and_then(|row| row.get(0));
    let head = head.ok_or_else(|| target.not_understood(what))?;
    Ok([&head[..], body].concat())
}
