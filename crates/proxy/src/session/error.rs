//! The reasons why a session is interrupted or closed, and the errors of migration and of replica
//! reads. Each message includes its cause, because clients receive it as is.

use std::io;

use quorate_mysql_wire::ConnectError;
use quorate_types::{NodeId, error_chain};

use crate::LoginCheckError;
use crate::account_snapshot::AccountChange;
use crate::backend::drain::SHUTDOWN_LABEL;
use crate::backend::error::FindBackendError;
use crate::backend::port_kind::PortKind;
use crate::fresh::error::{FreshReadError, FreshnessRequirementError};
use crate::packets::disconnect::UNKNOWN_COMMIT_ADVICE;
use crate::packets::error_packet::{AutomaticRetry, ROLLBACK_REQUIRED};
use crate::sql::pin_reason::SessionPinReason;

/// An event that interrupts the session's current step.
pub(super) enum Interrupt {
    /// The backend connection was lost, so the session must migrate.
    ServerLost,
    Close(CloseReason),
}

/// An I/O error always concerns the backend connection, because the client connection reports its
/// errors as a [`CloseReason`].
impl From<io::Error> for Interrupt {
    fn from(_: io::Error) -> Self {
        Self::ServerLost
    }
}

impl From<CloseReason> for Interrupt {
    fn from(reason: CloseReason) -> Self {
        Self::Close(reason)
    }
}

impl From<MigrationError> for Interrupt {
    fn from(error: MigrationError) -> Self {
        Self::Close(error.into())
    }
}

