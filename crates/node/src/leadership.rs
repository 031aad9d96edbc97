//! What a node commits while it leads, and the node that leads.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_consensus::{Consensus, ProposalFate};
use quorate_types::{Command, Incarnation, LeaderId, Members, NodeId, Outcome, Standing};
use tokio::time::timeout;

/// How long one step may usually take: it needs a quorum, and that may be gone.
pub(crate) const STEP_MAX: Duration = Duration::from_secs(10);

/// Why this node has no leadership to decide with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LeadError {
    #[error("this node does not lead")]
    NotLeader,
    #[error("no quorum confirms the leader")]
    Unconfirmed,
    #[error("no quorum answered in time")]
    Late,
}

/// Why a command is not known to have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CommitError {
    /// It changed nothing, and never will.
    #[error("another node leads, or the log's rules refuse it")]
    Refused,
    #[error("the leadership ended before its outcome was known")]
    Unknown,
    /// It may still take effect.
    #[error("no quorum answered in time")]
    Late,
}

/// A leadership of this node. What is proposed with it is appended by this leader, or not at all.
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

    /// None while this node does not lead, as far as it knows.
    pub(crate) fn current(consensus: &Consensus) -> Option<Self> {
        let view = consensus.view().borrow().clone();
        let id = view.leader.filter(|_| view.is_leader)?;
        Some(Self::new(consensus, id))
    }

    /// The current one, once this node has applied all that former leaders committed: a decision made
    /// without that might take theirs back.
    pub(crate) async fn obtain(consensus: &Consensus, bound: Duration) -> Result<Self, LeadError> {
        let leadership = Self::current(consensus).ok_or(LeadError::NotLeader)?;
        catch_up(consensus, bound).await?;
        Ok(leadership)
    }

    pub(crate) fn id(&self) -> LeaderId {
        self.id
    }

    /// Commands are appended in the order in which these calls return; each gives the future of its fate,
    /// which has no time limit.
    pub(crate) async fn propose(&self, command: Command) -> BoxFuture<'static, ProposalFate> {
        let fate = self.consensus.propose(self.id, command).await;
        fate.map(|fate| fate.unwrap_or(ProposalFate::Unknown))
            .boxed()
    }

    /// Returns when the command took effect.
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

/// Whether the log may go to this apply level. A member with an older program would stop at the entry; one that is still
/// to come has none yet.
pub(crate) fn all_know(members: &Members, level: u32) -> Result<(), String> {
    let older = members.iter().find(|(_, member)| {
        member.standing != Standing::Removed
            && member.incarnation != Incarnation::default()
            && member.apply_level < level
    });
    match older {
        Some((node, _)) => Err(format!(
            "node {node} runs an older program, which does not know this"
        )),
        None => Ok(()),
    }
}

/// The node that leads, as far as it is known here.
pub(crate) fn leader(consensus: &Consensus) -> Option<NodeId> {
    let leader = consensus.view().borrow().leader;
    leader.map(|leader| leader.node)
}

/// Returns when this node has applied all that was committed before the call, on whatever node.
pub(crate) async fn catch_up(consensus: &Consensus, bound: Duration) -> Result<(), LeadError> {
    match timeout(bound, consensus.barrier()).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err(LeadError::Unconfirmed),
        Err(_) => Err(LeadError::Late),
    }
}
