//! The handles with which the core changes the Raft log and the role of mysqld, and the narrower ones for features.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::{
    AcceptedTransactionReader, AppliedState, Consensus, RaftDirIntegrity, RaftNodeStatus,
};
use quorate_replication::SemiSyncAckDelay;
use quorate_role::{CloneRequiredReason, MysqldHealthEvent, RoleInput};
use quorate_types::{Epoch, LogId, LogIndex, NodeId, ReadIndexError};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// The capacity of role control's input channel. Role control handles inputs as fast as they arrive.
const CONTROL_INPUT_CAPACITY: usize = 256;

/// The handles that can propose entries, command role control and hold back commits. The wiring passes one to a feature
/// only if the feature needs it.
#[derive(Clone)]
pub(crate) struct CoreHandles {
    pub(crate) consensus: Consensus,
    /// The input channel of role control, the state machine that decides the role of mysqld.
    pub(crate) control_inputs: mpsc::Sender<RoleInput>,
    pub(crate) ack_delay: SemiSyncAckDelay,
}

impl CoreHandles {
    /// Also returns the receiver for role control.
    pub(crate) fn new(consensus: Consensus) -> (Self, mpsc::Receiver<RoleInput>) {
        let (control_inputs, inputs) = mpsc::channel(CONTROL_INPUT_CAPACITY);
        let handles = Self {
            consensus,
            control_inputs,
            ack_delay: SemiSyncAckDelay::default(),
        };
        (handles, inputs)
    }

    pub(crate) fn reader(&self) -> RaftReader {
        RaftReader(self.consensus.clone())
    }

    pub(crate) fn requests(&self) -> RoleRequests {
        RoleRequests(self.control_inputs.clone())
    }

    pub(crate) fn sealed(&self) -> SealedHandles {
        SealedHandles(self.clone())
    }
}

/// [`CoreHandles`] that only the core can open.
pub(crate) struct SealedHandles(pub(super) CoreHandles);

/// Read-only access to Raft. [`Consensus`] documents the methods.
#[derive(Clone)]
pub(crate) struct RaftReader(pub(super) Consensus);

impl RaftReader {
    pub(crate) fn view(&self) -> watch::Receiver<Arc<RaftNodeStatus>> {
        self.0.view()
    }

    pub(crate) fn applied(&self) -> watch::Receiver<LogIndex> {
        self.0.applied()
    }

    pub(crate) fn applied_state(&self) -> watch::Receiver<Arc<AppliedState>> {
        self.0.applied_state()
    }

    pub(crate) fn last_set_primary(&self) -> watch::Receiver<Option<LogId>> {
        self.0.last_set_primary()
    }

    pub(crate) fn accepted_log(&self) -> AcceptedTransactionReader {
        self.0.accepted_log()
    }

    pub(crate) async fn barrier(&self) -> Result<LogIndex, ReadIndexError> {
        self.0.barrier().await
    }

    pub(crate) fn acked_heartbeats(&self) -> BTreeMap<NodeId, Duration> {
        self.0.lease().acked_heartbeats()
    }

    pub(crate) fn last_heartbeat(&self, leader: NodeId) -> Option<Instant> {
        self.0.last_heartbeat(leader)
    }

    pub(crate) fn is_peer_rejected(&self, node: NodeId) -> bool {
        self.0.is_peer_rejected(node)
    }

    pub(crate) fn is_in_vote_delay(&self) -> bool {
        self.0.is_in_vote_delay()
    }

    pub(crate) fn raft_dir_state(&self) -> RaftDirIntegrity {
        self.0.raft_dir_state()
    }
}

/// The requests that features may make to role control. Each is dropped if the node has stopped.
pub(crate) struct RoleRequests(mpsc::Sender<RoleInput>);

impl RoleRequests {
    /// Asks for a clone of a server whose rows differ. Also dropped if the queue is full, so the caller must repeat it.
    pub(crate) fn clone_marked_server(&self, reason: String) {
        let _ = self
            .0
            .try_send(RoleInput::NeedsClone(CloneRequiredReason::Marked, reason));
    }

    pub(crate) async fn restart_in_new_time_zone(&self) {
        let _ = self
            .0
            .send(RoleInput::Server(MysqldHealthEvent::TimeZoneMismatch))
            .await;
    }

    pub(crate) async fn end_epoch_after_interrupted_cutover(&self, epoch: Epoch) {
        let _ = self.0.send(RoleInput::CutoverInterrupted { epoch }).await;
    }
}