/// The reason why a client session is closed. A `&'static str` is the `reason` label of the metric
/// that counts closed sessions.
pub(super) enum CloseReason {
    /// No error is sent, because the client has disconnected or has already received one.
    Silent(&'static str),
    /// The client receives an error with this message.
    WithError(&'static str, String),
    /// A shutdown closes the session between transactions, with this message. No part of the
    /// client's next command has reached a server.
    NotExecuted(String),
    /// The client receives the port's generic error for a lost server.
    ServerLost,
    NotMigrated(Box<MigrationError>),
    /// The client keeps sending statements of a transaction that was reported as rolled back.
    RollbackMissing,
    /// A user's `KILL` has closed the session. Its last command has committed nothing, or has had its response.
    Killed,
    /// The command in flight has committed, as this message says, but its response is lost.
    Committed(String),
    /// The server has closed the session, with a possible reason in this message.
    ClosedByServer(String),
}

impl From<MigrationError> for CloseReason {
    fn from(error: MigrationError) -> Self {
        tracing::debug!(
            obstacle = %error,
            "closing client session that cannot be migrated to another server"
        );
        Self::NotMigrated(Box::new(error))
    }
}

impl CloseReason {
    pub(super) const CLIENT_CLOSED: Self = Self::Silent("client");

    /// A read on the split port has lost its replica, and cannot go to the primary. It fails as on a plain server.
    pub(super) const REPLICA_READ_LOST: Self = Self::Silent("replica_unfit");

    /// Returns whether the session ends because its server is gone, and not because of a command of its client.
    pub(super) fn is_server_loss(&self) -> bool {
        use MigrationError::{InsertIdNotRestored, MissingState, Prepared, Translation};
        match self {
            Self::ServerLost | Self::Killed | Self::ClosedByServer(_) => true,
            Self::NotMigrated(obstacle) => !matches!(
                **obstacle,
                MissingState(_) | InsertIdNotRestored | Prepared(_) | Translation(_)
            ),
            Self::Silent(_)
            | Self::WithError(..)
            | Self::NotExecuted(_)
            | Self::RollbackMissing
            | Self::Committed(_) => false,
        }
    }

    pub(super) fn client_io(error: io::Error) -> Self {
        tracing::debug!(%error, "closing client session after an I/O error");
        Self::CLIENT_CLOSED
    }

    /// Returns the `reason` label of the metric that counts closed sessions.
    pub(super) fn label(&self, port: &PortKind) -> &'static str {
        match self {
            Self::Silent(label) | Self::WithError(label, _) => label,
            Self::Committed(_) | Self::Killed => "primary_changed",
            Self::ClosedByServer(_) => "server",
            Self::NotExecuted(_) => SHUTDOWN_LABEL,
            Self::ServerLost | Self::NotMigrated(_) | Self::RollbackMissing => {
                port.server_lost_error().0
            }
        }
    }

    /// Returns the client's error message, without the advice that follows a failed migration.
    pub(super) fn cause(&self, port: &PortKind, may_have_committed: bool) -> Option<String> {
        match self {
            Self::Silent(_) => None,
            Self::WithError(_, text) | Self::NotExecuted(text) | Self::Committed(text) | Self::ClosedByServer(text) => {
                Some(text.clone())
            }
            Self::Killed => Some(
                "Quorate: this session was killed, and any open transaction was rolled back. Reconnect to \
                 continue."
                    .to_owned(),
            ),
            Self::ServerLost => Some(port.server_lost_error().1.to_owned()),
            Self::RollbackMissing => Some(format!(
                "Quorate: {ROLLBACK_REQUIRED}. Reconnect to continue."
            )),
            Self::NotMigrated(obstacle) => Some(format!(
                "Quorate: this session's server changed or closed the connection, and the session \
                 could not be migrated to another server ({}).",
                obstacle.describe(may_have_committed)
            )),
        }
    }

    /// Returns whether the client may send its last command again on a new connection.
    pub(super) fn automatic_retry(&self, may_have_committed: bool) -> AutomaticRetry {
        match self {
            Self::Committed(_) | Self::Killed | Self::RollbackMissing => AutomaticRetry::Harmful,
            _ if may_have_committed => AutomaticRetry::Harmful,
            _ => AutomaticRetry::Harmless,
        }
    }

    /// Returns the client's error message, if it gets one.
    pub(super) fn message(&self, port: &PortKind, may_have_committed: bool) -> Option<String> {
        let cause = self.cause(port, may_have_committed)?;
        Some(match self {
            Self::NotMigrated(_) if may_have_committed => {
                format!("{cause} {UNKNOWN_COMMIT_ADVICE}")
            }
            Self::NotMigrated(_) => format!("{cause} Reconnect to continue."),
            _ => cause,
        })
    }
}

/// The reason why a session could not be moved to another server.
#[derive(Debug, thiserror::Error)]
pub(super) enum MigrationError {
    #[error("{}", .0.description())]
    Pinned(SessionPinReason),
    #[error("a transaction is open")]
    InTransaction,
    #[error("a command or its response was only partly transferred")]
    PartialTransfer,
    #[error(transparent)]
    NoBackend(#[from] FindBackendError),
    #[error(transparent)]
    Login(#[from] LoginFailure),
    #[error(transparent)]
    MissingState(UnmigratableSessionState),
    #[error("the value of LAST_INSERT_ID() could not be restored")]
    InsertIdNotRestored,
    #[error("a multi-statement command was interrupted")]
    MultiStatementInterrupted,
    #[error(transparent)]
    Prepared(PreparedStatementError),
    /// The ids in a command could not be translated for the current server.
    #[error(transparent)]
    Translation(io::Error),
}

impl MigrationError {
    /// Returns the text for the client. While a commit is in doubt it quotes no network error,
    /// because frameworks resend a statement on phrases such as "reset by peer".
    fn describe(&self, may_have_committed: bool) -> String {
        use LoginFailure::{Check, Connect, Io};
        match self {
            Self::NoBackend(FindBackendError::Gate(_))
            | Self::Login(Check(_) | Connect(_) | Io(_))
                if may_have_committed =>
            {
                "the next server was unreachable or refused the login".to_owned()
            }
            _ => self.to_string(),
        }
    }
}

/// State that a command depends on, but that only the session's previous server had.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum UnmigratableSessionState {
    #[error("COM_CHANGE_USER authenticates with the scramble of a previous server")]
    Scramble,
    #[error("the value of FOUND_ROWS() is not available on the current server")]
    FoundRows,
    #[error("the statement refers to an earlier statement that the current server does not know")]
    Diagnostics,
    #[error("the value of LAST_INSERT_ID() is not available on the current server")]
    InsertId,
    #[error("the statement may depend on a connection id that a previous server assigned")]
    ConnectionId,
}

/// The reason why a prepared statement cannot run on another server than the one that prepared it.
#[derive(Debug, thiserror::Error)]
pub(super) enum PreparedStatementError {
    #[error("a statement was prepared with a different default database or different settings")]
    ContextChanged,
    #[error("a prepared statement received a string for a parameter that was numeric before")]
    ParameterTypeChanged,
    #[error("a parameter value is too long to be sent together with the parameter types")]
    ParameterTooLong,
    #[error(
        "a prepared statement is invalid or has different columns or parameters on the new server"
    )]
    DefinitionChanged,
}

