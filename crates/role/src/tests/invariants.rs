//! A property test: the invariants of the role state machine hold for any sequence of inputs.

use proptest::prelude::*;

use super::*;

fn choice_strategy() -> impl Strategy<Value = RandomEvent> {
    prop_oneof![
        4 => (0..400u64).prop_map(RandomEvent::Wait),
        2 => Just(RandomEvent::Lead),
        1 => Just(RandomEvent::Follow),
        1 => Just(RandomEvent::NoLeader),
        6 => any::<bool>().prop_map(RandomEvent::Propose),
        6 => Just(RandomEvent::JobDone),
        2 => Just(RandomEvent::JobFailed),
        1 => Just(RandomEvent::CaptureStopped),
        1 => Just(RandomEvent::Exited),
        1 => Just(RandomEvent::Errant),
        1 => Just(RandomEvent::Bypassed),
        1 => any::<bool>().prop_map(RandomEvent::Health),
        1 => any::<bool>().prop_map(RandomEvent::Peers),
        1 => Just(RandomEvent::Switchover),
        1 => Just(RandomEvent::OtherLeaderEntry),
        1 => any::<bool>().prop_map(RandomEvent::LogFull),
    ]
}

#[derive(Clone, Debug)]
enum RandomEvent {
    Wait(u64),
    Lead,
    Follow,
    NoLeader,
    Propose(bool),
    JobDone,
    JobFailed,
    CaptureStopped,
    Exited,
    Errant,
    Bypassed,
    Health(bool),
    Peers(bool),
    Switchover,
    OtherLeaderEntry,
    LogFull(bool),
}

/// Checks the machine's invariants against its effects, for any sequence of inputs.
#[derive(Default)]
struct InvariantChecker {
    gate: Option<Epoch>,
    job: Option<MysqldJobId>,
    transferred: Option<LeaderId>,
    proposal: Option<(LeaderId, Option<NodeId>)>,
}

