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
        let schema = name.and_then(schema_of_folder);
        if schema.is_some_and(|schema| !schemas.contains(&schema)) {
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

/// Gives none for folders that are not a schema's, and for names in MySQL's short forms of some alphabets.
fn schema_of_folder(folder: &str) -> Option<String> {
    let mut name = String::new();
    let mut rest = folder;
    while let Some(next) = rest.chars().next() {
        if next == '@' {
            let code = rest.get(1..5)?;
            name.push(char::from_u32(u32::from_str_radix(code, 16).ok()?)?);
            rest = &rest[5..];
        } else if next.is_ascii_alphanumeric() || next == '_' {
            name.push(next);
            rest = &rest[1..];
        } else {
            return None;
        }
    }
    Some(name)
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
    fn a_folder_s_name_is_its_schema_s() {
        for (folder, schema) in [
            ("world", Some("world")),
            ("my@002ddb", Some("my-db")),
            ("caf@00e9", Some("café")),
            ("#innodb_temp", None),
            ("lost+found", None),
            ("@0n", None),
            ("x@1", None),
        ] {
            assert_eq!(schema_of_folder(folder).as_deref(), schema, "{folder}");
        }
    }
}
