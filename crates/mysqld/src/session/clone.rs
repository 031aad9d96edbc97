//! Copies another server with MySQL's clone plugin, and removes leftover schema directories
//! afterwards.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_types::Secret;

use crate::host::{Host, HostError};
use crate::session::accounts::CLONE_USER;
use crate::session::control::{ControlError, Session, quote};
use crate::settings::Settings;

/// The progress of a clone, as reported by the recipient in `performance_schema.clone_progress`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CloneProgress {
    /// MySQL's name for the current stage. Empty if no stage is in progress.
    pub stage: String,
    /// The number of bytes copied so far.
    pub copied_bytes: u64,
    /// The donor's estimate of the total number of bytes.
    pub estimated_bytes: u64,
}

impl CloneProgress {
    /// Returns whether the recipient is syncing its own disk. No data arrives from the donor in
    /// this stage.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.stage == "FILE SYNC"
    }
}

/// Returns settings for a temporary server that runs a clone or verifies its result. Clients cannot
/// reach that server: it has networking disabled and uses a separate socket.
#[must_use]
pub fn unreachable_settings(settings: &Settings) -> Settings {
    let mut own = settings.clone();
    own.socket = settings.socket.with_file_name("clone.sock");
    own.extra.push("skip-networking".to_owned());
    own
}

/// Removes empty directories that belong to no schema, because they would make `CREATE DATABASE`
/// fail.
///
/// A clone leaves such a directory for a schema that was dropped during the copy. MySQL 8 leaves
/// one when crash recovery rolls back a `CREATE DATABASE`. The server must not execute other
/// statements during this call.
///
/// # Errors
/// If the schemas cannot be listed, or a directory cannot be read or removed.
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
            tracing::info!(path = %folder.display(), "removing orphaned schema directory");
            // `remove_dir` fails unless the directory is empty.
            std::fs::remove_dir(&folder)?;
        }
    }
    Ok(())
}

/// An error in removing orphaned schema directories.
#[derive(Debug, thiserror::Error)]
pub enum LostSchemaError {
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error("failed to remove an orphaned schema directory")]
    Remove(#[from] std::io::Error),
}

/// Returns whether `folder` is named like a schema directory, but certainly belongs to none of
/// `schemas`.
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

/// Decodes a directory name into the characters of its schema name. Returns `None` if it is not a
/// valid encoding.
///
/// MySQL encodes a special character as `@` and four hex digits, or as `@` and a two-character
/// short form in which one character is not a hex digit. Only the server can decode the short form,
/// so its character is `None`.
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
    /// Clones the donor at loopback `port` into `folder`, which must not exist. `password` is that
    /// of the donor's [`CLONE_USER`]. This server's own data is not changed, and it keeps running.
    ///
    /// The donor keeps serving too. The clone pauses while a commit on the donor is waiting for its
    /// ACK.
    pub async fn clone_into(
        &mut self,
        port: u16,
        password: &Secret,
        folder: &Path,
    ) -> Result<(), ControlError> {
        let donors = format!("SET GLOBAL clone_valid_donor_list='127.0.0.1:{port}'");
        self.run("set clone_valid_donor_list", &donors).await?;
        let folder = folder.to_str().ok_or(ControlError::Answer {
            what: "clone into a data directory whose path is not valid UTF-8",
        })?;
        let sql = format!(
            "CLONE INSTANCE FROM {}@'127.0.0.1':{port} IDENTIFIED BY {} DATA DIRECTORY = {}",
            quote(CLONE_USER),
            quote(password.expose()),
            quote(folder),
        );
        self.execute("clone from the donor", &sql).await
    }

    /// Returns the progress of the clone that this server is receiving.
    pub async fn clone_progress(&mut self) -> Result<CloneProgress, ControlError> {
        let what = "read the clone progress";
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
