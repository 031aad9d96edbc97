//! Tests of `AcceptErrant`, the last resort when no server is left to clone from.

use super::*;

const ACCEPTED_COUNT: u64 = 5;

/// Returns a state in which member 1 was primary, its epoch has ended, and no new one has started.
fn idle_state() -> ReplicatedState {
    let mut state = ReplicatedState::default();
    let settings = Command::Settings(ClusterSettings::at_level(ACCEPT_ERRANT_LEVEL));
    assert_eq!(apply(&mut state, 1, &settings), ApplyOutcome::Done);
    assert_eq!(apply(&mut state, 2, &three_members()), ApplyOutcome::Done);
    start_epoch(&mut state, 3);
    let gtids: Vec<Gtid> = (1..=ACCEPTED_COUNT).map(gtid).collect();
    let epoch = state.epoch().unwrap();
    apply(&mut state, 4, &batch(epoch, 1, &gtids));
    apply(&mut state, 5, &Command::SetPrimary { node: None });
    assert_eq!(state.accepted().count(), ACCEPTED_COUNT);
    state
}

fn start_epoch(state: &mut ReplicatedState, index: u64) {
    let node = Some(NodeId(1));
    apply(state, index, &Command::SetPrimary { node });
}

/// Returns a command for a server that has executed all accepted transactions and one errant
/// transaction.
fn errant(node: u64) -> AcceptErrant {
    AcceptErrant {
        node: NodeId(node),
        incarnation: Incarnation(node),
        executed: (1..=ACCEPTED_COUNT).chain([100 * node]).map(gtid).collect(),
    }
}

#[track_caller]
fn assert_ignored(mut state: ReplicatedState, errant: AcceptErrant) {
    let before = state.clone();
    let outcome = apply(&mut state, 9, &Command::AcceptErrant(errant));
    assert_eq!((outcome, state), (ApplyOutcome::Ignored, before));
}

#[test]
fn accepts_errant_transactions_of_only_one_server() {
    let mut state = idle_state();
    let command = Command::AcceptErrant(errant(2));
    assert_eq!(apply(&mut state, 6, &command), ApplyOutcome::Done);
    assert_eq!(*state.accepted(), errant(2).executed);
    // Ignored: a duplicate, and a set that was validated against the earlier accepted set.
    assert_ignored(state.clone(), errant(2));
    assert_ignored(state.clone(), errant(3));
    // The next epoch works as usual, and rejects a GTID that `AcceptErrant` has already accepted.
    start_epoch(&mut state, 7);
    let epoch = state.epoch().unwrap();
    let again = apply(&mut state, 8, &batch(epoch, 1, &[gtid(6), gtid(200)]));
    let collision = Some(RejectReason::Collision { gtid: gtid(200) });
    let expected = ApplyOutcome::Transactions {
        accepted: 1,
        rejected: collision,
    };
    assert_eq!(again, expected);
}

#[test]
fn ignored_during_epoch_or_clone() {
    let mut serving = idle_state();
    start_epoch(&mut serving, 6);
    assert_ignored(serving, errant(2));

    let mut cloning = idle_state();
    let permit = ClonePermit {
        recipient: NodeId(3),
        incarnation: Incarnation(3),
        donor: NodeId(1),
        pinned: LogIndex(4),
    };
    let grant = Command::Cloning(ClonePermitChange {
        sequence: 1,
        permit: Some(permit),
    });
    assert_eq!(apply(&mut cloning, 6, &grant), ApplyOutcome::Done);
    assert_ignored(cloning, errant(2));
}

#[test]
fn ignores_set_that_misses_accepted_transaction() {
    let mut state = idle_state();
    start_epoch(&mut state, 6);
    let epoch = state.epoch().unwrap();
    apply(&mut state, 7, &batch(epoch, 1, &[gtid(ACCEPTED_COUNT + 1)]));
    apply(&mut state, 8, &Command::SetPrimary { node: None });
    assert_ignored(state, errant(2));
}

#[test]
fn requires_current_member_and_apply_level() {
    for (node, incarnation) in [(2, 7), (4, 2)] {
        let mut unknown = errant(2);
        (unknown.node, unknown.incarnation) = (NodeId(node), Incarnation(incarnation));
        assert_ignored(idle_state(), unknown);
    }
    for disqualify in [
        |member: &mut Member| member.standing = quorate_types::Standing::Removed,
        |member: &mut Member| member.witness = true,
    ] {
        let mut state = idle_state();
        disqualify(state.members.get_mut(&NodeId(2)).unwrap());
        assert_ignored(state, errant(2));
    }
    let mut older = idle_state();
    older.settings.apply_level = ACCEPT_ERRANT_LEVEL - 1;
    assert_ignored(older, errant(2));
}
