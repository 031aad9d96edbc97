//! Copying another server with the clone plugin.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_types::Secret;

use crate::host::{Host, HostError};
use crate::session::accounts::CLONE_USER;
use crate::session::control::{ControlError, Session, quote};
use crate::settings::Settings;

/// What the recipient says of its clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CloneProgress {
    /// It has MySQL's name, and is empty before the first.
    pub stage: String,
    /// Bytes copied so far, and how many the donor says there are.
    pub copied_bytes: u64,
    pub estimated_bytes: u64,
}

impl CloneProgress {
    /// The recipient writes to its own disk: no byte comes from the donor in this stage.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.stage == "FILE SYNC"
    }
}

/// The options of a server that no client reaches: one made to run a clone, or to look at its
/// outcome. It listens on a socket of its own.
#[must_use]
pub fn unreachable_settings(settings: &Settings) -> Settings {
    let mut own = settings.clone();
    own.socket = settings.socket.with_file_name("clone.sock");
    own.extra.push("skip-networking".to_owned());
    own
}

/// Removes empty folders of schemas that the server does not have: `CREATE DATABASE` refuses one that is there. A
/// copy has them of schemas that were dropped while it was made. MySQL 8 leaves one when its recovery rolls back a
/// `CREATE DATABASE`. The server must execute no statements meanwhile.
///
/// # Errors
/// If the server does not answer, or its data folder cannot be read.
pub async fn remove_lost_schemas<H: Host>(
    host: &H,
    session: &mut Session,
) -> Result<(), LostSchemaError> {
    let empty = host.empty_folders()?;
    if empty.is_empty() {
        return Ok(());
    }
    let sql = "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA";
    let schemas: BTreeSet<_> = session
        .list("list the schemas", sql, |row| row.text(0))
        .await?;
    for folder in empty {
        let name = folder.file_name().and_then(|name| name.to_str());
        if name.is_some_and(|name| is_of_lost_schema(name, &schemas)) {
            tracing::info!(
                "removing the folder of a schema that is gone: {}",
                folder.display()
            );
            // It removes nothing but an empty folder.
            std::fs::remove_dir(&folder)?;
        }
    }
    Ok(())
}

/// Why folders of lost schemas stay.
#[derive(Debug, thiserror::Error)]
pub enum LostSchemaError {
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error("remove the empty folder of a lost schema")]
    Remove(#[from] std::io::Error),
}

/// False for a folder that is no schema's, or may be that of one of these.
fn is_of_lost_schema(folder: &str, schemas: &BTreeSet<String>) -> bool {
    let Some(letters) = letters_of_folder(folder) else {
        return false;
    };
    let fits = |(letter, known): (char, &Option<char>)| match known {
        Some(known) => letter == *known,
        None => !letter.is_ascii(),
    };
    let may_be = |schema: &String| {
        schema.chars().count() == letters.len() && schema.chars().zip(&letters).all(fits)
    };
    !schemas.iter().any(may_be)
}

/// The name of a folder's schema. MySQL writes a letter beyond ASCII as `@` and its code, or in a short form of two
/// signs, one of which is no hex digit. Only the server knows which letter that is, so it is none here.
fn letters_of_folder(folder: &str) -> Option<Vec<Option<char>>> {
    let mut letters = Vec::new();
    let mut rest = folder;
    while let Some(next) = rest.chars().next() {
        let (letter, length) = match next {
            '@' => match rest.get(1..5).map(|code| u32::from_str_radix(code, 16)) {
                Some(Ok(code)) => (Some(char::from_u32(code)?), 5),
                _ if rest
                    .get(1..3)?
                    .bytes()
                    .all(|sign| sign.is_ascii_alphanumeric()) =>
                {
                    (None, 3)
                }
                _ => return None,
            },
            _ if next.is_ascii_alphanumeric() || next == '_' => (Some(next), 1),
            _ => return None,
        };
        letters.push(letter);
        rest = &rest[length..];
    }
    Some(letters)
}

impl Session {
    /// Copies the server at `port` of loopback, whose [`CLONE_USER`] has this password, into
    /// `folder`, which must not exist. This server itself stays as it is, and goes on.
    ///
    /// The donor goes on too. While a commit of it waits for its ACK, the copy waits.
    pub async fn clone_into(
        &mut self,
        port: u16,
        password: &Secret,
        folder: &Path,
    ) -> Result<(), ControlError> {
        let donors = format!("SET GLOBAL clone_valid_donor_list='127.0.0.1:{port}'");
        self.run("name the donor", &donors).await?;
        let folder = folder.to_str().ok_or(ControlError::Answer {
            what: "clone: the data folder's path is no UTF-8",
        })?;
        let sql = format!(
            "CLONE INSTANCE FROM {}@'127.0.0.1':{port} IDENTIFIED BY {} DATA DIRECTORY = {}",
            quote(CLONE_USER),
            quote(password.expose()),
            quote(folder),
        );
        self.execute("clone the donor", &sql).await
    }

    /// How far the clone of this server is.
    pub async fn clone_progress(&mut self) -> Result<CloneProgress, ControlError> {
        let what = "read how far the clone is";
        let sql = "SELECT COALESCE(MAX(IF(STATE = 'In Progress', STAGE, '')), ''), \
                   CAST(COALESCE(SUM(DATA), 0) AS UNSIGNED), \
                   CAST(COALESCE(SUM(ESTIMATE), 0) AS UNSIGNED) \
                   FROM performance_schema.clone_progress";
        let result = self.run(what, sql).await?;
        let row = result.rows.first().ok_or(ControlError::Answer { what })?;
        let text = |i| row.text(i).ok_or(ControlError::Answer { what });
        let number = |i| text(i)?.parse().map_err(|_| ControlError::Answer { what });
        Ok(CloneProgress {
            stage: text(0)?,
            copied_bytes: number(1)?,
            estimated_bytes: number(2)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_folder_of_a_schema_that_is_surely_gone_is_lost() {
        let schemas = ["world", "my-db", "café", "bücher"]
            .map(str::to_owned)
            .into();
        for (folder, is_lost) in [
            ("world", false),
            ("my@002ddb", false),
            ("caf@00e9", false),
            ("b@1ocher", false),
            ("word", true),
            ("my@002edb", true),
            ("t@1ocher", true),
            ("w@1orld", true),
            ("#innodb_temp", false),
            ("lost+found", false),
            ("con@@@", false),
            ("x@1", false),
        ] {
            assert_eq!(is_of_lost_schema(folder, &schemas), is_lost, "{folder}");
        }
    }
}
