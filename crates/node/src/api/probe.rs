//! Access to the internal state of a running node, for the simulation's invariant checks.

use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::{AppliedState, Consensus, ProposalOutcome, RaftNodeStatus};
use quorate_proxy::{ClusterWatch, RoleWatch};
use quorate_types::{ClusterView, Command, Epoch};
use tokio::sync::watch;

use crate::core::leadership::LeaderHandle;
use crate::core::serving_state::ClientAdmissionState;

/// A handle for inspecting a running node from outside. The simulation uses it to check invariants.
#[derive(Clone)]
pub struct Probe {
    pub(crate) consensus: Consensus,
    pub(crate) roles: ClientAdmissionState,
}

impl Probe {
    /// Returns this node's current view of the cluster.
    #[must_use]
    pub fn view(&self) -> Arc<ClusterView> {
        self.roles.view().borrow().clone()
    }

    /// Returns the current state of this node's Raft state machine.
    #[must_use]
    pub fn applied_state(&self) -> Arc<AppliedState> {
        self.consensus.applied_state().borrow().clone()
    }

    /// Returns this node's current Raft state, such as the leader and the members.
    #[must_use]
    pub fn raft(&self) -> Arc<RaftNodeStatus> {
        self.consensus.view().borrow().clone()
    }

    /// Proposes an arbitrary command to the Raft log, so that tests can check which commands the
    /// state machine rejects. Returns `None` if this node is not the Raft leader.
    pub async fn propose(&self, command: Command) -> Option<ProposalOutcome> {
        let leadership = LeaderHandle::current(&self.consensus)?;
        Some(leadership.propose(command).await.await)
    }

    /// Returns the epoch in which this node forwards client traffic to its mysqld at time `now`, or
    /// `None` if its gate is closed or its lease has expired. `now` is the node's own
    /// `Net::boot_time`.
    #[must_use]
    pub fn serves(&self, now: Duration) -> Option<Epoch> {
        let open: watch::Receiver<Option<Epoch>> = self.roles.serving_epoch();
        let epoch = (*open.borrow())?;
        self.roles.may_serve(epoch, now).then_some(epoch)
    }
}
