//! The SQL side of an online schema change (design decision 9 in `docs/decisions`).
//!
//! A shadow table is created with the new definition, filled with the original table's rows in
//! small chunks, and finally renamed into the original's place (the cutover). This module decides
//! whether a change can safely run that way, and executes the statements on one server. The `online`
//! module drives the process on the primary.

mod clauses;
mod compare;
mod conversion;
mod copy;
mod create_table;
mod cutover;
mod definition;
mod dependents;
mod dry_run;
mod estimate;
mod existing_table;
mod foreign_keys;
mod index_builds;
mod key;
mod key_range;
mod lossy;
mod numbering;
mod plan;
mod refusal;
mod row_error;
mod session_settings;
mod shadow_table;
mod statistics;
mod triggers;
mod value_check;
mod work_schemas;

pub use self::clauses::AlterClauseError;
pub use self::compare::{RowDifference, RowDifferences, ShadowTableComparison};
pub use self::copy::{ChunkCopyResult, ShadowTableCopy};
pub use self::dry_run::AlterDryRun;
pub use self::estimate::InPlaceWork;
pub use self::existing_table::TableSizeEstimate;
pub use self::foreign_keys::ForeignKeyCutover;
pub use self::key::KeyText;
pub use self::refusal::{ForeignKeyRefusal, NoCommonUniqueKeyError, OnlineAlterRejectionReason};
pub use self::session_settings::CLIENT_SETTINGS;
pub use self::shadow_table::ExpectedDefinitions;
pub use self::work_schemas::{AlterTempSchemaSql, InterruptedAlterState};

use quorate_mysql_wire::ServerError;
use quorate_mysqld::AdminSessionError;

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

impl From<ForeignKeyRefusal> for AlterError {
    fn from(reason: ForeignKeyRefusal) -> Self {
        Self::Refused(OnlineAlterRejectionReason::ForeignKey(reason))
    }
}

impl AlterError {
    /// Translates a server error about the shadow table into the error that a plain `ALTER TABLE`
    /// in `schema` would have returned. Returns `None` if a plain `ALTER TABLE` has no such error.
    #[must_use]
    pub fn to_plain_alter_error(&self, schema: &str) -> Option<ServerError> {
        let error = match self {
            Self::Server(error) => error.server_error()?,
            Self::Refused(OnlineAlterRejectionReason::OrphanRow { .. }) => {
                return Some(ServerError::new(1452, "23000", self.to_string()));
            }
            Self::Refused(_) | Self::Clause(_) => return None,
        };
        let message = error.message.replace(SHADOW_SCHEMA, schema);
        Some(ServerError::new(error.code, &error.state, message))
    }

    /// Returns whether a running copy has met a row that only a plain `ALTER TABLE` can keep.
    #[must_use]
    pub fn requires_plain_alter(&self) -> bool {
        matches!(
            self,
            Self::Refused(OnlineAlterRejectionReason::RowNotReproducible { .. })
        )
    }

    /// Returns whether the same statement may succeed later, or on the next primary.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        /// Lock wait timeouts, deadlocks, killed sessions, server shutdown and `super_read_only`.
        // A statement that is killed just before its commit fails with 3100 instead of 1317.
        const TRANSIENT_CODES: [u16; 10] =
            [1053, 1205, 1213, 1290, 1317, 1792, 1836, 3024, 3100, 3169];
        matches!(self, Self::Server(error) if error.server_code().is_none_or(|code| TRANSIENT_CODES.contains(&code)))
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

/// Refuses the change if the server rejects one of Quorate's own statements on the empty shadow table. Such an error
/// does not mean that a plain `ALTER TABLE` would fail, so the client must not receive its code.
fn refuse_if_rejected<T>(result: Result<T, AdminSessionError>) -> Result<T, AlterError> {
    let error = match result {
        Ok(value) => return Ok(value),
        Err(error) => error,
    };
    let cause = error.server_error().cloned();
    let error = AlterError::from(error);
    match cause {
        Some(cause) if !error.is_transient() => {
            refuse(OnlineAlterRejectionReason::ShadowTableRejected { cause })
        }
        _ => Err(error),
    }
}