/// The reason why a backend session could not be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoginFailure {
    #[error("the session's password has changed, or this node has not cached it")]
    PasswordNotCached,
    #[error("the session logged in with the authentication plugin {0}")]
    UnsupportedPlugin(String),
    #[error("a login with this account was denied recently")]
    RecentlyDenied,
    #[error(transparent)]
    Check(#[from] LoginCheckError),
    #[error(transparent)]
    AccountChanged(#[from] AccountChange),
    #[error("{}", error_chain(.0))]
    Connect(ConnectError),
    #[error("timed out logging in to the new server")]
    Timeout,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the new server rejected one of the session's settings")]
    SettingRejected,
    #[error(
        "the new server has another default for `{0}`, and the session cannot set its own value"
    )]
    SettingDiffers(&'static str),
}

impl LoginFailure {
    /// Returns whether the login was attempted, and the server denied access.
    pub(super) fn is_denied_by_server(&self) -> bool {
        matches!(self, Self::Connect(error @ ConnectError::Server(_)) if !error.is_retryable())
    }

    /// Returns whether another attempt with the same password may succeed.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::PasswordNotCached | Self::RecentlyDenied | Self::Timeout | Self::Io(_) => true,
            Self::Connect(error) => error.is_retryable(),
            Self::Check(error) => !error.is_refusal(),
            Self::UnsupportedPlugin(_)
            | Self::AccountChanged(_)
            | Self::SettingRejected
            | Self::SettingDiffers(_) => false,
        }
    }
}

/// The reason why no replica can execute a read of a session on the split port.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReplicaReadError {
    #[error("timed out waiting for a replica")]
    Timeout,
    #[error("cannot check replica freshness because this node has just started")]
    NodeStarting,
    #[error("no healthy replica is available")]
    NoReplica,
    #[error(transparent)]
    LocalViews(FreshReadError),
    #[error(transparent)]
    Login(#[from] LoginFailure),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the session's settings require the primary or differ on the replica")]
    SettingsDiffer,
    #[error("node {node} has not yet applied the session's last commit")]
    CommitNotApplied { node: NodeId },
    #[error(transparent)]
    Freshness(#[from] FreshnessRequirementError),
}

impl ReplicaReadError {
    /// Returns whether another replica, or another attempt soon, may succeed.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Login(failure) => failure.is_transient(),
            Self::Timeout
            | Self::NodeStarting
            | Self::NoReplica
            | Self::LocalViews(_)
            | Self::Io(_)
            | Self::SettingsDiffer
            | Self::CommitNotApplied { .. }
            | Self::Freshness(_) => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers threat A52.
    #[test]
    fn unknown_outcome_quotes_no_network_error() {
        let cause = LoginFailure::Io(io::Error::other("Connection reset by peer"));
        let reason = CloseReason::from(MigrationError::Login(cause));
        for may_have_committed in [false, true] {
            let text = reason
                .message(&PortKind::ReadWrite, may_have_committed)
                .unwrap();
            assert_eq!(text.contains("reset by peer"), !may_have_committed);
        }
    }
}
