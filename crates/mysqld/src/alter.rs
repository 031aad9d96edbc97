//! The SQL side of an online schema change (design decision 9 in `docs/decisions`).
//!
//! A shadow table is created with the new definition, filled with the original table's rows in
//! small chunks, and finally renamed into the original's place (the cutover). This module decides
//! whether a change can safely run that way, and executes the statements on one server. The `alter`
//! module of the node crate drives the process on the primary.

mod clauses;
mod compare;
mod conversion;
mod copy;
mod cutover;
mod definition;
mod dependents;
mod dry_run;
mod existing_table;
mod key;
mod key_range;
mod lossy;
mod plan;
mod refusal;
mod session_settings;
mod statistics;
mod value_check;
mod work_schemas;

pub use self::clauses::AlterClauseError;
pub use self::compare::{RowDifference, RowDifferences, ShadowTableComparison};
pub use self::copy::{ChunkCopyResult, ShadowTableCopy};
pub use self::dry_run::AlterDryRun;
pub use self::existing_table::TableSizeEstimate;
pub use self::key::KeyText;
pub use self::refusal::{NoCommonUniqueKeyError, OnlineAlterRejectionReason};
pub use self::session_settings::CLIENT_SETTINGS;
pub use self::work_schemas::{AlterTempSchemaSql, InterruptedAlterState};

use quorate_mysql_wire::ServerError;

use crate::session::admin::AdminSessionError;

const SHADOW_SCHEMA: &str = "quorate_alter";
const RETIRED_SCHEMA: &str = "quorate_altered";

/// MySQL error codes for a duplicate entry in a unique key.
const DUPLICATE_KEY_CODES: [u16; 2] = [1062, 1586];

/// An error that rejects or stops an online schema change.
#[derive(Debug, thiserror::Error)]
pub enum AlterError {
    /// The table or the requested change is not supported by online schema change.
    #[error(transparent)]
    Refused(#[from] OnlineAlterRejectionReason),
    #[error(transparent)]
    Clause(#[from] AlterClauseError),
    #[error(transparent)]
    Server(#[from] AdminSessionError),
}

impl AlterError {
    /// Translates a server error about the shadow table into the error that a plain `ALTER TABLE`
    /// in `schema` would have returned. Returns `None` for errors that did not come from the
    /// server.
    #[must_use]
    pub fn to_plain_alter_error(&self, schema: &str) -> Option<ServerError> {
        /// MySQL's "Column cannot be null", which `INSERT` returns where `ALTER TABLE` returns
        /// error 1138.
        const ER_BAD_NULL_ERROR: u16 = 1048;
        let Self::Server(error) = self else {
            return None;
        };
        let error = error.server_error()?;
        // Strip the row number: it counts from the start of one chunk, not of the table.
        let message = error
            .message
            .rsplit_once(" at row ")
            .map_or(&*error.message, |(prefix, _)| prefix);
        Some(match error.code {
            ER_BAD_NULL_ERROR => ServerError::new(1138, "22004", "Invalid use of NULL value"),
            code => ServerError::new(code, &error.state, message.replace(SHADOW_SCHEMA, schema)),
        })
    }

    /// Returns whether the error is a duplicate entry in a unique key. This may be transient,
    /// because one of the two rows in the shadow table may be outdated.
    #[must_use]
    pub fn is_duplicate(&self) -> bool {
        matches!(self, Self::Server(error) if error.has_code(&DUPLICATE_KEY_CODES))
    }
}

/// Returns [`AlterError::Refused`] with the given reason.
fn refuse<T>(reason: OnlineAlterRejectionReason) -> Result<T, AlterError> {
    Err(AlterError::Refused(reason))
}
