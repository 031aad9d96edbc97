//! Scenario tests of the role state machine.

use std::time::Duration;

use quorate_types::{
    Epoch, LeaderId, LogId, LogIndex, NodeId, ReleaseSeries, Role, TakeoverRank, Term,
};

use crate::*;

mod decisions;
mod invariants;
mod last_server;
mod ranks;
mod restart_causes;
mod unhealthy_leader;

const ME: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);
const SERIES: ReleaseSeries = (8, 4, 0);

fn leader(term: u64, node: NodeId) -> LeaderId {
    LeaderId {
        term: Term(term),
        node,
    }
}

fn log_id(leader: LeaderId, index: u64) -> LogId {
    LogId {
        leader,
        index: LogIndex(index),
    }
}

fn ms(ms: u64) -> Tick {
    Duration::from_millis(ms)
}

/// A role state machine with a scripted environment, used by all scenario tests.
struct TestNode {
    machine: ReplicationRoleStateMachine,
    now: Tick,
    index: u64,
}

impl TestNode {
    fn new() -> Self {
        let machine = ReplicationRoleStateMachine::new(ME, FailoverTimeouts::default(), false);
        Self {
            machine,
            now: ms(1000),
            index: 10,
        }
    }

    fn step(&mut self, input: RoleInput) -> Vec<RoleEffect> {
        self.now += ms(1);
        self.machine.step(self.now, input)
    }

    fn job(&self) -> (MysqldJobId, MysqldJob) {
        self.machine.job.expect("a job must be running")
    }

    fn finish(&mut self, result: MysqldJobResult) -> Vec<RoleEffect> {
        let (id, _) = self.job();
        self.step(RoleInput::JobDone { id, result })
    }

    fn lead(&mut self, term: u64) -> Vec<RoleEffect> {
        let own = leader(term, ME);
        self.step(RoleInput::Raft { leading: Some(own) })
    }

    fn follow(&mut self) -> Vec<RoleEffect> {
        self.step(RoleInput::Raft { leading: None })
    }

    /// Applies a `SetPrimary` entry that the leader `by` proposed.
    fn apply(&mut self, by: LeaderId, node: Option<NodeId>) -> (LogId, Vec<RoleEffect>) {
        self.index += 1;
        let id = log_id(by, self.index);
        let epoch = node.map(|node| (Epoch(id), node));
        let mut effects = self.step(RoleInput::Proposed {
            leader: by,
            result: ProposalResult::Applied(id),
        });
        effects.extend(self.step(RoleInput::Applied(LastAppliedPrimary {
            set_primary: Some(id),
            epoch,
        })));
        (id, effects)
    }

    fn replica() -> Self {
        let mut node = Self::new();
        node.step(RoleInput::Tick);
        node.finish(MysqldJobResult::Done);
        node
    }

    fn primary() -> (Self, Epoch) {
        let mut node = Self::replica();
        assert_eq!(node.lead(3), [propose(3, None)]);
        let (_, effects) = node.apply(leader(3, ME), None);
        assert_eq!(effects, [propose(3, Some(ME))]);
        let (id, effects) = node.apply(leader(3, ME), Some(ME));
        let epoch = Epoch(id);
        assert!(
            matches!(effects[..], [RoleEffect::Start { job: MysqldJob::Promote { epoch: e }, .. }] if e == epoch)
        );
        assert_eq!(
            node.finish(MysqldJobResult::Done),
            [RoleEffect::OpenGate { epoch }]
        );
        (node, epoch)
    }

    /// Returns a primary that has one healthy failover candidate.
    fn primary_with_candidate() -> (Self, Epoch) {
        let (mut node, epoch) = Self::primary();
        node.step(ranks(vec![candidate(OTHER, 0)]));
        (node, epoch)
    }

    /// Feeds an input to the machine, and returns the job that it starts, if any.
    fn step_for_job(&mut self, input: RoleInput) -> Option<MysqldJob> {
        started_job(&self.step(input))
    }
}

