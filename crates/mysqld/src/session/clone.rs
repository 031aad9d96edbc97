//! Copies another server with MySQL's clone plugin, and removes leftover schema directories
//! afterwards.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_types::{GtidSet, Secret};

use crate::host::{DatadirOrProcessError, Host};
use crate::session::accounts::CLONE_USER;
use crate::session::admin::{AdminSession, AdminSessionError, quote, required_column};
use crate::session::filters::BINARY_LOG_STATUS_SINCE;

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
    pub fn is_syncing_locally(&self) -> bool {
        self.stage == "FILE SYNC"
    }

    /// Returns whether the copy will still include transactions that the donor commits now. The donor fixes the copy's
    /// end when it begins to send its redo log.
    #[must_use]
    pub fn includes_new_transactions(&self) -> bool {
        matches!(self.stage.as_str(), "FILE COPY" | "PAGE COPY")
    }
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
pub async fn remove_orphaned_schema_dirs<H: Host>(
    host: &H,
    session: &mut AdminSession,
) -> Result<(), OrphanedSchemaCleanupError> {
    let empty_dirs = host.empty_subdirs()?;
    if empty_dirs.is_empty() {
        return Ok(());
    }
    let sql = "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA";
    let schemas: BTreeSet<_> = session
        .collect_rows("list the schemas", sql, |row| row.text(0))
        .await?;
    for dir in empty_dirs {
        let name = dir.file_name().and_then(|name| name.to_str());
        if name.is_some_and(|name| is_orphaned_schema_dir(name, &schemas)) {
            tracing::info!(path = %dir.display(), "removing orphaned schema directory");
            // `remove_dir` fails unless the directory is empty.
            std::fs::remove_dir(&dir)?;
        }
    }
    Ok(())
}

/// An error in removing orphaned schema directories.
#[derive(Debug, thiserror::Error)]
pub enum OrphanedSchemaCleanupError {
    #[error(transparent)]
    Host(#[from] DatadirOrProcessError),
    #[error(transparent)]
    Control(#[from] AdminSessionError),
    #[error("failed to remove an orphaned schema directory")]
    Remove(#[from] std::io::Error),
}

/// Returns whether `dir` is named like a schema directory, but certainly belongs to none of
/// `schemas`.
fn is_orphaned_schema_dir(dir: &str, schemas: &BTreeSet<String>) -> bool {
    let Some(chars) = decode_dir_name(dir) else {
        return false;
    };
    let chars_match = |(ch, decoded): (char, &Option<char>)| match decoded {
        Some(decoded) => ch == *decoded,
        None => !ch.is_ascii(),
    };
    let may_match = |schema: &String| {
        schema.chars().count() == chars.len() && schema.chars().zip(&chars).all(chars_match)
    };
    !schemas.iter().any(may_match)
}

/// Decodes a directory name into the characters of its schema name. Returns `None` if it is not a
/// valid encoding.
///
/// MySQL encodes a special character as `@` and four hex digits, or as `@` and a two-character
/// short form in which one character is not a hex digit. Only the server can decode the short form,
/// so its character is `None`.
fn decode_dir_name(dir: &str) -> Option<Vec<Option<char>>> {
    let mut chars = Vec::new();
    let mut rest = dir;
    while let Some(next) = rest.chars().next() {
        let (ch, length) = match next {
            '@' => match rest.get(1..5).map(|code| u32::from_str_radix(code, 16)) {
                Some(Ok(code)) => (Some(char::from_u32(code)?), 5),
                _ if rest
                    .get(1..3)?
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric()) =>
                {
                    (None, 3)
                }
                _ => return None,
            },
            _ if next.is_ascii_alphanumeric() || next == '_' => (Some(next), 1),
            _ => return None,
        };
        chars.push(ch);
        rest = &rest[length..];
    }
    Some(chars)
}

impl AdminSession {
    /// Durably replaces `gtid_executed` with `gtids`, and deletes the binlog. Only for a server that no client can reach.
    pub async fn replace_gtids(&mut self, gtids: &GtidSet) -> Result<(), AdminSessionError> {
        let sql = match self.identity().await?.version >= BINARY_LOG_STATUS_SINCE {
            true => "RESET BINARY LOGS AND GTIDS",
            false => "RESET MASTER",
        };
        self.execute("reset the GTIDs", sql).await?;
        self.mark_as_executed(gtids).await?;
        self.sync_engine().await.map(drop)
    }

    /// Clones the donor at loopback `port` into `dir`, which must not exist. `password` is that
    /// of the donor's [`CLONE_USER`]. This server's own data is not changed, and it keeps running.
    ///
    /// The donor keeps serving too. The clone pauses while a commit on the donor is waiting for its
    /// ACK.
    pub async fn clone_into(
        &mut self,
        port: u16,
        password: &Secret,
        dir: &Path,
    ) -> Result<(), AdminSessionError> {
        let donors = format!("SET GLOBAL clone_valid_donor_list='127.0.0.1:{port}'");
        self.run("set clone_valid_donor_list", &donors).await?;
        let dir = dir.to_str().ok_or(AdminSessionError::UnexpectedResponse {
            action: "clone into a data directory whose path is not valid UTF-8",
        })?;
        let sql = format!(
            "CLONE INSTANCE FROM {}@'127.0.0.1':{port} IDENTIFIED BY {} DATA DIRECTORY = {}",
            quote(CLONE_USER),
            quote(password.expose()),
            quote(dir),
        );
        self.execute("clone from the donor", &sql).await
    }

    /// Returns the progress of the clone that this server is receiving.
    pub async fn clone_progress(&mut self) -> Result<CloneProgress, AdminSessionError> {
        let action = "read the clone progress";
        let sql = "SELECT COALESCE(MAX(IF(STATE = 'In Progress', STAGE, '')), ''), \
                   CAST(COALESCE(SUM(DATA), 0) AS UNSIGNED), \
                   CAST(COALESCE(SUM(ESTIMATE), 0) AS UNSIGNED) \
                   FROM performance_schema.clone_progress";
        let row = self.query_first_row(action, sql).await?;
        Ok(CloneProgress {
            stage: required_column(action, &row, 0)?,
            copied_bytes: required_column(action, &row, 1)?,
            estimated_bytes: required_column(action, &row, 2)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_only_certainly_orphaned_schema_dirs() {
        let schemas = ["world", "my-db", "café", "bücher"]
            .map(str::to_owned)
            .into();
        for (dir, is_orphaned) in [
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
            assert_eq!(is_orphaned_schema_dir(dir, &schemas), is_orphaned, "{dir}");
        }
    }
}
