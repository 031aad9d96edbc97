//! Creates and resets the accounts, schemas and tables that the test sessions use.

use crate::answer::Answer;
use crate::client::Client;
use crate::script::{PLACE, Script};

pub(crate) const PLAYER: (&str, &str) = ("player", "secret");
pub(crate) const STAGE: (&str, &str) = ("stage", "secret");

/// Statements that create the accounts and objects shared by all slots. They run once on the
/// cluster and once on the reference server.
pub(crate) const FOR_ALL: [&str; 12] = [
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
];
pub(crate) const ROLE: &str = "GRANT reader TO player";

/// Definitions of the tables in each of a slot's two schemas.
const TABLES: [&str; 3] = [
    "t (id INT PRIMARY KEY, v VARCHAR(40), n INT)",
    "orders (id BIGINT AUTO_INCREMENT PRIMARY KEY, v VARCHAR(40)) AUTO_INCREMENT = 1000000",
    "items (id BIGINT, v VARCHAR(40))",
];

/// The objects that scripts can create: for each, a text that reveals its creation and the
/// statement that drops it.
const DEFINED: [(&str, &str); 5] = [
    ("PROCEDURE north~.p", "DROP PROCEDURE IF EXISTS north~.p"),
    ("FUNCTION north~.f", "DROP FUNCTION IF EXISTS north~.f"),
    ("TRIGGER north~.g", "DROP TRIGGER IF EXISTS north~.g"),
    ("VIEW north~.w", "DROP VIEW IF EXISTS north~.w"),
    (
        "CREATE TABLE IF NOT EXISTS x",
        "DROP TABLE IF EXISTS north~.x, south~.x",
    ),
];

fn at(place: usize, text: &str) -> String {
    text.replace(PLACE, &place.to_string())
}

async fn run(stage: &mut Client, text: &str) -> Result<Vec<Answer>, String> {
    let answers = stage.query(text).await;
    match answers.last() {
        Some(Answer::Done { .. } | Answer::Rows { .. }) => Ok(answers),
        other => Err(format!("{text}: {other:?}")),
    }
}

pub(crate) async fn build(stage: &mut Client, place: usize) -> Result<(), String> {
    for schema in ["north~", "south~"] {
        let mut text = format!("CREATE DATABASE IF NOT EXISTS {schema}");
        for table in TABLES {
            text += &format!("; CREATE TABLE IF NOT EXISTS {schema}.{table}");
        }
        run(stage, &at(place, &text)).await?;
    }
    Ok(())
}

/// Resets a slot to its initial contents, and drops the objects that the `previous` script may have
/// created.
pub(crate) async fn clean(
    stage: &mut Client,
    place: usize,
    after: Option<&Script>,
) -> Result<(), String> {
    let said = after.map_or_else(String::new, |script| script.with_answers(&[]));
    if said.contains("XA PREPARE") {
        // Ignore the result: usually no transaction is left prepared.
        stage.query(&at(place, "XA ROLLBACK 'x~'")).await;
    }
    for (words, drop) in DEFINED {
        if said.contains(words) {
            run(stage, &at(place, drop)).await?;
        }
    }
    let mut text = "BEGIN".to_owned();
    for schema in ["north", "south"] {
        for table in ["t", "orders", "items"] {
            text += &format!("; DELETE FROM {schema}~.{table}");
        }
        text += &format!(
            "; INSERT INTO {schema}~.t VALUES (1, '{schema}', 10), (2, '{schema}', 20), (3, '{schema}', 30)"
        );
    }
    run(stage, &at(place, &(text + "; COMMIT"))).await.map(drop)
}

/// Returns the rows of all standard tables in a slot's schemas.
pub(crate) async fn rows(stage: &mut Client, place: usize) -> Result<Vec<Answer>, String> {
    let mut selects = Vec::new();
    for schema in ["north", "south"] {
        for table in ["t", "orders", "items"] {
            selects.push(format!("SELECT * FROM {schema}~.{table} ORDER BY id, v"));
        }
    }
    run(stage, &at(place, &selects.join("; "))).await
}