fn candidate(node: NodeId, lag: u64) -> FailoverCandidate {
    FailoverCandidate {
        node,
        healthy: true,
        rank: TakeoverRank {
            backlog: lag,
            ..own_rank()
        },
    }
}

fn own_rank() -> TakeoverRank {
    TakeoverRank {
        series: SERIES,
        ..TakeoverRank::default()
    }
}

fn ranks(peers: Vec<FailoverCandidate>) -> RoleInput {
    let own = own_rank();
    RoleInput::Ranks { own, peers }
}

fn propose(term: u64, node: Option<NodeId>) -> RoleEffect {
    RoleEffect::Propose {
        leader: leader(term, ME),
        node,
    }
}

fn has_transfer(effects: &[RoleEffect]) -> bool {
    effects
        .iter()
        .any(|effect| matches!(effect, RoleEffect::Transfer { .. }))
}

fn started_job(effects: &[RoleEffect]) -> Option<MysqldJob> {
    effects.iter().find_map(|effect| match effect {
        RoleEffect::Start { job, .. } => Some(*job),
        _ => None,
    })
}

#[test]
fn only_first_repair_may_adopt_server() {
    let mut node = TestNode::new();
    assert_eq!(
        node.step_for_job(RoleInput::Tick),
        Some(MysqldJob::Repair { adopt: true })
    );
    node.finish(MysqldJobResult::Failed("no leader".to_owned()));
    node.now += ms(2000);
    assert_eq!(
        node.step_for_job(RoleInput::Tick),
        Some(MysqldJob::Repair { adopt: false })
    );
}

/// Covers threat R1.
#[test]
fn new_leader_ends_old_epoch_even_without_server() {
    let mut node = TestNode::new();
    node.step(RoleInput::Tick);
    assert_eq!(node.lead(3), [propose(3, None)]);
    let (_, effects) = node.apply(leader(3, ME), None);
    assert_eq!(
        effects,
        [],
        "nothing to promote while the server is being repaired"
    );
    assert_eq!(node.finish(MysqldJobResult::Done), [propose(3, Some(ME))]);
}

#[test]
fn server_exit_triggers_transfer_and_repair() {
    let (mut node, epoch) = TestNode::primary_with_candidate();
    let effects = node.step(RoleInput::Server(MysqldHealthEvent::Exited));
    assert_eq!(effects[0], RoleEffect::CloseGate);
    assert!(has_transfer(&effects), "{effects:?}");
    assert_eq!(
        started_job(&effects),
        Some(MysqldJob::Repair { adopt: false })
    );
    assert!(node.machine.has_ended(epoch));
}

#[test]
fn statement_format_restarts_replica() {
    let mut node = TestNode::replica();
    let effects = node.step(RoleInput::Server(MysqldHealthEvent::StatementFormatNeeded));
    assert_eq!(
        started_job(&effects),
        Some(MysqldJob::Repair { adopt: false })
    );
    node.finish(MysqldJobResult::Done);
    assert_eq!(node.machine.phase(), &MysqldLifecycleState::Replica);
}

#[test]
fn statement_format_restarts_promotion_in_new_epoch() {
    let mut node = TestNode::replica();
    node.lead(3);
    node.apply(leader(3, ME), None);
    let (_, effects) = node.apply(leader(3, ME), Some(ME));
    assert!(matches!(
        started_job(&effects),
        Some(MysqldJob::Promote { .. })
    ));
    let effects = node.step(RoleInput::Server(MysqldHealthEvent::StatementFormatNeeded));
    assert_eq!(
        started_job(&effects),
        Some(MysqldJob::Repair { adopt: false })
    );
    assert!(effects.contains(&propose(3, None)), "{effects:?}");
    node.apply(leader(3, ME), None);
    assert_eq!(node.finish(MysqldJobResult::Done), [propose(3, Some(ME))]);
}

