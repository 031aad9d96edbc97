//! Wraps the production role state machine: interns its states as integers, and caches its
//! transitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_role::{
    CloneRequiredReason, FailoverCandidate, FailoverTimeouts, LastAppliedPrimary,
    MysqldHealthEvent, MysqldJobId, MysqldJobResult, MysqldLifecycleState, ProposalResult,
    ReplicationRoleStateMachine, RoleEffect, RoleInput, Tick,
};
use quorate_types::{Epoch, LeaderId, LogId, NodeId, TakeoverRank};

/// An input of the role state machine, without job ids and human-readable messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ModelStateMachineInput {
    Tick,
    Leading(Option<LeaderId>),
    Applied(Option<LogId>, Option<(Epoch, NodeId)>),
    /// The `SetPrimary` entry that this node proposed was applied, with this log id.
    Proposed(LogId),
    Refused(LeaderId),
    JobDone,
    JobFailed,
    MustClone,
    CaptureStopped(Epoch),
    Exited,
    Errant,
    /// Bit sets of the healthy peers, and of those among them that are fully caught up.
    Peers(u8, u8),
    Switchover(u8),
}

/// An interned state of the role state machine.
struct InternedRoleState {
    machine: ReplicationRoleStateMachine,
    /// Id of the running job. States that differ only in their job ids are interned as one.
    job: Option<MysqldJobId>,
}

/// The interned states and cached transitions of the role state machine.
pub(super) struct StateTransitionCache {
    states: Vec<InternedRoleState>,
    ids_by_text: BTreeMap<String, u32>,
    transitions: BTreeMap<(u32, ModelStateMachineInput), RoleTransition>,
}

/// The id of the next state, and the effects that the transition emits.
type RoleTransition = (u32, Arc<[RoleEffect]>);

/// The constant current time. All timeouts are zero, so a timer can fire immediately or after any
/// number of other steps.
const NOW: Tick = Duration::ZERO;

const ZERO_TIMING: FailoverTimeouts = FailoverTimeouts {
    lease: Duration::ZERO,
    transfer_interval: Duration::ZERO,
    serverless_transfer_interval: Duration::ZERO,
    repair_retry: Duration::ZERO,
    clone_retry: Duration::ZERO,
    promotion_stall: Duration::ZERO,
    unhealthy_grace: Duration::ZERO,
    write_limit_retry: Duration::ZERO,
    proposal_retry: Duration::ZERO,
    shutdown_timeout: Duration::ZERO,
    epoch_end_timeout: Duration::ZERO,
};

impl StateTransitionCache {
    pub(super) fn new() -> Self {
        Self {
            states: Vec::new(),
            ids_by_text: BTreeMap::new(),
            transitions: BTreeMap::new(),
        }
    }

    /// Returns the id of the initial role state of a node that has just started.
    pub(super) fn initial(&mut self, node: usize) -> u32 {
        let machine = ReplicationRoleStateMachine::new(NodeId(node as u64 + 1), ZERO_TIMING, false);
        self.intern(machine, None)
    }

    pub(super) fn phase(&self, machine: u32) -> &MysqldLifecycleState {
        self.states[machine as usize].machine.phase()
    }

    pub(super) fn step(&mut self, from: u32, input: ModelStateMachineInput) -> RoleTransition {
        if let Some(cached) = self.transitions.get(&(from, input)) {
            return cached.clone();
        }
        let cached = &self.states[from as usize];
        let (mut machine, mut job) = (cached.machine.clone(), cached.job);
        let effects = machine.step(NOW, to_machine_input(input, job));
        if matches!(
            input,
            ModelStateMachineInput::JobDone
                | ModelStateMachineInput::JobFailed
                | ModelStateMachineInput::MustClone
        ) {
            job = None;
        }
        for effect in &effects {
            match effect {
                RoleEffect::Start { id, .. } => job = Some(*id),
                RoleEffect::Abort { .. } => job = None,
                _ => {}
            }
        }
        let to = self.intern(machine, job);
        let transition = (to, Arc::from(effects));
        self.transitions.insert((from, input), transition.clone());
        transition
    }

