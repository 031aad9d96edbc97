//! Helpers for proposing commands as the Raft leader, and for finding the current leader.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_consensus::{Consensus, ProposalOutcome};
use quorate_types::{ApplyOutcome, Command, LeaderId, Members, NodeId};
use tokio::time::timeout;

use crate::core::handles::RaftReader;

/// The default timeout for one step of a leader's operation. Each step needs a quorum, which may be
/// lost.
pub(crate) const LEADER_STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why this node cannot act as the Raft leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LeadershipError {
    #[error("this node is not the Raft leader")]
    NotLeader,
    #[error("failed to confirm the Raft leader with a quorum")]
    Unconfirmed,
    #[error("timed out waiting for a quorum")]
    Timeout,
}

/// The reason why a proposed command is not known to have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CommitError {
    /// The command had no effect, and never will.
    #[error(
        "the command was rejected: another node is the Raft leader, or the current cluster \
         state does not allow it"
    )]
    Refused,
    #[error("this node lost Raft leadership before the outcome of the command was known")]
    Unknown,
    /// The command may still take effect.
    #[error("timed out waiting for a quorum")]
    Timeout,
}

/// The reason why a request cannot be passed to the Raft leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LeaderLookupError {
    #[error("there is currently no Raft leader")]
    NoLeader,
    #[error("the address of the Raft leader, node {0}, is unknown")]
    UnknownAddress(NodeId),
    #[error("the leader changed")]
    Changed,
}

/// The error for an operation that the binary of a member does not support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "node {node} runs an older version of Quorate that does not support this operation; \
     upgrade it first"
)]
pub(crate) struct MemberVersionTooOldError {
    pub(crate) node: NodeId,
}

/// A handle for one term in which this node is the Raft leader. A command proposed through it is
/// appended in that term or not at all.
#[derive(Clone)]
pub(crate) struct LeaderHandle {
    consensus: Consensus,
    id: LeaderId,
}

impl LeaderHandle {
    pub(crate) fn new(consensus: &Consensus, id: LeaderId) -> Self {
        Self {
            consensus: consensus.clone(),
            id,
        }
    }

    /// Returns the handle for the current term, or `None` if this node does not consider itself the
    /// leader.
    pub(crate) fn current(consensus: &Consensus) -> Option<Self> {
        let view = consensus.view().borrow().clone();
        let id = view.leader.filter(|_| view.is_leader)?;
        Some(Self::new(consensus, id))
    }

    /// Returns the handle for the current term, after this node has applied everything that earlier
    /// leaders committed. A decision based on older state could undo theirs.
    pub(crate) async fn obtain(
        consensus: &Consensus,
        time_limit: Duration,
    ) -> Result<Self, LeadershipError> {
        let leadership = Self::current(consensus).ok_or(LeadershipError::NotLeader)?;
        apply_committed(&RaftReader(consensus.clone()), time_limit).await?;
        Ok(leadership)
    }

    pub(crate) fn id(&self) -> LeaderId {
        self.id
    }

    /// Proposes `command`, and returns a future for its outcome, which has no timeout. Commands are
    /// appended in the order in which these calls return.
    pub(crate) async fn propose(&self, command: Command) -> BoxFuture<'static, ProposalOutcome> {
        let outcome = self.consensus.propose(self.id, command).await;
        outcome
            .map(|outcome| outcome.unwrap_or(ProposalOutcome::Unknown))
            .boxed()
    }

    /// Proposes `command`, and waits at most `time_limit` for it to take effect.
    pub(crate) async fn commit(
        &self,
        command: Command,
        time_limit: Duration,
    ) -> Result<(), CommitError> {
        let outcome = async { self.propose(command).await.await };
        match timeout(time_limit, outcome).await {
            Ok(ProposalOutcome::Applied {
                outcome: ApplyOutcome::Done,
                ..
            }) => Ok(()),
            Ok(ProposalOutcome::Applied { .. } | ProposalOutcome::Refused) => {
                Err(CommitError::Refused)
            }
            Ok(ProposalOutcome::Unknown) => Err(CommitError::Unknown),
            Err(_) => Err(CommitError::Timeout),
        }
    }
}

/// Checks that every member supports apply level `level`. A member with an older binary would stop
/// at the first entry of that level. Members that have not joined yet are ignored.
pub(crate) fn require_apply_level(
    members: &Members,
    level: u32,
) -> Result<(), MemberVersionTooOldError> {
    let older = members.iter().find(|(_, member)| !member.supports(level));
    match older {
        Some((node, _)) => Err(MemberVersionTooOldError { node: *node }),
        None => Ok(()),
    }
}

/// Returns the Raft leader as known to this node.
pub(crate) fn current_leader(raft: &RaftReader) -> Option<NodeId> {
    let leader = raft.view().borrow().leader;
    leader.map(|leader| leader.node)
}

/// Waits at most `time_limit` until this node has applied everything that any node committed before the
/// call.
pub(crate) async fn apply_committed(
    raft: &RaftReader,
    time_limit: Duration,
) -> Result<(), LeadershipError> {
    match timeout(time_limit, raft.barrier()).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err(LeadershipError::Unconfirmed),
        Err(_) => Err(LeadershipError::Timeout),
    }
}