#[test]
fn reelected_leader_without_server_transfers_again() {
    let (mut node, _) = TestNode::primary_with_candidate();
    assert!(has_transfer(
        &node.step(RoleInput::Server(MysqldHealthEvent::Exited))
    ));
    node.follow();
    assert!(
        !has_transfer(&node.lead(5)),
        "transfers must be rate-limited"
    );
    node.now += node.machine.timing.serverless_transfer_interval;
    assert!(has_transfer(&node.step(RoleInput::Tick)));
}

#[test]
fn server_exit_without_candidate_repairs_and_promotes() {
    let (mut node, _) = TestNode::primary();
    let effects = node.step(RoleInput::Server(MysqldHealthEvent::Exited));
    assert!(effects.contains(&propose(3, None)), "{effects:?}");
    node.apply(leader(3, ME), None);
    assert_eq!(node.finish(MysqldJobResult::Done), [propose(3, Some(ME))]);
}

#[test]
fn deposed_primary_closes_gate_first() {
    let (mut node, epoch) = TestNode::primary();
    let effects = node.follow();
    assert_eq!(effects[0], RoleEffect::CloseGate);
    assert_eq!(started_job(&effects), Some(MysqldJob::EndWrites { epoch }));
    assert_eq!(
        node.finish(MysqldJobResult::Done),
        [],
        "the end of the epoch is not applied yet"
    );
    let (_, effects) = node.apply(leader(4, OTHER), None);
    assert_eq!(started_job(&effects), Some(MysqldJob::Demote { epoch }));
    node.finish(MysqldJobResult::Done);
    assert_eq!(node.machine.phase(), &MysqldLifecycleState::Replica);
}

#[test]
fn failure_to_end_writes_triggers_repair() {
    let (mut node, _) = TestNode::primary();
    node.follow();
    let effects = node.finish(MysqldJobResult::Failed("commits wait".to_owned()));
    assert_eq!(
        started_job(&effects),
        Some(MysqldJob::Repair { adopt: false })
    );
}

#[test]
fn capture_loss_ends_epoch_while_still_leader() {
    let (mut node, epoch) = TestNode::primary();
    let effects = node.step(RoleInput::CaptureStopped { epoch });
    assert_eq!(effects[0], RoleEffect::CloseGate);
    assert_eq!(started_job(&effects), Some(MysqldJob::EndWrites { epoch }));
    assert!(effects.contains(&propose(3, None)));
    node.apply(leader(3, ME), None);
    let effects = node.finish(MysqldJobResult::Done);
    assert_eq!(started_job(&effects), Some(MysqldJob::Demote { epoch }));
    assert_eq!(node.finish(MysqldJobResult::Done), [propose(3, Some(ME))]);
}

#[test]
fn switchover_ends_writes_and_epoch_before_transfer() {
    let (mut node, epoch) = TestNode::primary_with_candidate();
    let effects = node.step(RoleInput::Switchover { to: OTHER });
    assert_eq!(effects[0], RoleEffect::PauseConnections { epoch });
    assert_eq!(started_job(&effects), Some(MysqldJob::Drain { epoch }));
    assert_eq!(effects.len(), 2, "the gate stays open: {effects:?}");
    assert_eq!(node.machine.role(true), Role::Primary);
    let effects = node.finish(MysqldJobResult::Done);
    assert_eq!(effects[0], RoleEffect::CloseGate);
    assert_eq!(started_job(&effects), Some(MysqldJob::EndWrites { epoch }));
    assert!(
        !effects.contains(&propose(3, None)),
        "waiting commits may still be accepted"
    );
    assert!(!has_transfer(&effects));
    let effects = node.finish(MysqldJobResult::Done);
    assert!(
        effects.contains(&propose(3, None)) && !has_transfer(&effects),
        "{effects:?}"
    );
    let (_, effects) = node.apply(leader(3, ME), None);
    assert!(has_transfer(&effects), "{effects:?}");
}

