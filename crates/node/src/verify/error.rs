//! The reasons why a step of a consistency check fails.

use std::io;
use std::time::Duration;

use quorate_mysqld::{AdminSessionError, Version, VersionError};
use quorate_types::{GtidWireError, LogReadError};

use crate::core::server::connector::ServerAccessError;

/// The error for a step that only the serving primary may run.
#[derive(Debug, thiserror::Error)]
#[error("this node is no longer the primary")]
pub(super) struct NotPrimaryError;

/// An error in a request to this node's mysqld that has a time limit.
#[derive(Debug, thiserror::Error)]
pub(super) enum ServerQueryError {
    #[error(transparent)]
    Connect(#[from] ServerAccessError),
    #[error(transparent)]
    Query(#[from] AdminSessionError),
    #[error("timed out waiting for mysqld to respond")]
    Timeout,
}

/// The reason why an open snapshot yielded no checksum.
#[derive(Debug, thiserror::Error)]
pub(super) enum ChecksumError {
    #[error("failed to create the file that records running comparisons: {0}")]
    FlagFile(io::Error),
    #[error("reading the table took longer than {} s (verify.table_max_s)", .0.as_secs())]
    Timeout(Duration),
    #[error("the primary changed during the comparison")]
    PrimaryChanged,
    #[error("the comparison was aborted because another statement was waiting for a table lock")]
    BlocksStatement,
    #[error(transparent)]
    Read(#[from] AdminSessionError),
    #[error(transparent)]
    Monitor(ServerQueryError),
}

/// The reason why this replica cannot serve the primary's checksum request.
#[derive(Debug, thiserror::Error)]
pub(super) enum ServeChecksumError {
    #[error("the replica is already running the maximum number of comparisons")]
    Busy,
    #[error("{0}")]
    InvalidGtidSet(GtidWireError),
    #[error("the checksum request has no epoch")]
    NoEpoch,
    #[error("{0}")]
    PrimaryVersion(VersionError),
    #[error(
        "the replica runs MySQL {replica} and the primary runs {primary}; checksums are not \
         comparable between release series"
    )]
    OtherSeries { replica: Version, primary: Version },
    #[error("the replica is lagging, and did not execute the primary's transactions in time")]
    Lagging,
    #[error("the primary did not send the position of its snapshot")]
    NoRequest,
    #[error("the replica did not stop at the position of the primary's snapshot")]
    OtherPosition,
    #[error("the replica is in a different epoch than the primary that requested the comparison")]
    OtherEpoch,
    #[error(transparent)]
    Server(#[from] ServerQueryError),
    #[error(transparent)]
    Checksum(#[from] ChecksumError),
}

/// The reason why the primary received no checksum from a replica.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReplicaChecksumError {
    #[error("the primary does not know the node's address")]
    UnknownAddress,
    #[error("the node did not respond")]
    NoResponse,
    #[error("the replica is lagging, and did not take its snapshot in time")]
    SnapshotTimeout,
    #[error("the comparison timed out")]
    ChecksumTimeout,
    #[error("{message}")]
    Rpc { message: String },
}

impl From<tonic::Status> for ReplicaChecksumError {
    fn from(status: tonic::Status) -> Self {
        let message = status.message().to_owned();
        Self::Rpc { message }
    }
}

/// The reason why the primary could not compare a table with any replica.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadTableError {
    #[error(transparent)]
    NotPrimary(#[from] NotPrimaryError),
    #[error("the primary changed during the comparison")]
    PrimaryChanged,
    #[error(transparent)]
    Connect(#[from] ServerQueryError),
    #[error(transparent)]
    Query(#[from] AdminSessionError),
    #[error("timed out taking a snapshot on the primary")]
    SnapshotTimeout,
    #[error("a commit on the primary took too long to finish")]
    CommitInProgress,
    #[error("the primary could not compute its checksum")]
    Checksum(#[from] ChecksumError),
}

/// The reason why an iteration of the check after DDL was postponed.
#[derive(Debug, thiserror::Error)]
pub(super) enum PostDdlConsistencyCheckError {
    #[error(transparent)]
    NotPrimary(#[from] NotPrimaryError),
    #[error(transparent)]
    ScanLog(#[from] LogReadError),
    #[error(transparent)]
    Server(#[from] ServerQueryError),
    #[error("the primary's mysqld has not executed the statement yet")]
    NotExecuted,
}
