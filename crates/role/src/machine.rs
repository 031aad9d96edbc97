//! The state of the role state machine and its entry point, [`ReplicationRoleStateMachine::step`].
//!
//! Each submodule implements one concern: handling inputs, demotion, suspending writes, the duties
//! of the Raft leader, leadership transfers, repair and clone, and shutdown.

pub(crate) mod demote;
pub(crate) mod lead;
pub(crate) mod observe;
pub(crate) mod recover;
pub(crate) mod stop;
pub(crate) mod transfer;
pub(crate) mod write_limit;

use quorate_types::{Epoch, LeaderId, NodeId, NodeView, Role, TakeoverRank};

use crate::input::{
    FailoverCandidate, FailoverTimeouts, LastAppliedPrimary, MysqldJob, MysqldJobId, RoleEffect,
    RoleInput, Tick,
};
use crate::machine::lead::PendingProposal;
use crate::machine::transfer::LeadershipTransfer;
use crate::machine::write_limit::RaftLogFullBackpressure;
use crate::phase::MysqldLifecycleState;

/// The state machine that decides the role of one node's mysqld.
///
/// [`Self::step`] calls one function per concern, most of which have their own file. There, a
/// side-effect-free function makes the decision (`next_demotion`, `leadership_claim`, `next_duty`,
/// `next_shutdown_step`), and a separate one carries it out.
#[derive(Clone, Debug)]
pub struct ReplicationRoleStateMachine {
    pub(crate) node: NodeId,
    pub(crate) timing: FailoverTimeouts,
    pub(crate) phase: MysqldLifecycleState,
    /// This node's term as Raft leader, or `None` if it is not the leader.
    pub(crate) leading: Option<LeaderId>,
    pub(crate) applied: LastAppliedPrimary,
    pub(crate) peers: Vec<FailoverCandidate>,
    pub(crate) rank: TakeoverRank,
    /// Whether the server's rows are known to differ from those of the last primary.
    pub(crate) is_marked: bool,
    /// Since when something, such as a full disk, would block this node's commits.
    pub(crate) blocked_since: Option<Tick>,
    pub(crate) replica_healthy: bool,
    /// Until when a leader waits for a replica that has just become unhealthy.
    pub(crate) unhealthy_grace_end: Tick,
    pub(crate) job: Option<(MysqldJobId, MysqldJob)>,
    pub(crate) next_job: MysqldJobId,
    /// The `SetPrimary` proposal that is in flight, if any.
    pub(crate) proposing: Option<PendingProposal>,
    pub(crate) propose_at: Tick,
    pub(crate) transfer: Option<LeadershipTransfer>,
    pub(crate) last_transfer_at: Option<Tick>,
    /// The target node of a requested switchover.
    pub(crate) switchover: Option<NodeId>,
    /// The deadline of a shutdown that is in progress. After it, mysqld is killed.
    pub(crate) shutdown_deadline: Option<Tick>,
    pub(crate) stopped: bool,
    gate_epoch: Option<Epoch>,
    /// The latest epoch that this node considers ended, together with all earlier ones, even if the
    /// Raft log has not ended it yet.
    pub(crate) ended_epoch: Option<Epoch>,
    /// Whether a server that needs a clone is cloned automatically, instead of waiting for an
    /// operator.
    pub(crate) auto_clone: bool,
    pub(crate) write_limit: RaftLogFullBackpressure,
}

impl ReplicationRoleStateMachine {
    #[must_use]
    pub fn new(node: NodeId, timing: FailoverTimeouts, witness: bool) -> Self {
        let phase = if witness {
            MysqldLifecycleState::Witness
        } else {
            MysqldLifecycleState::Repairing {
                retry_at: Tick::ZERO,
                message: NodeView::STARTING.to_owned(),
            }
        };
        Self {
            node,
            timing,
            phase,
            leading: None,
            applied: LastAppliedPrimary::default(),
            peers: Vec::new(),
            rank: TakeoverRank::default(),
            is_marked: false,
            blocked_since: None,
            replica_healthy: false,
            unhealthy_grace_end: Tick::ZERO,
            job: None,
            next_job: MysqldJobId(1),
            proposing: None,
            propose_at: Tick::ZERO,
            transfer: None,
            last_transfer_at: None,
            switchover: None,
            shutdown_deadline: None,
            stopped: false,
            gate_epoch: None,
            ended_epoch: None,
            auto_clone: true,
            write_limit: RaftLogFullBackpressure::default(),
        }
    }

    /// Disables automatic cloning, so that an operator can examine a defective server. A server
    /// that is merely behind or outdated is still cloned.
    pub fn disable_auto_clone(&mut self) {
        self.auto_clone = false;
    }

    /// Processes one input and returns the effects to carry out. The same state, time and input
    /// always produce the same effects.
    pub fn step(&mut self, now: Tick, input: RoleInput) -> Vec<RoleEffect> {
        let mut effects = Vec::new();
        self.observe(now, input, &mut effects);
        // Close the gate and end the old role before starting anything new.
        self.close_gate_if_invalid(&mut effects);
        self.demote(now, &mut effects);
        self.limit_writes(now, &mut effects);
        self.lead(now, &mut effects);
        self.start_recovery_job(now, &mut effects);
        self.stop(now, &mut effects);
        effects
    }