#[test]
fn cancels_switchover_if_target_fails_during_drain() {
    let (mut node, epoch) = TestNode::primary_with_candidate();
    node.step(RoleInput::Switchover { to: OTHER });
    let (id, _) = node.job();
    let effects = node.step(ranks(vec![candidate(NodeId(3), 0)]));
    assert_eq!(
        effects,
        [
            RoleEffect::Abort { id },
            RoleEffect::ResumeConnections { epoch }
        ]
    );
    assert_eq!(
        node.machine.phase(),
        &MysqldLifecycleState::Primary { epoch }
    );
    assert_eq!(node.step(RoleInput::Tick), []);
}

#[test]
fn losing_leadership_during_drain_closes_gate() {
    let (mut node, epoch) = TestNode::primary_with_candidate();
    node.step(RoleInput::Switchover { to: OTHER });
    let effects = node.follow();
    assert_eq!(effects[0], RoleEffect::CloseGate);
    assert_eq!(started_job(&effects), Some(MysqldJob::EndWrites { epoch }));
}

#[test]
fn bypass_closes_gate_then_salvages_and_repairs() {
    let (mut node, epoch) = TestNode::primary_with_candidate();
    let reason = "rpl_semi_sync_source_enabled is OFF".to_owned();
    let effects = node.step(RoleInput::Bypassed {
        epoch,
        reason: reason.clone(),
    });
    assert_eq!(effects[0], RoleEffect::CloseGate);
    assert_eq!(started_job(&effects), Some(MysqldJob::Salvage { epoch }));
    assert!(
        !effects.contains(&propose(3, None)) && !has_transfer(&effects),
        "acknowledged commits may still become accepted: {effects:?}"
    );
    assert_eq!(node.machine.message(), reason);
    let effects = node.finish(MysqldJobResult::Done);
    assert!(has_transfer(&effects), "{effects:?}");
    assert_eq!(
        started_job(&effects),
        Some(MysqldJob::Repair { adopt: false })
    );
    assert!(node.machine.has_ended(epoch));
}

#[test]
fn ignores_bypass_from_other_epoch() {
    let (mut node, _) = TestNode::primary();
    let epoch = Epoch(log_id(leader(2, ME), 4));
    let reason = String::new();
    assert_eq!(node.step(RoleInput::Bypassed { epoch, reason }), []);
}

#[test]
fn full_log_suspends_and_resumes_writes_within_epoch() {
    let (mut node, epoch) = TestNode::primary();
    let stop = |stop| Some(MysqldJob::LimitWrites { epoch, stop });
    assert_eq!(node.step_for_job(RoleInput::LogFull(true)), stop(true));
    assert!(started_job(&node.finish(MysqldJobResult::Done)).is_none());
    assert_eq!(node.step(RoleInput::LogFull(true)), []);
    assert_eq!(node.machine.role(true), Role::Primary);
    // A failed job is retried after a delay.
    assert_eq!(node.step_for_job(RoleInput::LogFull(false)), stop(false));
    node.finish(MysqldJobResult::Failed("no answer".to_owned()));
    assert_eq!(node.step(RoleInput::Tick), []);
    node.now += ms(1000);
    assert_eq!(node.step_for_job(RoleInput::Tick), stop(false));
    assert!(started_job(&node.finish(MysqldJobResult::Done)).is_none());
    assert_eq!(node.step(RoleInput::Tick), []);
}

#[test]
fn resumes_writes_after_aborted_suspension() {
    let (mut node, epoch) = TestNode::primary_with_candidate();
    node.step(RoleInput::LogFull(true));
    let effects = node.step(RoleInput::Switchover { to: OTHER });
    assert_eq!(started_job(&effects), Some(MysqldJob::Drain { epoch }));
    node.step(RoleInput::LogFull(false));
    // The switchover is cancelled, and it is unknown whether the server is writable.
    let effects = node.step(ranks(Vec::new()));
    let resume = MysqldJob::LimitWrites { epoch, stop: false };
    assert_eq!(started_job(&effects), Some(resume));
    let effects = node.step(RoleInput::CaptureStopped { epoch });
    assert_eq!(started_job(&effects), Some(MysqldJob::EndWrites { epoch }));
}