    fn intern(&mut self, machine: ReplicationRoleStateMachine, job: Option<MysqldJobId>) -> u32 {
        let text = normalize(&format!("{machine:?}"));
        let next = u32::try_from(self.states.len()).expect("the number of role states fits in u32");
        let id = *self.ids_by_text.entry(text).or_insert(next);
        if id == next {
            self.states.push(InternedRoleState { machine, job });
        }
        id
    }
}

/// Normalizes the `Debug` text of a role state machine by removing details that do not affect its
/// behavior: human-readable messages, and job ids other than 1, which means that no job has started
/// yet.
///
/// The patterns below must match the type and field names in `quorate-role`.
fn normalize(text: &str) -> String {
    let mut rest = text;
    let mut normalized = String::with_capacity(text.len());
    while let Some(at) = ["MysqldJobId(", "message: \"", "reason: \""]
        .iter()
        .filter_map(|pattern| rest.find(pattern).map(|at| at + pattern.len()))
        .min()
    {
        let (before, after) = rest.split_at(at);
        normalized.push_str(before);
        if before.ends_with("MysqldJobId(") {
            let end = after.find(')').unwrap_or(0);
            normalized.push_str(if &after[..end] == "1" { "1" } else { "n" });
            rest = &after[end..];
        } else {
            rest = &after[after.find('"').unwrap_or(0)..];
        }
    }
    normalized + rest
}

/// Converts a model input to an input of the production state machine.
fn to_machine_input(input: ModelStateMachineInput, job: Option<MysqldJobId>) -> RoleInput {
    let done = |result| RoleInput::JobDone {
        // No real job has id 0.
        id: job.unwrap_or(MysqldJobId(0)),
        result,
    };
    match input {
        ModelStateMachineInput::Tick => RoleInput::Tick,
        ModelStateMachineInput::Leading(leading) => RoleInput::Raft { leading },
        ModelStateMachineInput::Applied(set_primary, epoch) => {
            RoleInput::Applied(LastAppliedPrimary { set_primary, epoch })
        }
        ModelStateMachineInput::Proposed(id) => RoleInput::Proposed {
            leader: id.leader,
            result: ProposalResult::Applied(id),
        },
        ModelStateMachineInput::Refused(leader) => RoleInput::Proposed {
            leader,
            result: ProposalResult::Refused,
        },
        ModelStateMachineInput::JobDone => done(MysqldJobResult::Done),
        ModelStateMachineInput::JobFailed => done(MysqldJobResult::Failed(String::new())),
        ModelStateMachineInput::MustClone => done(MysqldJobResult::MustClone(
            CloneRequiredReason::Damaged,
            String::new(),
        )),
        ModelStateMachineInput::CaptureStopped(epoch) => RoleInput::CaptureStopped { epoch },
        ModelStateMachineInput::Exited => RoleInput::Server(MysqldHealthEvent::Exited),
        ModelStateMachineInput::Errant => {
            RoleInput::NeedsClone(CloneRequiredReason::Errant, String::new())
        }
        ModelStateMachineInput::Peers(healthy, caught_up) => {
            let peer = |node: u8| FailoverCandidate {
                node: NodeId(u64::from(node) + 1),
                healthy: true,
                rank: TakeoverRank {
                    backlog: u64::from(caught_up >> node & 1 == 0),
                    ..TakeoverRank::default()
                },
            };
            let healthy = (0..8).filter(|node| healthy >> node & 1 == 1);
            RoleInput::Ranks {
                own: TakeoverRank::default(),
                peers: healthy.map(peer).collect(),
            }
        }
        ModelStateMachineInput::Switchover(to) => RoleInput::Switchover {
            to: NodeId(u64::from(to) + 1),
        },
    }
}
