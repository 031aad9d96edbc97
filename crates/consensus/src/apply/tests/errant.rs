//! Tests of `AcceptErrant`, the last resort when no server is left to clone from.

use super::*;

const UPTO: u64 = 5;

/// Returns a state in which member 1 was primary, its epoch has ended, and no new one has started.
fn idle() -> State {
    let mut state = State::default();
    let settings = Command::Settings(Settings::at_level(ACCEPT_ERRANT_LEVEL));
    assert_eq!(apply(&mut state, 1, &settings), Outcome::Done);
    assert_eq!(apply(&mut state, 2, &three_members()), Outcome::Done);
    begin(&mut state, 3);
    let gtids: Vec<Gtid> = (1..=UPTO).map(gtid).collect();
    let epoch = state.epoch().unwrap();
    apply(&mut state, 4, &batch(epoch, 1, &gtids));
    apply(&mut state, 5, &Command::SetPrimary { node: None });
    assert_eq!(state.accepted().count(), UPTO);
    state
}

fn begin(state: &mut State, index: u64) {
    let node = Some(NodeId(1));
    apply(state, index, &Command::SetPrimary { node });
}

/// Returns a command for a server that has executed all accepted transactions and one errant
/// transaction.
fn errant(node: u64) -> AcceptErrant {
    AcceptErrant {
        node: NodeId(node),
        incarnation: Incarnation(node),
        executed: (1..=UPTO).chain([100 * node]).map(gtid).collect(),
    }
}

#[track_caller]
fn is_ignored(mut state: State, errant: AcceptErrant) {
    let before = state.clone();
    let outcome = apply(&mut state, 9, &Command::AcceptErrant(errant));
    assert_eq!((outcome, state), (Outcome::Ignored, before));
}

#[test]
fn one_server_s_errant_transactions_become_accepted_and_no_other_s_after_them() {
    let mut state = idle();
    let command = Command::AcceptErrant(errant(2));
    assert_eq!(apply(&mut state, 6, &command), Outcome::Done);
    assert_eq!(*state.accepted(), errant(2).executed);
    // Ignored: a duplicate, and a set that was validated against the earlier accepted set.
    is_ignored(state.clone(), errant(2));
    is_ignored(state.clone(), errant(3));
    // The next epoch works as usual, and rejects a GTID that `AcceptErrant` has already accepted.
    begin(&mut state, 7);
    let epoch = state.epoch().unwrap();
    let again = apply(&mut state, 8, &batch(epoch, 1, &[gtid(6), gtid(200)]));
    let collision = Some(Rejection::Collision { gtid: gtid(200) });
    let expected = Outcome::Transactions {
        accepted: 1,
        rejected: collision,
    };
    assert_eq!(again, expected);
}

#[test]
fn errant_transactions_are_not_accepted_while_there_may_be_another_way_out() {
    let mut serving = idle();
    begin(&mut serving, 6);
    is_ignored(serving, errant(2));

    let mut cloning = idle();
    let permit = ClonePermit {
        recipient: NodeId(3),
        incarnation: Incarnation(3),
        donor: NodeId(1),
        pinned: LogIndex(4),
    };
    let begin = Command::Cloning(Cloning {
        sequence: 1,
        permit: Some(permit),
    });
    assert_eq!(apply(&mut cloning, 6, &begin), Outcome::Done);
    is_ignored(cloning, errant(2));
}

#[test]
fn a_set_that_was_judged_before_something_was_accepted_makes_nothing_accepted() {
    let mut state = idle();
    begin(&mut state, 6);
    let epoch = state.epoch().unwrap();
    apply(&mut state, 7, &batch(epoch, 1, &[gtid(UPTO + 1)]));
    apply(&mut state, 8, &Command::SetPrimary { node: None });
    is_ignored(state, errant(2));
}

#[test]
fn only_a_member_as_it_is_can_be_chosen_and_only_from_the_level_on_that_knows_it() {
    for (node, incarnation) in [(2, 7), (4, 2)] {
        let mut stranger = errant(2);
        (stranger.node, stranger.incarnation) = (NodeId(node), Incarnation(incarnation));
        is_ignored(idle(), stranger);
    }
    for spoil in [
        |member: &mut Member| member.standing = quorate_types::Standing::Removed,
        |member: &mut Member| member.witness = true,
    ] {
        let mut state = idle();
        spoil(state.members.get_mut(&NodeId(2)).unwrap());
        is_ignored(state, errant(2));
    }
    let mut older = idle();
    older.settings.apply_level = ACCEPT_ERRANT_LEVEL - 1;
    is_ignored(older, errant(2));
}
