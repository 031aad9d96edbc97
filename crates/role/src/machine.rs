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

/// The role machine of one node.
///
/// [`Self::step`] is the table of contents, and most of its calls have a file of their own. There a
/// function that changes nothing decides (`next_demotion`, `claim`, `duty`, `next_ending`), and
/// another one carries the decision out.
#[derive(Clone, Debug)]
pub struct Machine {
    pub(crate) node: NodeId,
    pub(crate) timing: Timing,
    pub(crate) phase: Phase,
    /// The leadership of this node, if it leads.
    pub(crate) leading: Option<LeaderId>,
    pub(crate) applied: Applied,
    pub(crate) peers: Vec<Candidate>,
    /// Of this node's server, once it is known.
    pub(crate) series: Option<Series>,
    /// Whether the server's rows differ from those of the last primary.
    pub(crate) differs: bool,
    pub(crate) lags_behind_peer: bool,
    pub(crate) replica_healthy: bool,
    pub(crate) job: Option<(JobId, Job)>,
    pub(crate) next_job: JobId,
    /// The `SetPrimary` in flight.
    pub(crate) proposing: Option<Proposing>,
    pub(crate) propose_at: Tick,
    pub(crate) transfer: Option<Transfer>,
    pub(crate) last_transfer_at: Option<Tick>,
    /// The node that is to become primary by order.
    pub(crate) switchover: Option<NodeId>,
    /// Deadline of a stopping node. After it the server is stopped by force.
    pub(crate) stop_by: Option<Tick>,
    pub(crate) stopped: bool,
    gate: Option<Epoch>,
    /// Epochs up to this one are over for this node, whatever the log says.
    pub(crate) over: Option<Epoch>,
    /// Whether a server that must be cloned is cloned, or waits for an operator.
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

    /// Leaves a server that must be cloned as it is.
    pub fn stop_instead_of_cloning(&mut self) {
        self.clones = false;
    }

    /// The only mutator: the same state, time and input give the same effects.
    pub fn step(&mut self, now: Tick, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.observe(now, input, &mut effects);
        // What must end ends first; only then is anything begun.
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

    /// Whether nothing that this node waits for has a time soon: its ticks may be further apart.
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

    /// The role to show, given whether the lease holds now.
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

    /// Why the node is not in the role that it should have, for people; else empty.
    #[must_use]
    pub fn message(&self) -> &str {
        match &self.phase {
            Phase::Repairing { message, .. }
            | Phase::MustClone { message, .. }
            | Phase::Bypassed { why: message, .. } => message,
            _ => "",
        }
    }

    /// Whether nothing may be served or proposed in this epoch any more.
    pub(crate) fn is_over(&self, epoch: Epoch) -> bool {
        self.over >= Some(epoch)
            || self.leading != Some(epoch.0.leader)
            || self
                .applied
                .epoch
                .is_none_or(|(current, _)| current != epoch)
    }

    /// Whether this node gives leadership up, by order or because it must.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_ordered() || self.gave_away()
    }

    /// Whether an operator wants another primary, or this process to end.
    pub(crate) fn is_ordered(&self) -> bool {
        self.stop_by.is_some() || self.switchover.is_some()
    }

    /// The gate opens here and nowhere else.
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
        debug_assert!(self.job.is_none(), "one job at a time");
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
