//! Runs the model checker on the protocol, and tests the search itself on a toy model.

use quorate_role::MysqldLifecycleState;

use super::cluster::ClusterModel;
use super::list::PackedTransactionIdList;
use super::search::{Model, StateTransition, search};
use super::*;

fn assert_holds(bounds: &Bounds) {
    let checked = check(bounds, None);
    println!("{bounds}: {checked}");
    assert_eq!(
        checked.verdict,
        ModelCheckerVerdict::Holds,
        "{bounds}: {checked:#}"
    );
}

#[test]
#[ignore = "long tier"]
fn small_bounds_are_safe_and_live() {
    for bounds in SMALL {
        assert_holds(bounds);
    }
}

/// Run manually: `cargo test --release -p quorate-simulation --lib model -- --ignored --nocapture`.
#[test]
#[ignore = "takes minutes and gigabytes of memory"]
fn large_bounds_are_safe_and_live() {
    for bounds in LARGE {
        assert_holds(bounds);
    }
}

/// Each disabled rule must produce a counterexample. Covers threat R2.
#[test]
#[ignore = "long tier"]
fn disabled_rules_produce_counterexamples() {
    for (omission, bounds) in DISABLED_RULE_CASES {
        let with_all_rules = check(bounds, None);
        assert_eq!(
            with_all_rules.verdict,
            ModelCheckerVerdict::Holds,
            "{bounds}"
        );
        let without = check(bounds, Some(*omission));
        println!("without {omission:?}, {bounds}: {without}");
        assert!(without.is_broken(), "without {omission:?}: {without}");
    }
}

#[test]
fn duplicate_gtid_rule_is_redundant() {
    let (omission, bounds) = REDUNDANT_RULE;
    let checked = check(&bounds, Some(omission));
    assert_eq!(checked.verdict, ModelCheckerVerdict::Holds, "{checked:#}");
}

/// Guards against a vacuous model: without faults, a write must commit and reach the replica.
#[test]
fn write_commits_and_reaches_replica() {
    let mut cluster = ClusterModel::<2>::new(SMALL[0].faults, None);
    let mut world = cluster.initial_state();
    for _ in 0..40 {
        let mut steps = Vec::new();
        cluster.steps(&world, &mut steps);
        let write = |step: &&StateTransition<_>| matches!(step.action, Action::Write { .. });
        let is_normal = |step: &&StateTransition<_>| !step.fault;
        let next = steps.iter().find(write).or(steps.iter().find(is_normal));
        let Some(next) = next else { break };
        assert_eq!(cluster.violation(&next.state), None);
        world = next.state;
    }
    let [primary, replica] = world.nodes;
    let phase = cluster.roles.phase(primary.role_state);
    assert!(
        matches!(phase, MysqldLifecycleState::Primary { .. }),
        "{phase:?}"
    );
    assert!(cluster.is_healthy(&world), "{world:?}");
    assert_eq!(world.acknowledged, 1);
    assert_eq!(
        replica.server.engine,
        PackedTransactionIdList::default().with(0)
    );
}

/// A toy model that steps up and down between 0 and 9. A fault leads from 9 into the cycle of 20
/// and 21, which has no exit if `stuck` is set.
struct ToyCounterModel {
    stuck: bool,
}

impl Model for ToyCounterModel {
    type State = u32;

    fn initial(&mut self) -> u32 {
        5
    }

    fn steps(&mut self, state: &u32, steps: &mut Vec<StateTransition<u32>>) {
        let (to, extra): (&[u32], _) = match *state {
            0 => (&[1], 0),
            9 => (&[8], 20),
            20 => (&[21], if self.stuck { 21 } else { 0 }),
            21 => (&[20], 21),
            state => (&[state - 1, state + 1], state),
        };
        let step = |state, fault| StateTransition {
            action: Action::Tick { node: 0 },
            fault,
            state,
        };
        steps.extend(to.iter().map(|to| step(*to, false)));
        steps.push(step(extra, *state == 9));
    }

    fn violation(&mut self, state: &u32) -> Option<String> {
        (*state > 30).then(|| "too high".to_owned())
    }

    fn is_healthy(&mut self, state: &u32) -> bool {
        *state == 3
    }

    fn describe(&mut self, from: &u32, step: &StateTransition<u32>) -> String {
        format!("{from} to {}", step.state)
    }
}

#[test]
fn finds_shortest_path_to_stuck_state() {
    assert_eq!(
        search(&mut ToyCounterModel { stuck: false }, 100),
        (12, ModelCheckerVerdict::Holds)
    );
    let path = ["5 to 6", "6 to 7", "7 to 8", "8 to 9", "9 to 20"];
    let stuck = ModelCheckerVerdict::Stuck {
        states: 2,
        schedule: path.map(str::to_owned).to_vec(),
    };
    assert_eq!(
        search(&mut ToyCounterModel { stuck: true }, 100),
        (12, stuck)
    );
    assert_eq!(
        search(&mut ToyCounterModel { stuck: true }, 6).1,
        ModelCheckerVerdict::TooMany
    );
}