    #[must_use]
    pub fn phase(&self) -> &MysqldLifecycleState {
        &self.phase
    }

    /// Returns whether the node is in a steady state with no pending deadline, so that the driver
    /// may send ticks less often.
    #[must_use]
    pub fn is_steady(&self) -> bool {
        let is_idle = match &self.phase {
            MysqldLifecycleState::Primary { epoch } => self.leading == Some(epoch.0.leader),
            MysqldLifecycleState::Replica | MysqldLifecycleState::Witness => self.leading.is_none(),
            _ => false,
        };
        let has_pending_work = self.job.is_some()
            || self.proposing.is_some()
            || self.transfer.is_some()
            || self.switchover.is_some()
            || self.shutdown_deadline.is_some();
        is_idle && !has_pending_work
    }

    /// Returns the role to show in the status, given whether the leader lease is currently valid.
    #[must_use]
    pub fn role(&self, lease_holds: bool) -> Role {
        match &self.phase {
            MysqldLifecycleState::Replica => Role::Replica,
            MysqldLifecycleState::Promoting { .. } => Role::Promoting,
            MysqldLifecycleState::Primary { .. } | MysqldLifecycleState::Draining { .. }
                if lease_holds && self.gate_epoch.is_some() =>
            {
                Role::Primary
            }
            MysqldLifecycleState::Primary { .. }
            | MysqldLifecycleState::Draining { .. }
            | MysqldLifecycleState::Bypassed { .. } => Role::Fenced,
            MysqldLifecycleState::EndingWrites { .. }
            | MysqldLifecycleState::EndingEpoch { .. }
            | MysqldLifecycleState::Demoting { .. } => Role::Demoting,
            MysqldLifecycleState::MustClone { defect, .. } if self.may_clone(*defect) => {
                Role::Cloning
            }
            MysqldLifecycleState::Repairing { .. } | MysqldLifecycleState::MustClone { .. } => {
                Role::Repairing
            }
            MysqldLifecycleState::Stopping => Role::Down,
            MysqldLifecycleState::Witness => Role::Witness,
        }
    }

    /// Returns a human-readable explanation of why the node is not in its normal role, or an empty
    /// string.
    #[must_use]
    pub fn message(&self) -> &str {
        match &self.phase {
            MysqldLifecycleState::Repairing { message, .. }
            | MysqldLifecycleState::MustClone { message, .. }
            | MysqldLifecycleState::Bypassed {
                reason: message, ..
            } => message,
            _ => "",
        }
    }

    /// Returns whether this epoch has ended for this node, so that nothing may be served or
    /// proposed in it.
    pub(crate) fn has_ended(&self, epoch: Epoch) -> bool {
        self.ended_epoch >= Some(epoch)
            || self.leading != Some(epoch.0.leader)
            || self
                .applied
                .epoch
                .is_none_or(|(current, _)| current != epoch)
    }

    /// Returns whether this node is giving up leadership, either on request or through a transfer
    /// that has begun.
    pub(crate) fn is_stepping_down(&self) -> bool {
        self.is_handover_requested() || self.is_transferring()
    }

    /// Returns whether a switchover or a shutdown was requested.
    pub(crate) fn is_handover_requested(&self) -> bool {
        self.shutdown_deadline.is_some() || self.switchover.is_some()
    }

    /// Opens the gate, unless the epoch has ended or this node is stepping down. No other code
    /// opens it.
    pub(crate) fn open_gate(&mut self, epoch: Epoch, effects: &mut Vec<RoleEffect>) {
        if !self.has_ended(epoch) && !self.is_stepping_down() {
            self.gate_epoch = Some(epoch);
            effects.push(RoleEffect::OpenGate { epoch });
        }
    }

    fn close_gate_if_invalid(&mut self, effects: &mut Vec<RoleEffect>) {
        let Some(epoch) = self.gate_epoch else { return };
        if !self.phase.serves(epoch) || self.has_ended(epoch) || self.is_transferring() {
            self.close_gate(effects);
        }
    }

    pub(crate) fn close_gate(&mut self, effects: &mut Vec<RoleEffect>) {
        if self.gate_epoch.take().is_some() {
            effects.push(RoleEffect::CloseGate);
        }
    }

    pub(crate) fn start_job(&mut self, job: MysqldJob, effects: &mut Vec<RoleEffect>) {
        debug_assert!(self.job.is_none(), "only one job may run at a time");
        let id = self.next_job;
        self.next_job = MysqldJobId(id.0 + 1);
        self.job = Some((id, job));
        effects.push(RoleEffect::Start { id, job });
    }

    pub(crate) fn abort_job(&mut self, effects: &mut Vec<RoleEffect>) {
        if let Some((id, _)) = self.job.take() {
            effects.push(RoleEffect::Abort { id });
        }
    }
}