impl InvariantChecker {
    fn check(&mut self, machine: &ReplicationRoleStateMachine, effects: &[RoleEffect]) {
        for effect in effects {
            match effect {
                RoleEffect::OpenGate { epoch } => {
                    assert!(self.gate.is_none());
                    assert_eq!(machine.leading, Some(epoch.0.leader));
                    assert_eq!(machine.applied.epoch, Some((*epoch, ME)));
                    assert_ne!(
                        self.transferred,
                        Some(epoch.0.leader),
                        "the gate opened after a leadership transfer"
                    );
                    self.gate = Some(*epoch);
                }
                RoleEffect::CloseGate => assert!(self.gate.take().is_some()),
                RoleEffect::Start { id, job } => {
                    assert!(
                        self.job.replace(*id).is_none(),
                        "two jobs are running at once"
                    );
                    let harmless = matches!(
                        job,
                        MysqldJob::Promote { .. }
                            | MysqldJob::Drain { .. }
                            | MysqldJob::LimitWrites { .. }
                    );
                    let needs_closed_gate = !harmless;
                    assert!(
                        !needs_closed_gate || self.gate.is_none(),
                        "{job:?} started while the gate is open"
                    );
                }
                RoleEffect::Abort { id } => assert_eq!(self.job.take(), Some(*id)),
                RoleEffect::Transfer { leader, .. } => {
                    assert!(
                        self.gate.is_none(),
                        "leadership transferred while the gate is open"
                    );
                    assert_eq!(machine.leading, Some(*leader));
                    self.transferred = Some(*leader);
                }
                RoleEffect::Propose { leader, node } => {
                    assert_eq!(machine.leading, Some(*leader));
                    let ended = machine
                        .applied
                        .set_primary
                        .is_some_and(|id| id.leader == *leader);
                    assert!(
                        node.is_none() || ended,
                        "began an epoch before ending the old one"
                    );
                    assert!(node.is_none() || *machine.phase() == MysqldLifecycleState::Replica);
                    self.proposal = Some((*leader, *node));
                }
                RoleEffect::PauseConnections { epoch } => assert_eq!(self.gate, Some(*epoch)),
                &RoleEffect::ResumeConnections { epoch } => {
                    assert_eq!(machine.phase(), &MysqldLifecycleState::Primary { epoch });
                }
                RoleEffect::Heartbeats(_) | RoleEffect::Report(_) | RoleEffect::Stopped => {}
            }
        }
        if let Some(epoch) = self.gate {
            let serving = [
                MysqldLifecycleState::Primary { epoch },
                MysqldLifecycleState::Draining { epoch },
            ];
            assert!(serving.contains(machine.phase()), "{machine:?}");
            assert!(!machine.has_ended(epoch));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]

    /// Covers threat R14.
    #[test]
    fn random_inputs_preserve_invariants(choices in proptest::collection::vec(choice_strategy(), 1..120)) {
        let mut node = TestNode::new();
        let mut checker = InvariantChecker::default();
        let mut term = 1;
        for choice in choices {
            let before = node.machine.job.map(|(id, _)| id);
            let input = match choice {
                RandomEvent::Wait(wait) => {
                    node.now += ms(wait);
                    RoleInput::Tick
                }
                RandomEvent::Lead => {
                    term += 1;
                    let own = leader(term, ME);
                    RoleInput::Raft { leading: Some(own) }
                }
                RandomEvent::Follow => {
                    term += 1;
                    RoleInput::Raft { leading: None }
                }
                RandomEvent::NoLeader => RoleInput::Raft { leading: None },
                RandomEvent::Propose(succeeds) => match checker.proposal.take() {
                    Some((by, to)) if succeeds && node.machine.leading == Some(by) => {
                        node.index += 1;
                        let id = log_id(by, node.index);
                        checker.check(&node.machine, &[]);
                        let applied = LastAppliedPrimary { set_primary: Some(id), epoch: to.map(|to| (Epoch(id), to)) };
                        let effects = node.step(RoleInput::Applied(applied));
                        if effects.iter().any(|effect| matches!(effect, RoleEffect::Start { .. } | RoleEffect::Abort { .. })) {
                            checker.job = before;
                        }
                        checker.check(&node.machine, &effects);
                        RoleInput::Proposed { leader: by, result: ProposalResult::Applied(id) }
                    }
                    Some((by, _)) => RoleInput::Proposed { leader: by, result: ProposalResult::Refused },
                    None => RoleInput::Tick,
                },
                RandomEvent::JobDone | RandomEvent::JobFailed => match before {
                    Some(id) => {
                        let failed = matches!(choice, RandomEvent::JobFailed);
                        let result = if failed { MysqldJobResult::Failed("x".to_owned()) } else { MysqldJobResult::Done };
                        checker.job = None;
                        RoleInput::JobDone { id, result }
                    }
                    None => RoleInput::Tick,
                },
                RandomEvent::CaptureStopped => match node.machine.applied.epoch {
                    Some((epoch, _)) => RoleInput::CaptureStopped { epoch },
                    None => RoleInput::Tick,
                },
                RandomEvent::Errant => RoleInput::NeedsClone(CloneRequiredReason::Errant, "x".to_owned()),
                RandomEvent::Bypassed => match node.machine.applied.epoch {
                    Some((epoch, _)) => RoleInput::Bypassed { epoch, reason: "x".to_owned() },
                    None => RoleInput::Tick,
                },
                RandomEvent::Exited => RoleInput::Server(MysqldHealthEvent::Exited),
                RandomEvent::Health(healthy) => RoleInput::Server(MysqldHealthEvent::ReplicaHealth(healthy)),
                RandomEvent::Peers(healthy) => ranks(vec![FailoverCandidate { healthy, ..candidate(OTHER, 0) }]),
                RandomEvent::Switchover => RoleInput::Switchover { to: OTHER },
                RandomEvent::LogFull(full) => RoleInput::LogFull(full),
                RandomEvent::OtherLeaderEntry => {
                    node.index += 1;
                    term += 1;
                    let id = log_id(leader(term, OTHER), node.index);
                    let effects = node.step(RoleInput::Raft { leading: None });
                    checker.check(&node.machine, &effects);
                    RoleInput::Applied(LastAppliedPrimary { set_primary: Some(id), epoch: None })
                }
            };
            let effects = node.step(input);
            checker.check(&node.machine, &effects);
        }
    }
}