#[test]
fn failed_transfer_retries_once_then_stops_heartbeats() {
    let (mut node, _) = TestNode::primary_with_candidate();
    let peers = vec![candidate(OTHER, 0), candidate(NodeId(3), 1)];
    node.step(ranks(peers));
    assert!(has_transfer(
        &node.step(RoleInput::Server(MysqldHealthEvent::Exited))
    ));
    node.now += ms(600);
    assert!(node.step(RoleInput::Tick).contains(&RoleEffect::Transfer {
        leader: leader(3, ME),
        to: NodeId(3)
    }));
    node.now += ms(600);
    assert!(
        node.step(RoleInput::Tick)
            .contains(&RoleEffect::Heartbeats(false))
    );
    assert!(node.follow().contains(&RoleEffect::Heartbeats(true)));
}

#[test]
fn shutdown_transfers_leadership_then_stops_cleanly() {
    let (mut node, _) = TestNode::primary_with_candidate();
    assert!(matches!(
        node.step_for_job(RoleInput::Stop),
        Some(MysqldJob::Drain { .. })
    ));
    node.finish(MysqldJobResult::Done);
    node.finish(MysqldJobResult::Done);
    let (_, effects) = node.apply(leader(3, ME), None);
    assert!(has_transfer(&effects) || started_job(&effects).is_some());
    node.finish(MysqldJobResult::Done);
    let effects = node.follow();
    assert_eq!(
        started_job(&effects),
        Some(MysqldJob::StopServer { clean: true })
    );
    assert_eq!(node.finish(MysqldJobResult::Done), [RoleEffect::Stopped]);
}

#[test]
fn last_primary_shuts_down_without_majority() {
    let (mut node, _) = TestNode::primary();
    assert!(matches!(
        node.step_for_job(RoleInput::Stop),
        Some(MysqldJob::Drain { .. })
    ));
    let no_leader = RoleInput::Raft { leading: None };
    assert!(matches!(
        node.step_for_job(no_leader),
        Some(MysqldJob::EndWrites { .. })
    ));
    // The timeout does not apply while commits may still be in flight.
    node.now += node.machine.timing.epoch_end_timeout;
    assert_eq!(node.step(RoleInput::Tick), []);
    assert_eq!(node.finish(MysqldJobResult::Done), []);
    node.now += node.machine.timing.epoch_end_timeout - ms(2);
    assert_eq!(node.step(RoleInput::Tick), []);
    let effects = node.step(RoleInput::Tick);
    assert_eq!(
        started_job(&effects),
        Some(MysqldJob::StopServer { clean: false })
    );
    assert_eq!(node.finish(MysqldJobResult::Done), [RoleEffect::Stopped]);
}

#[test]
fn retries_clone_until_success_then_repairs() {
    let mut node = TestNode::replica();
    let message = || "errant transactions".to_owned();
    let effects = node.step(RoleInput::NeedsClone(
        CloneRequiredReason::Damaged,
        message(),
    ));
    assert_eq!(started_job(&effects), Some(MysqldJob::Clone));
    assert_eq!(node.machine.role(true), Role::Cloning);
    assert_eq!(started_job(&node.lead(3)), None);
    let (_, effects) = node.apply(leader(3, ME), None);
    assert_eq!(
        effects,
        [],
        "a server that needs a clone must not be promoted"
    );

    assert_eq!(
        started_job(&node.finish(MysqldJobResult::Failed("no donor".to_owned()))),
        None
    );
    assert_eq!(node.machine.message(), message());
    node.now += node.machine.timing.clone_retry;
    assert_eq!(node.step_for_job(RoleInput::Tick), Some(MysqldJob::Clone));
    let effects = node.finish(MysqldJobResult::Done);
    assert_eq!(
        started_job(&effects),
        Some(MysqldJob::Repair { adopt: false })
    );
}

