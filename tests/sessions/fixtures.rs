//! Creates and resets the accounts, schemas and tables that the test sessions use.

use std::path::Path;

use quorate_tests::SqlClient;

use crate::client::RawClient;
use crate::response::Response;
use crate::script::{SLOT_PLACEHOLDER, Script};

pub(crate) const SESSION_ACCOUNT: (&str, &str) = ("player", "secret");
pub(crate) const ADMIN_ACCOUNT: (&str, &str) = ("stage", "secret");

/// Statements that create the accounts and objects shared by all slots. They run once on the
/// cluster and once on the reference server.
const GLOBAL_SETUP: [&str; 13] = [
    "CREATE USER stage IDENTIFIED BY 'secret'",
    "GRANT ALL ON *.* TO stage",
    "CREATE USER player IDENTIFIED BY 'secret'",
    "CREATE USER guest IDENTIFIED BY ''",
    "GRANT ALL ON `north%`.* TO player, guest",
    "GRANT ALL ON `south%`.* TO player, guest",
    "GRANT SELECT ON performance_schema.* TO player",
    "GRANT SESSION_VARIABLES_ADMIN ON *.* TO player",
    "CREATE DATABASE hidden",
    "CREATE TABLE hidden.t (v INT)",
    "CREATE ROLE reader",
    "GRANT SELECT ON hidden.* TO reader",
    "GRANT reader TO player",
];

/// Definitions of the tables in each of a slot's two schemas.
const TABLES: [&str; 4] = [
    "t (id INT PRIMARY KEY, v VARCHAR(40), n INT)",
    "orders (id BIGINT AUTO_INCREMENT PRIMARY KEY, v VARCHAR(40)) AUTO_INCREMENT = FIRST_ID",
    "items (id BIGINT, v VARCHAR(40))",
    // Holds connection ids, so its rows are not compared.
    "owners (id BIGINT)",
];

/// The objects that scripts can create: for each, a text that reveals its creation and the
/// statement that drops it.
const CLEANUP_RULES: [(&str, &str); 5] = [
    ("PROCEDURE north~.p", "DROP PROCEDURE IF EXISTS north~.p"),
    ("FUNCTION north~.f", "DROP FUNCTION IF EXISTS north~.f"),
    ("TRIGGER north~.g", "DROP TRIGGER IF EXISTS north~.g"),
    ("VIEW north~.w", "DROP VIEW IF EXISTS north~.w"),
    (
        "CREATE TABLE IF NOT EXISTS x",
        "DROP TABLE IF EXISTS north~.x, south~.x",
    ),
];

fn for_slot(slot: usize, text: &str) -> String {
    text.replace(SLOT_PLACEHOLDER, &slot.to_string())
}

/// Runs a query that must succeed.
pub(crate) async fn execute(admin: &mut RawClient, text: &str) -> Result<Vec<Response>, String> {
    let responses = admin.query(text).await;
    match responses.last() {
        Some(Response::Ok { .. } | Response::ResultSet { .. }) => Ok(responses),
        other => Err(format!("{text}: {other:?}")),
    }
}

pub(crate) async fn create_accounts(socket: &Path) -> Result<(), String> {
    let root = SqlClient::connect_root(socket).await;
    let mut root = root.map_err(|error| error.to_string())?;
    for statement in GLOBAL_SETUP {
        let done = root.run(statement).await;
        done.map_err(|error| format!("{statement}: {error}"))?;
    }
    Ok(())
}

pub(crate) async fn create_schemas(admin: &mut RawClient, slot: usize) -> Result<(), String> {
    // The tables' ids must not overlap, because one map translates both.
    for (schema, first_id) in [("north~", "1000000"), ("south~", "6000000")] {
        let mut text = format!("CREATE DATABASE IF NOT EXISTS {schema}");
        for table in TABLES {
            text += &format!("; CREATE TABLE IF NOT EXISTS {schema}.{table}");
        }
        let text = text.replace("FIRST_ID", first_id);
        execute(admin, &for_slot(slot, &text)).await?;
    }
    Ok(())
}

/// Resets a slot to its initial contents, and drops the objects that the `previous` script may have
/// created.
pub(crate) async fn reset_slot(
    admin: &mut RawClient,
    slot: usize,
    previous: Option<&Script>,
) -> Result<(), String> {
    let script_text = previous.map_or_else(String::new, |script| script.to_text(&[]));
    if script_text.contains("XA PREPARE") {
        // Ignore the result: usually no transaction is left prepared.
        admin.query(&for_slot(slot, "XA ROLLBACK 'x~'")).await;
    }
    for (pattern, drop) in CLEANUP_RULES {
        if script_text.contains(pattern) {
            execute(admin, &for_slot(slot, drop)).await?;
        }
    }
    let mut text = "BEGIN".to_owned();
    for schema in ["north", "south"] {
        for table in ["t", "orders", "items", "owners"] {
            text += &format!("; DELETE FROM {schema}~.{table}");
        }
        text += &format!(
            "; INSERT INTO {schema}~.t VALUES (1, '{schema}', 10), (2, '{schema}', 20), (3, '{schema}', 30)"
        );
    }
    execute(admin, &for_slot(slot, &(text + "; COMMIT")))
        .await
        .map(drop)
}

/// Returns the rows of all standard tables in a slot's schemas.
pub(crate) async fn read_all_rows(
    admin: &mut RawClient,
    slot: usize,
) -> Result<Vec<Response>, String> {
    let mut selects = Vec::new();
    for schema in ["north", "south"] {
        for table in ["t", "orders", "items"] {
            selects.push(format!("SELECT * FROM {schema}~.{table} ORDER BY id, v"));
        }
    }
    execute(admin, &for_slot(slot, &selects.join("; "))).await
}
