//! Tests of granting and releasing clone permits.

use super::*;

fn state_with_members() -> ReplicatedState {
    let mut state = ReplicatedState::default();
    assert_eq!(apply(&mut state, 1, &three_members()), ApplyOutcome::Done);
    state
}

fn permit(recipient: u64, donor: u64) -> ClonePermit {
    ClonePermit {
        recipient: NodeId(recipient),
        incarnation: Incarnation(recipient),
        donor: NodeId(donor),
        pinned: LogIndex(5),
    }
}

fn grant(sequence: u64, permit: ClonePermit) -> Command {
    Command::Cloning(ClonePermitChange {
        sequence,
        permit: Some(permit),
    })
}

fn release(sequence: u64) -> Command {
    Command::Cloning(ClonePermitChange {
        sequence,
        permit: None,
    })
}

#[test]
fn allows_one_open_permit_at_once() {
    let mut state = state_with_members();
    let first = permit(3, 2);
    assert_eq!(apply(&mut state, 2, &grant(1, first)), ApplyOutcome::Done);
    assert_eq!(state.permits().current(), Some((1, first)));
    assert_eq!(
        apply(&mut state, 3, &grant(2, permit(2, 1))),
        ApplyOutcome::Ignored
    );
    assert_eq!(state.permits().current(), Some((1, first)));

    assert_eq!(apply(&mut state, 4, &release(1)), ApplyOutcome::Done);
    assert_eq!(
        apply(&mut state, 5, &grant(2, permit(2, 1))),
        ApplyOutcome::Done
    );
    assert_eq!(state.permits().current(), Some((2, permit(2, 1))));
}

#[test]
fn ignores_delayed_or_duplicate_commands() {
    let mut state = state_with_members();
    apply(&mut state, 2, &grant(1, permit(3, 2)));
    apply(&mut state, 3, &release(1));
    // A proposal that its proposer has abandoned can still be committed later.
    assert_eq!(
        apply(&mut state, 4, &grant(1, permit(3, 2))),
        ApplyOutcome::Ignored
    );
    assert_eq!(apply(&mut state, 5, &release(1)), ApplyOutcome::Ignored);
    apply(&mut state, 6, &grant(2, permit(3, 1)));
    assert_eq!(apply(&mut state, 7, &release(1)), ApplyOutcome::Ignored);
    assert_eq!(state.permits().current(), Some((2, permit(3, 1))));
}

#[test]
fn requires_registered_recipient_and_other_donor() {
    let mut state = state_with_members();
    let unknown_member = permit(4, 2);
    let wrong_incarnation = ClonePermit {
        incarnation: Incarnation(8),
        ..permit(3, 2)
    };
    for wrong in [
        unknown_member,
        wrong_incarnation,
        permit(3, 3),
        permit(3, 4),
    ] {
        let outcome = apply(&mut state, 2, &grant(1, wrong));
        assert_eq!(outcome, ApplyOutcome::Ignored, "{wrong:?}");
    }
    assert_eq!(
        apply(&mut state, 2, &grant(1, permit(3, 2))),
        ApplyOutcome::Done
    );
}

#[test]
fn open_permit_limits_purge_to_pinned_index() {
    let mut state = state_with_members();
    apply(&mut state, 20, &grant(1, permit(3, 2)));
    let purge = Command::Purge { upto: LogIndex(15) };
    assert_eq!(apply(&mut state, 21, &purge), ApplyOutcome::Done);
    assert_eq!(state.last_purged(), LogIndex(5));
    assert_eq!(apply(&mut state, 22, &purge), ApplyOutcome::Ignored);
    apply(&mut state, 23, &release(1));
    assert_eq!(apply(&mut state, 24, &purge), ApplyOutcome::Done);
    assert_eq!(state.last_purged(), LogIndex(15));
}
