//! A new leader whose replica is unhealthy.

use super::*;

fn health(is_healthy: bool) -> RoleInput {
    RoleInput::Server(MysqldHealthEvent::ReplicaHealth(is_healthy))
}

fn replica_with_candidate() -> TestNode {
    let mut node = TestNode::replica();
    node.step(ranks(vec![candidate(OTHER, 0)]));
    node
}

/// Returns a leader whose applier has just failed on the last transactions of the old epoch.
fn leader_with_failed_applier() -> TestNode {
    let mut node = replica_with_candidate();
    assert_eq!(node.lead(3), [propose(3, None)]);
    assert_eq!(node.step(health(false)), []);
    assert_eq!(node.apply(leader(3, ME), None).1, []);
    node
}

#[test]
fn begins_its_epoch_after_a_brief_applier_error() {
    let mut node = leader_with_failed_applier();
    node.now += ms(400);
    assert_eq!(node.step(health(true)), [propose(3, Some(ME))]);
}

#[test]
fn promotes_or_hands_over_after_an_error_during_the_start_of_its_epoch() {
    for recovers in [true, false] {
        let mut node = replica_with_candidate();
        node.lead(3);
        assert_eq!(node.apply(leader(3, ME), None).1, [propose(3, Some(ME))]);
        assert_eq!(node.step(health(false)), []);
        let (id, effects) = node.apply(leader(3, ME), Some(ME));
        assert_eq!(effects, []);
        node.now += ms(1000);
        let effects = node.step(health(recovers));
        let promotion = MysqldJob::Promote { epoch: Epoch(id) };
        assert_eq!(started_job(&effects), recovers.then_some(promotion));
        assert_eq!(has_transfer(&effects), !recovers);
    }
}

#[test]
fn hands_over_if_the_error_lasts() {
    let mut node = leader_with_failed_applier();
    node.now += ms(600);
    assert_eq!(node.step(health(false)), []);
    node.now += ms(400);
    assert!(has_transfer(&node.step(health(false))));
}

#[test]
fn hands_over_at_once_after_an_older_error() {
    let mut node = replica_with_candidate();
    node.step(health(false));
    node.now += ms(1000);
    assert!(has_transfer(&node.lead(3)));
}

#[test]
fn hands_over_at_once_to_a_better_peer() {
    let mut node = leader_with_failed_applier();
    assert!(has_transfer(&node.step(RoleInput::Ranks {
        own: TakeoverRank {
            is_behind: true,
            ..own_rank()
        },
        peers: vec![candidate(OTHER, 0)]
    })));
}
