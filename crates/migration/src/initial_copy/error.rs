//! The errors and preflight findings of the initial copy.

use quorate_mysqld::AdminSessionError;

/// The findings of the preflight checks and of the trial creation, each in complete sentences.
#[derive(Debug, Default)]
pub(crate) struct PreflightFindings {
    /// The reasons to refuse the copy.
    pub(crate) problems: Vec<String>,
    pub(crate) notes: Vec<String>,
}

/// The reason why one attempt to take a snapshot of the source failed, which a retry may fix.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotAttemptError {
    #[error("DDL is running on the source. Try again when it has finished")]
    DdlRunning,
    #[error("the source has a prepared XA transaction. Commit it or roll it back (see XA RECOVER)")]
    PreparedXa,
    #[error(
        "long-running statements or open transactions are blocking the read lock. Terminate them \
         (see SHOW PROCESSLIST), or try again under lower load"
    )]
    LockBlocked,
    #[error("transactions kept committing on the source despite the read lock")]
    CommitsContinued,
    #[error(
        "{} changed while the snapshot was being taken. Try again when no DDL is running",
        .objects.join(", ")
    )]
    DefinitionsChanged { objects: Vec<String> },
}

/// An error that prevents or aborts the initial copy.
#[derive(Debug, thiserror::Error)]
pub enum InitialCopyError {
    /// The copy was refused before any row was copied. Each message includes its remedy.
    #[error("cannot copy the source server:\n- {}", .0.join("\n- "))]
    Refused(Vec<String>),
    #[error("error on the {side} server")]
    Server {
        side: &'static str,
        source: AdminSessionError,
    },
    #[error("failed to copy {name}")]
    Object {
        name: String,
        source: Box<InitialCopyError>,
    },
    #[error(
        "failed to take a consistent snapshot of the source after {attempts} attempts: {reason}"
    )]
    NoSnapshot {
        attempts: u32,
        reason: SnapshotAttemptError,
    },
    #[error(
        "{} changed on the source during the copy. Repeat the copy while no DDL is running, or \
         grant BACKUP_ADMIN so that the copy can block DDL",
        .0.join(", ")
    )]
    SchemaChanged(Vec<String>),
    #[error("failed to create these objects on the target. Fix or drop them on the source:\n- {}", .0.join("\n- "))]
    NotCreated(Vec<String>),
    #[error(
        "the copied rows do not match: the source returned {source_rows} rows, and the target has \
         {target_rows}. If the counts are equal, the target modified a value, such as text that is \
         invalid in its character set or an ENUM label that a note names"
    )]
    RowMismatch { source_rows: u64, target_rows: u64 },
    #[error(
        "a row requires a statement of {bytes} bytes, but max_allowed_packet on the target is \
         {bytes_max}. Increase max_allowed_packet"
    )]
    RowTooLarge { bytes: usize, bytes_max: usize },
    #[error(
        "the time zone {0} is unknown: pass an offset such as --time-zone +09:00, or load the time zone tables"
    )]
    UnknownTimeZone(String),
    #[error(
        "{table} depends on the time zone, but its source has no zone with the same offsets as {zone}: pass \
         --time-zone with an offset, or with a name in the source's time zone tables"
    )]
    TimeZoneNotOnSource { zone: String, table: String },
    #[error(
        "{part} of {table} was computed in a time zone other than {zone}: pass --time-zone with the zone of the \
         sessions that wrote the rows"
    )]
    OtherTimeZone {
        zone: String,
        table: String,
        part: String,
    },
    #[error("a row copy task terminated unexpectedly")]
    Task(#[source] tokio::task::JoinError),
}

impl InitialCopyError {
    /// Fails if a server with this `max_allowed_packet` would close the connection for `statement`.
    pub(crate) fn ensure_fits(statement: &[u8], bytes_max: usize) -> Result<(), Self> {
        let bytes = statement.len();
        // The command byte counts towards the packet size.
        match bytes + 1 < bytes_max {
            true => Ok(()),
            false => Err(Self::RowTooLarge { bytes, bytes_max }),
        }
    }

    /// Wraps the error with the name of the table, stored program or account that was being copied.
    pub(crate) fn for_object(self, name: &impl ToString) -> Self {
        Self::Object {
            name: name.to_string(),
            source: Box::new(self),
        }
    }

    /// Returns the underlying MySQL error, if a server rejected a statement.
    pub(crate) fn server_error(&self) -> Option<&quorate_mysql_wire::ServerError> {
        match self {
            Self::Server { source, .. } => source.server_error(),
            Self::Object { source, .. } => source.server_error(),
            _ => None,
        }
    }

    /// Returns the error as a value if a server rejected a statement. Passes on any other error,
    /// which aborts the copy.
    pub(crate) fn unless_fatal(self) -> Result<Self, Self> {
        match self.server_error().is_some() {
            true => Ok(self),
            false => Err(self),
        }
    }

    /// Returns the text of the underlying MySQL error, or else of this error.
    pub(crate) fn server_message(&self) -> String {
        self.server_error()
            .map_or_else(|| self.to_string(), ToString::to_string)
    }

    /// Returns whether a server rejected a statement with one of these error codes.
    pub(crate) fn has_code(&self, codes: &[u16]) -> bool {
        self.server_error()
            .is_some_and(|error| codes.contains(&error.code))
    }

    /// Returns whether a server rejected a statement because the account is missing a privilege.
    pub(crate) fn is_access_denied(&self) -> bool {
        self.has_code(&[1044, 1045, 1142, 1227])
    }
}