#[test]
fn errant_server_waits_if_auto_clone_is_disabled() {
    let mut node = TestNode::replica();
    node.machine.disable_auto_clone();
    let message = "errant transactions".to_owned();
    let effects = node.step(RoleInput::NeedsClone(CloneRequiredReason::Errant, message));
    assert_eq!(started_job(&effects), None);
    node.now += ms(60_000);
    assert_eq!(node.step(RoleInput::Tick), []);
    assert_eq!(node.machine.role(true), Role::Repairing);

    let mut node = TestNode::replica();
    node.machine.disable_auto_clone();
    let effects = node.step(RoleInput::NeedsClone(
        CloneRequiredReason::MissingPurged,
        "missing purged transactions".to_owned(),
    ));
    assert_eq!(
        started_job(&effects),
        Some(MysqldJob::Clone),
        "a server that is only behind must still be cloned"
    );
}

#[test]
fn accepting_errant_transactions_avoids_clone() {
    for auto_clone in [true, false] {
        let mut node = TestNode::replica();
        if !auto_clone {
            node.machine.disable_auto_clone();
        }
        assert_eq!(
            node.step(RoleInput::ErrantAccepted),
            [],
            "a server without errant transactions must ignore the input"
        );
        let message = "errant transactions".to_owned();
        node.step(RoleInput::NeedsClone(CloneRequiredReason::Errant, message));
        let effects = node.step(RoleInput::ErrantAccepted);
        assert_eq!(
            started_job(&effects),
            Some(MysqldJob::Repair { adopt: false })
        );
        assert_eq!(
            effects
                .iter()
                .any(|effect| matches!(effect, RoleEffect::Abort { .. })),
            auto_clone
        );
        node.finish(MysqldJobResult::Done);
        assert_eq!(node.machine.role(true), Role::Replica);
    }
    for defect in [
        CloneRequiredReason::Damaged,
        CloneRequiredReason::MissingPurged,
    ] {
        let mut node = TestNode::replica();
        node.step(RoleInput::NeedsClone(defect, "another fault".to_owned()));
        assert_eq!(node.step(RoleInput::ErrantAccepted), [], "{defect:?}");
    }
}

#[test]
fn retries_refused_proposal_after_delay() {
    let mut node = TestNode::replica();
    assert_eq!(node.lead(3), [propose(3, None)]);
    assert_eq!(
        node.step(RoleInput::Proposed {
            leader: leader(3, ME),
            result: ProposalResult::Refused
        }),
        []
    );
    assert_eq!(node.step(RoleInput::Tick), []);
    node.now += ms(20);
    assert_eq!(node.step(RoleInput::Tick), [propose(3, None)]);
}

#[test]
fn witness_leader_ends_epoch_and_always_transfers() {
    let mut node = TestNode::new();
    node.machine = ReplicationRoleStateMachine::new(ME, FailoverTimeouts::default(), true);
    assert_eq!(node.machine.role(true), Role::Witness);
    // No candidate exists yet, but the old epoch must still end, because repairs wait for that.
    assert_eq!(node.lead(3), [propose(3, None)]);
    let (_, effects) = node.apply(leader(3, ME), None);
    assert_eq!(effects, []);
    let transfer = |term, to| RoleEffect::Transfer {
        leader: leader(term, ME),
        to,
    };
    let peers = vec![candidate(NodeId(3), 5), candidate(OTHER, 0)];
    let effects = node.step(ranks(peers));
    assert_eq!(effects, [transfer(3, OTHER)]);
    node.follow();
    // Re-elected shortly afterwards: a node that cannot serve uses the short transfer interval.
    node.now += ms(600);
    assert_eq!(node.lead(5), [transfer(5, OTHER), propose(5, None)]);
    // If the target does not take over, one other candidate is tried, and then heartbeats stop.
    node.now += ms(700);
    assert_eq!(node.step(RoleInput::Tick), [transfer(5, NodeId(3))]);
    node.now += ms(700);
    assert_eq!(node.step(RoleInput::Tick), [RoleEffect::Heartbeats(false)]);
    node.follow();
    // A witness has no mysqld to stop.
    assert_eq!(node.step(RoleInput::Stop), [RoleEffect::Stopped]);
}
