//! The errors of session migration and of the split port's replica sessions. Each message includes
//! its cause, because clients receive it as is.

use std::io;

use quorate_mysql_wire::ConnectError;
use quorate_types::{NodeId, error_chain};

use crate::LoginCheckError;
use crate::backend::error::FindBackendError;
use crate::fresh::error::{FreshReadError, FreshnessError};
use crate::sql::pin_reason::PinReason;

/// The reason why a session could not be moved to another server.
#[derive(Debug, thiserror::Error)]
pub(super) enum MigrationError {
    #[error("{}", .0.description())]
    Pinned(PinReason),
    #[error("a command or its response was only partly transferred")]
    PartialTransfer,
    #[error(transparent)]
    NoBackend(#[from] FindBackendError),
    #[error(transparent)]
    Login(#[from] LoginFailure),
}

/// The reason why a backend session could not be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoginFailure {
    #[error("this node has not cached the account's password")]
    PasswordNotCached,
    #[error("a login with this account was denied recently")]
    RecentlyDenied,
    #[error(transparent)]
    Check(#[from] LoginCheckError),
    #[error("{}", error_chain(.0))]
    Connect(ConnectError),
    #[error("timed out logging in to the new server")]
    Timeout,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the new server rejected one of the session's settings")]
    SettingRejected,
}

impl LoginFailure {
    /// Returns whether the server denies the login, in which case another cached password may work.
    pub(super) fn is_denied(&self) -> bool {
        match self {
            Self::Check(LoginCheckError::Refused(_)) => true,
            Self::Connect(error @ ConnectError::Server(_)) => !error.is_retryable(),
            _ => false,
        }
    }

    /// Returns whether another attempt with the same password may succeed.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::PasswordNotCached
            | Self::RecentlyDenied
            | Self::Check(LoginCheckError::Inconclusive(_))
            | Self::Timeout
            | Self::Io(_) => true,
            Self::Connect(error) => error.is_retryable(),
            Self::Check(LoginCheckError::Refused(_)) | Self::SettingRejected => false,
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
    #[error("the replica rejected one of the session's settings")]
    SettingRejected,
    #[error("the session's settings require the primary or differ on the replica")]
    SettingsDiffer,
    #[error("node {node} has not yet applied the session's last commit")]
    CommitNotApplied { node: NodeId },
    #[error(transparent)]
    Freshness(#[from] FreshnessError),
}

impl ReplicaReadError {
    /// Returns whether another replica, or another attempt soon, may succeed.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Login(failure) => failure.is_transient(),
            Self::SettingRejected => false,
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
