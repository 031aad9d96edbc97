//! The reasons why a request to recover a cluster without a usable server is refused.

use quorate_types::{GtidSet, GtidWireError, NodeId};

use crate::core::leadership::{
    CommitError, LeaderLookupError, LeadershipError, MemberVersionTooOldError,
};

/// The reason why the leader has no assessment of a node's server.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FetchRecoveryStatusError {
    #[error("the node's address is unknown")]
    UnknownAddress,
    #[error("the node is unreachable: {message}")]
    Unreachable { message: String },
    #[error("the node did not respond in time")]
    Timeout,
    #[error("the node's Raft directory is not the one that is registered for this member")]
    WrongIncarnation,
    #[error("{0}")]
    InvalidGtidSet(GtidWireError),
}

/// The reason why `quorate recover --accept-errant` or `--force-server` was refused. The `reason` and `obstacle` fields
/// hold text that the node reported.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ErrantGtidRecoveryError {
    #[error(transparent)]
    LeaderLookup(#[from] LeaderLookupError),
    #[error("this node is no longer the Raft leader")]
    NotLeader,
    #[error("the Raft leader cannot reach a quorum")]
    NoQuorum,
    #[error("node {0} is the primary, so the cluster needs no recovery")]
    HasPrimary(NodeId),
    #[error("node {recipient} is being cloned from node {donor}")]
    CloneInProgress { recipient: NodeId, donor: NodeId },
    #[error(transparent)]
    OutdatedMember(#[from] MemberVersionTooOldError),
    #[error(
        "node {node}'s server is still usable ({reason}); servers that need a clone will be \
         cloned from it automatically"
    )]
    UsableServer { node: NodeId, reason: String },
    #[error(
        "node {node}'s server may still turn out to be usable ({reason}); wait for it, or \
         pass --no-wait"
    )]
    RepairingServer { node: NodeId, reason: String },
    #[error(
        "node {node}'s server may still turn out to be usable ({cause}); wait for it, or \
         pass --no-wait"
    )]
    UnassessedServer {
        node: NodeId,
        cause: FetchRecoveryStatusError,
    },
    #[error(
        "node {node} is not a member with a MySQL server; choose one of these nodes: {}",
        join_nodes(.candidates)
    )]
    ChosenHasNoServer {
        node: NodeId,
        candidates: Vec<NodeId>,
    },
    #[error("node {node} cannot be chosen: {cause}")]
    ChosenUnassessed {
        node: NodeId,
        cause: FetchRecoveryStatusError,
    },
    #[error("node {node} cannot be chosen: {obstacle} ({reason})")]
    ChosenUnfit {
        node: NodeId,
        obstacle: String,
        reason: String,
    },
    #[error("node {0}'s server is unreachable")]
    ChosenUnreachable(NodeId),
    #[error(
        "node {node} cannot be chosen: its server is missing accepted transactions ({missing})"
    )]
    ChosenIncomplete { node: NodeId, missing: GtidSet },
    #[error("node {0} is still repairing its server: wait for the result")]
    ChosenRepairing(NodeId),
    #[error("node {0}'s server has no errant transactions to accept")]
    NoErrantTransactions(NodeId),
    #[error(
        "the GTID set of node {0}'s server has changed since it was shown; run the command again"
    )]
    GtidSetChanged(NodeId),
    #[error(
        "node {0} did not start the forced recovery: check its status, and that it runs this version"
    )]
    ForceNotStarted(NodeId),
    #[error(
        "the cluster state changed in the meantime, and nothing was accepted; run the command again"
    )]
    StateChanged,
    #[error(
        "the outcome of the request is unknown; run the command again to check whether the \
         transactions were accepted"
    )]
    OutcomeUnknown,
}

impl From<LeadershipError> for ErrantGtidRecoveryError {
    fn from(error: LeadershipError) -> Self {
        match error {
            LeadershipError::NotLeader => Self::NotLeader,
            LeadershipError::Unconfirmed | LeadershipError::Timeout => Self::NoQuorum,
        }
    }
}

impl From<CommitError> for ErrantGtidRecoveryError {
    fn from(error: CommitError) -> Self {
        match error {
            CommitError::Refused => Self::StateChanged,
            CommitError::Unknown | CommitError::Timeout => Self::OutcomeUnknown,
        }
    }
}

fn join_nodes(nodes: &[NodeId]) -> String {
    let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    nodes.join(", ")
}
