//! The state of the role state machine and its entry point, [`Machine::step`].
//!
//! Each submodule implements one concern: handling inputs, demotion, suspending writes, the duties
//! of the Raft leader, leadership transfers, repair and clone, and shutdown.

pub(crate) mod demote;
pub(crate) mod lead;
pub(crate) mod limit;
pub(crate) mod mend;
pub(crate) mod observe;
pub(crate) mod stop;
pub(crate) mod transfer;

use quorate_types::{Epoch, LeaderId, NodeId, NodeView, Role};

use crate::input::{Applied, Candidate, Effect, Input, Job, JobId, Series, Tick, Timing};
use crate::machine::lead::Proposing;
use crate::machine::limit::Limit;
use crate::machine::transfer::Transfer;
use crate::phase::Phase;

/// The state machine that decides the role of one node's mysqld.
///
/// [`Self::step`] calls one function per concern, most of which have their own file. There, a
/// side-effect-free function makes the decision (`next_demotion`, `leadership_claim`, `next_duty`,
/// `next_shutdown_step`), and a separate one carries it out.
#[derive(Clone, Debug)]
pub struct Machine {
    pub(crate) node: NodeId,
    pub(crate) timing: Timing,
    pub(crate) phase: Phase,
    /// This node's term as Raft leader, or `None` if it is not the leader.
    pub(crate) leading: Option<LeaderId>,
    pub(crate) applied: Applied,
    pub(crate) peers: Vec<Candidate>,
    /// The release series of this node's mysqld, once it is known.
    pub(crate) series: Option<Series>,
    /// Whether the server's rows differ from those of the last primary.
    pub(crate) differs: bool,
    pub(crate) lags_behind_peer: bool,
    pub(crate) replica_healthy: bool,
    pub(crate) job: Option<(JobId, Job)>,
    pub(crate) next_job: JobId,
    /// The `SetPrimary` proposal that is in flight, if any.
    pub(crate) proposing: Option<Proposing>,
    pub(crate) propose_at: Tick,
    pub(crate) transfer: Option<Transfer>,
    pub(crate) last_transfer_at: Option<Tick>,
    /// The target node of a requested switchover.
    pub(crate) switchover: Option<NodeId>,
    /// The deadline of a shutdown that is in progress. After it, mysqld is killed.
    pub(crate) stop_by: Option<Tick>,
    pub(crate) stopped: bool,
    gate: Option<Epoch>,
    /// The latest epoch that this node considers ended, together with all earlier ones, even if the
    /// Raft log has not ended it yet.
    pub(crate) over: Option<Epoch>,
    /// Whether a server that needs a clone is cloned automatically, instead of waiting for an
    /// operator.
    pub(crate) clones: bool,
    pub(crate) limit: Limit,
}

impl Machine {
    #[must_use]
    pub fn new(node: NodeId, timing: Timing, witness: bool) -> Self {
        let phase = if witness {
            Phase::Witness
        } else {
            Phase::Repairing {
                retry_at: Tick::ZERO,
                message: NodeView::STARTING.to_owned(),
            }
        };
        Self {
            node,
            timing,
            phase,
            leading: None,
            applied: Applied::default(),
            peers: Vec::new(),
            series: None,
            differs: false,
            lags_behind_peer: false,
            replica_healthy: false,
            job: None,
            next_job: JobId(1),
            proposing: None,
            propose_at: Tick::ZERO,
            transfer: None,
            last_transfer_at: None,
            switchover: None,
            stop_by: None,
            stopped: false,
            gate: None,
            over: None,
            clones: true,
            limit: Limit::default(),
        }
    }

    /// Disables automatic cloning, so that an operator can examine a defective server. A server
    /// that is merely behind or outdated is still cloned.
    pub fn stop_instead_of_cloning(&mut self) {
        self.clones = false;
    }

    /// Processes one input and returns the effects to carry out. The same state, time and input
    /// always produce the same effects.
    pub fn step(&mut self, now: Tick, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.observe(now, input, &mut effects);
        // Close the gate and end the old role before starting anything new.
        self.guard_gate(&mut effects);
        self.demote(now, &mut effects);
        self.limit_writes(now, &mut effects);
        self.lead(now, &mut effects);
        self.mend(now, &mut effects);
        self.stop(now, &mut effects);
        effects
    }

