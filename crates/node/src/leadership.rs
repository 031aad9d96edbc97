//! Helpers for proposing commands as the Raft leader, and for finding the current leader.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_consensus::{Consensus, ProposalFate};
use quorate_types::{Command, Incarnation, LeaderId, Members, NodeId, Outcome, Standing};
use tokio::time::timeout;

/// The default timeout for one step of a leader's operation. Each step needs a quorum, which may be
/// lost.
pub(crate) const STEP_MAX: Duration = Duration::from_secs(10);

/// The reason why this node cannot act as the Raft leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LeadError {
    #[error("this node is not the Raft leader")]
    NotLeader,
    #[error("failed to confirm the Raft leader with a quorum")]
    Unconfirmed,
    #[error("timed out waiting for a quorum")]
    Late,
}

/// The reason why a proposed command is not known to have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CommitError {
    /// The command had no effect, and never will.
    #[error("the command was rejected: another node is the Raft leader, or the current cluster \
         state does not allow it")]
    Refused,
    #[error("this node lost Raft leadership before the outcome of the command was known")]
    Unknown,
    /// The command may still take effect.
    #[error("timed out waiting for a quorum")]
    Late,
}

/// A handle for one term in which this node is the Raft leader. A command proposed through it is
/// appended in that term or not at all.
#[derive(Clone)]
pub(crate) struct Leadership {
    consensus: Consensus,
    id: LeaderId,
}

impl Leadership {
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
    pub(crate) async fn obtain(consensus: &Consensus, bound: Duration) -> Result<Self, LeadError> {
        let leadership = Self::current(consensus).ok_or(LeadError::NotLeader)?;
        catch_up(consensus, bound).await?;
        Ok(leadership)
    }

    pub(crate) fn id(&self) -> LeaderId {
        self.id
    }

    /// Proposes `command`, and returns a future for its outcome, which has no timeout. Commands are
    /// appended in the order in which these calls return.
    pub(crate) async fn propose(&self, command: Command) -> BoxFuture<'static, ProposalFate> {
        let fate = self.consensus.propose(self.id, command).await;
        fate.map(|fate| fate.unwrap_or(ProposalFate::Unknown))
            .boxed()
    }

    /// Proposes `command`, and waits at most `bound` for it to take effect.
    pub(crate) async fn commit(
        &self,
        command: Command,
        bound: Duration,
    ) -> Result<(), CommitError> {
        let fate = async { self.propose(command).await.await };
        match timeout(bound, fate).await {
            Ok(ProposalFate::Applied {
                outcome: Outcome::Done,
                ..
            }) => Ok(()),
            Ok(ProposalFate::Applied { .. } | ProposalFate::Refused) => Err(CommitError::Refused),
            Ok(ProposalFate::Unknown) => Err(CommitError::Unknown),
            Err(_) => Err(CommitError::Late),
        }
    }
}

/// Checks that every member supports apply level `level`. A member with an older binary would stop
/// at the first entry of that level. Members that have not joined yet are ignored.
pub(crate) fn all_know(members: &Members, level: u32) -> Result<(), String> {
    let older = members.iter().find(|(_, member)| {
        member.standing != Standing::Removed
            && member.incarnation != Incarnation::default()
            && member.apply_level < level
    });
    match older {
        Some((node, _)) => Err(format!(
            "node {node} runs an older version of Quorate that does not support this operation; \
             upgrade it first"
        )),
        None => Ok(()),
    }
}

/// Returns the Raft leader as known to this node.
pub(crate) fn leader(consensus: &Consensus) -> Option<NodeId> {
    let leader = consensus.view().borrow().leader;
    leader.map(|leader| leader.node)
}

/// Waits at most `bound` until this node has applied everything that any node committed before the
/// call.
pub(crate) async fn catch_up(consensus: &Consensus, bound: Duration) -> Result<(), LeadError> {
    match timeout(bound, consensus.barrier()).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err(LeadError::Unconfirmed),
        Err(_) => Err(LeadError::Late),
    }
}
