//! Tests of how the ranks of the nodes affect the choice of the primary.

use std::cmp::Reverse;

use quorate_types::Priority;

use super::*;

type Change = fn(&mut TakeoverRank);

const THIRD: NodeId = NodeId(3);
const EQUAL: Change = |_| ();
const NEWER: Change = |rank| rank.series = (9, 7, 0);
const DIFFERS: Change = |rank| rank.may_differ = true;
const BLOCKED: Change = |rank| rank.cannot_commit = true;
const DRAINED: Change = |rank| rank.is_drained = true;
const BEHIND: Change = |rank| rank.is_behind = true;
const PREFERRED: Change = |rank| rank.priority = Reverse(Priority::MAX);
const BACKLOG: Change = |rank| rank.backlog = 9;

/// Returns the input with this node's rank, and those of nodes 2 and up.
fn ranked(own: Change, peers: &[Change]) -> RoleInput {
    let rank = |change: Change| {
        let mut rank = own_rank();
        change(&mut rank);
        rank
    };
    let peers = (2..).zip(peers).map(|(id, change)| FailoverCandidate {
        node: NodeId(id),
        healthy: true,
        rank: rank(*change),
    });
    RoleInput::Ranks {
        own: rank(own),
        peers: peers.collect(),
    }
}

fn transfer_target(effects: &[RoleEffect]) -> Option<NodeId> {
    effects.iter().find_map(|effect| match effect {
        RoleEffect::Transfer { to, .. } => Some(*to),
        _ => None,
    })
}

fn promoting() -> TestNode {
    let mut node = TestNode::replica();
    node.lead(3);
    node.apply(leader(3, ME), None);
    node.apply(leader(3, ME), Some(ME));
    node
}

#[test]
fn new_leader_yields_to_a_clearly_better_peer() {
    let preferred_but_behind: Change = |rank| {
        PREFERRED(rank);
        BEHIND(rank);
    };
    let cases: [(Change, &[Change], _); 12] = [
        (BACKLOG, &[EQUAL], None),
        (BLOCKED, &[EQUAL], None),
        (BEHIND, &[EQUAL], Some(OTHER)),
        (BEHIND, &[DIFFERS], None),
        (BEHIND, &[DRAINED], None),
        (DIFFERS, &[DIFFERS], None),
        (DIFFERS, &[DIFFERS, BACKLOG], Some(THIRD)),
        (NEWER, &[NEWER, BACKLOG], Some(THIRD)),
        (DRAINED, &[BEHIND], Some(OTHER)),
        (DRAINED, &[BLOCKED], None),
        (EQUAL, &[EQUAL, PREFERRED], Some(THIRD)),
        (EQUAL, &[preferred_but_behind], None),
    ];
    for (row, (own, peers, expected)) in cases.into_iter().enumerate() {
        let mut node = TestNode::replica();
        node.step(ranked(own, peers));
        assert_eq!(transfer_target(&node.lead(3)), expected, "row {row}");
    }
}

#[test]
fn newer_server_is_promoted_if_leadership_returns() {
    let mut node = TestNode::replica();
    node.step(ranked(NEWER, &[EQUAL]));
    assert!(has_transfer(&node.lead(3)));
    node.follow();
    // The older server did not take over. A newer primary is better than none, but a warning is
    // logged.
    node.now += ms(600);
    assert_eq!(node.lead(5), [propose(5, None)]);
    let (_, effects) = node.apply(leader(5, ME), None);
    assert_eq!(effects, [propose(5, Some(ME))]);
    let (_, effects) = node.apply(leader(5, ME), Some(ME));
    assert!(
        matches!(&effects[0], RoleEffect::Report(message) if message.contains("node 2 runs 8.4")),
        "{effects:?}"
    );
    assert!(matches!(
        started_job(&effects),
        Some(MysqldJob::Promote { .. })
    ));
}

#[test]
fn ignores_switchover_to_newer_series() {
    let (mut node, _) = TestNode::primary();
    node.step(ranked(EQUAL, &[NEWER]));
    assert_eq!(node.step(RoleInput::Switchover { to: OTHER }), []);
    // The newer server still gets leadership if it is the only one left.
    assert!(has_transfer(
        &node.step(RoleInput::Server(MysqldHealthEvent::Exited))
    ));
}

#[test]
fn primary_stays_until_it_fails_and_then_chooses_the_best_peer() {
    let (mut node, _) = TestNode::primary();
    assert_eq!(node.step(ranked(DRAINED, &[EQUAL, PREFERRED])), []);
    let effects = node.step(RoleInput::Server(MysqldHealthEvent::Exited));
    assert_eq!(transfer_target(&effects), Some(THIRD));
}

#[test]
fn advancing_promotion_yields_to_a_better_placed_peer_that_is_ready() {
    for (row, (own, peer, yields)) in [
        (EQUAL, EQUAL, false),
        (DIFFERS, EQUAL, false),
        (BEHIND, BACKLOG, false),
        (BEHIND, EQUAL, true),
        (EQUAL, PREFERRED, true),
    ]
    .into_iter()
    .enumerate()
    {
        let effects = promoting().step(ranked(own, &[peer]));
        assert_eq!(has_transfer(&effects), yields, "row {row}");
    }
}

#[test]
fn only_a_blocked_promotion_is_abandoned_for_a_replica_that_differs() {
    let timing = FailoverTimeouts::default();
    for (own, other, waited, yields) in [
        (EQUAL, EQUAL, timing.promotion_stall, true),
        (EQUAL, DRAINED, timing.promotion_stall, true),
        (EQUAL, DIFFERS, timing.transfer_interval, false),
        (BLOCKED, DIFFERS, timing.promotion_stall, false),
        (BLOCKED, DIFFERS, timing.transfer_interval, true),
    ] {
        let mut node = promoting();
        node.step(ranked(own, &[other, BLOCKED]));
        node.now += waited;
        let target = transfer_target(&node.step(RoleInput::Tick));
        assert_eq!(target, yields.then_some(OTHER));
    }
}

#[test]
fn mismatched_server_keeps_a_leadership_that_a_blocked_peer_returns() {
    for (peer, yields_again) in [(BLOCKED, false), (EQUAL, true)] {
        let mut node = TestNode::replica();
        node.step(ranked(DIFFERS, &[peer]));
        assert!(has_transfer(&node.lead(3)));
        node.follow();
        node.now += FailoverTimeouts::default().transfer_interval + ms(600);
        assert_eq!(has_transfer(&node.lead(5)), yields_again);
    }
}