    #[must_use]
    pub fn phase(&self) -> &Phase {
        &self.phase
    }

    /// Returns whether the node is in a steady state with no pending deadline, so that the driver
    /// may send ticks less often.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let at_rest = match &self.phase {
            Phase::Primary { epoch } => self.leading == Some(epoch.0.leader),
            Phase::Replica | Phase::Witness => self.leading.is_none(),
            _ => false,
        };
        let waits = self.job.is_some()
            || self.proposing.is_some()
            || self.transfer.is_some()
            || self.switchover.is_some()
            || self.stop_by.is_some();
        at_rest && !waits
    }

    /// Returns the role to show in the status, given whether the leader lease is currently valid.
    #[must_use]
    pub fn role(&self, lease_holds: bool) -> Role {
        match &self.phase {
            Phase::Replica => Role::Replica,
            Phase::Promoting { .. } => Role::Promoting,
            Phase::Primary { .. } | Phase::Draining { .. }
                if lease_holds && self.gate.is_some() =>
            {
                Role::Primary
            }
            Phase::Primary { .. } | Phase::Draining { .. } | Phase::Bypassed { .. } => Role::Fenced,
            Phase::EndingWrites { .. } | Phase::EndingEpoch { .. } | Phase::Demoting { .. } => {
                Role::Demoting
            }
            Phase::MustClone { defect, .. } if self.may_clone(*defect) => Role::Cloning,
            Phase::Repairing { .. } | Phase::MustClone { .. } => Role::Repairing,
            Phase::Stopping => Role::Down,
            Phase::Witness => Role::Witness,
        }
    }

    /// Returns a human-readable explanation of why the node is not in its normal role, or an empty
    /// string.
    #[must_use]
    pub fn message(&self) -> &str {
        match &self.phase {
            Phase::Repairing { message, .. }
            | Phase::MustClone { message, .. }
            | Phase::Bypassed { why: message, .. } => message,
            _ => "",
        }
    }

    /// Returns whether this epoch has ended for this node, so that nothing may be served or
    /// proposed in it.
    pub(crate) fn is_over(&self, epoch: Epoch) -> bool {
        self.over >= Some(epoch)
            || self.leading != Some(epoch.0.leader)
            || self
                .applied
                .epoch
                .is_none_or(|(current, _)| current != epoch)
    }

    /// Returns whether this node is giving up leadership, either on request or through a transfer
    /// that has begun.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_ordered() || self.gave_away()
    }

    /// Returns whether a switchover or a shutdown was requested.
    pub(crate) fn is_ordered(&self) -> bool {
        self.stop_by.is_some() || self.switchover.is_some()
    }

    /// Opens the gate, unless the epoch has ended or this node is stepping down. No other code
    /// opens it.
    pub(crate) fn open_gate(&mut self, epoch: Epoch, effects: &mut Vec<Effect>) {
        if !self.is_over(epoch) && !self.is_leaving() {
            self.gate = Some(epoch);
            effects.push(Effect::OpenGate { epoch });
        }
    }

    fn guard_gate(&mut self, effects: &mut Vec<Effect>) {
        let Some(epoch) = self.gate else { return };
        if !self.phase.serves(epoch) || self.is_over(epoch) || self.gave_away() {
            self.close_gate(effects);
        }
    }

    pub(crate) fn close_gate(&mut self, effects: &mut Vec<Effect>) {
        if self.gate.take().is_some() {
            effects.push(Effect::CloseGate);
        }
    }

    pub(crate) fn start(&mut self, job: Job, effects: &mut Vec<Effect>) {
        debug_assert!(self.job.is_none(), "only one job may run at a time");
        let id = self.next_job;
        self.next_job = JobId(id.0 + 1);
        self.job = Some((id, job));
        effects.push(Effect::Start { id, job });
    }

    pub(crate) fn abort(&mut self, effects: &mut Vec<Effect>) {
        if let Some((id, _)) = self.job.take() {
            effects.push(Effect::Abort { id });
        }
    }
}
