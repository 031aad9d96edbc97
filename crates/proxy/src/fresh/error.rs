//! The errors of fresh reads. Each message includes its cause, because clients receive it as is.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::{NodeId, ParseFreshnessError, error_chain};

/// The reason why a request to a [`FreshReadSource`](crate::FreshReadSource) failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum FreshReadError {
    #[error("this node is shutting down")]
    ShuttingDown,
    #[error("no majority is reachable, or node {node} is lagging")]
    NoResponse { node: NodeId },
    #[error("timed out waiting for a majority of the cluster")]
    MajorityTimeout,
    /// Raft did not provide a read index. The cause's type belongs to a crate that the proxy does
    /// not depend on.
    #[error("{}", error_chain(.0))]
    ReadIndex(Arc<dyn Error + Send + Sync>),
    #[error("the address of node {node} is unknown")]
    UnknownAddress { node: NodeId },
    /// The request to another node failed with a gRPC status that has this message.
    #[error("node {node}: {message}")]
    Peer { node: NodeId, message: String },
    #[error("node {node} lags behind the Raft log")]
    LogLag { node: NodeId },
    /// Connecting to or querying the local mysqld failed. The cause's type belongs to a crate that
    /// the proxy does not depend on.
    #[error("{}", error_chain(.0))]
    Mysqld(Arc<dyn Error + Send + Sync>),
    #[error("mysqld is not responding")]
    MysqldTimeout,
    #[error("mysqld on node {node} has replication lag")]
    ReplicationLag { node: NodeId },
    #[error("the node has not yet loaded the view definitions from mysqld")]
    ViewsNotLoaded,
    #[error("node {node} does not report its views")]
    ViewsNotReported { node: NodeId },
}

/// The reason why a session's freshness requirement cannot be met.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum FreshnessRequirementError {
    #[error("connection attribute quorate_read: {0}")]
    InvalidAttribute(ParseFreshnessError),
    #[error("replica did not reach the requested read freshness within {max_wait:?}: {last_error}")]
    Timeout {
        max_wait: Duration,
        last_error: FreshReadError,
    },
}
