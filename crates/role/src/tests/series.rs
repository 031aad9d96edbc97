//! Tests of how release series, apply backlog and data mismatches affect the choice of the primary.

use super::*;

const NEWER: ReleaseSeries = (9, 7, 0);

fn peer(node: NodeId, healthy: bool, series: ReleaseSeries) -> FailoverCandidate {
    FailoverCandidate {
        healthy,
        series,
        ..candidate(node, 0)
    }
}

#[test]
fn newer_server_yields_to_older_unless_reelected() {
    let mut node = TestNode::replica();
    node.step(RoleInput::Series(NEWER));
    node.step(RoleInput::Peers(vec![
        peer(NodeId(3), true, NEWER),
        peer(OTHER, false, SERIES),
    ]));
    node.step(RoleInput::Peers(vec![
        peer(NodeId(3), true, NEWER),
        peer(OTHER, true, SERIES),
    ]));
    let transfer = RoleEffect::Transfer {
        leader: leader(3, ME),
        to: OTHER,
    };
    let effects = node.lead(3);
    assert!(effects.contains(&transfer), "{effects:?}");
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
    node.step(RoleInput::Series(SERIES));
    node.step(RoleInput::Peers(vec![peer(OTHER, true, NEWER)]));
    assert_eq!(node.step(RoleInput::Switchover { to: OTHER }), []);
    // The newer server still gets leadership if it is the only one left.
    assert!(has_transfer(
        &node.step(RoleInput::Server(MysqldHealthEvent::Exited))
    ));
}

#[test]
fn prefers_oldest_series_over_least_lag() {
    let (mut node, _) = TestNode::primary();
    node.step(RoleInput::Series(NEWER));
    let lagging = FailoverCandidate {
        lag: 9,
        ..peer(NodeId(3), true, SERIES)
    };
    node.step(RoleInput::Peers(vec![peer(OTHER, true, NEWER), lagging]));
    let effects = node.step(RoleInput::Server(MysqldHealthEvent::Exited));
    assert!(effects.contains(&RoleEffect::Transfer {
        leader: leader(3, ME),
        to: NodeId(3)
    }));
}

#[test]
fn new_leader_with_a_long_backlog_yields_to_an_equally_suitable_peer() {
    let ahead = peer(OTHER, true, SERIES);
    let differing = FailoverCandidate {
        has_mismatch: true,
        ..ahead
    };
    for (lags, peer, yields) in [
        (true, ahead, true),
        (false, ahead, false),
        (true, differing, false),
    ] {
        let mut node = TestNode::replica();
        node.step(RoleInput::Series(SERIES));
        node.step(RoleInput::LagsBehindPeer(lags));
        node.step(RoleInput::Peers(vec![peer]));
        assert_eq!(has_transfer(&node.lead(3)), yields);
    }
}

#[test]
fn advancing_promotion_yields_to_a_peer_that_is_ready() {
    for (lags_behind, peer_lag, yields) in [(false, 0, false), (true, 1, false), (true, 0, true)] {
        let mut node = TestNode::replica();
        node.step(RoleInput::Series(SERIES));
        node.step(RoleInput::Peers(vec![candidate(OTHER, peer_lag)]));
        node.lead(3);
        node.apply(leader(3, ME), None);
        node.apply(leader(3, ME), Some(ME));
        let transfer = RoleEffect::Transfer {
            leader: leader(3, ME),
            to: OTHER,
        };
        assert_eq!(
            node.step(RoleInput::LagsBehindPeer(lags_behind))
                .contains(&transfer),
            yields
        );
    }
}

#[test]
fn only_a_blocked_promotion_is_abandoned_for_a_replica_that_differs() {
    let timing = FailoverTimeouts::default();
    for (has_mismatch, cannot_commit, waited, yields) in [
        (false, false, timing.promotion_stall, true),
        (true, false, timing.transfer_interval, false),
        (true, true, timing.promotion_stall, false),
        (true, true, timing.transfer_interval, true),
    ] {
        let mut node = TestNode::replica();
        node.step(RoleInput::CannotCommit(cannot_commit));
        let other = FailoverCandidate {
            has_mismatch,
            ..peer(OTHER, true, SERIES)
        };
        let blocked = candidate(NodeId(3), u64::MAX);
        node.step(RoleInput::Peers(vec![other, blocked]));
        node.lead(3);
        node.apply(leader(3, ME), None);
        node.apply(leader(3, ME), Some(ME));
        node.now += waited;
        let transfer = RoleEffect::Transfer {
            leader: leader(3, ME),
            to: OTHER,
        };
        assert_eq!(node.step(RoleInput::Tick).contains(&transfer), yields);
    }
}

#[test]
fn mismatched_server_keeps_a_leadership_that_a_blocked_peer_returns() {
    for (lag, yields_again) in [(u64::MAX, false), (0, true)] {
        let mut node = TestNode::replica();
        node.step(RoleInput::DataMismatch(true));
        node.step(RoleInput::Peers(vec![candidate(OTHER, lag)]));
        assert!(has_transfer(&node.lead(3)));
        node.follow();
        node.now += FailoverTimeouts::default().transfer_interval + ms(600);
        assert_eq!(has_transfer(&node.lead(5)), yields_again);
    }
}

#[test]
fn mismatched_server_is_promoted_only_as_last_resort() {
    let mut node = TestNode::replica();
    node.step(RoleInput::DataMismatch(true));
    let matching = peer(OTHER, true, SERIES);
    let lagging = FailoverCandidate { lag: 9, ..matching };
    let mismatched = FailoverCandidate {
        node: NodeId(3),
        has_mismatch: true,
        ..matching
    };
    node.step(RoleInput::Peers(vec![lagging, mismatched]));
    let effects = node.lead(3);
    let to_matching = RoleEffect::Transfer {
        leader: leader(3, ME),
        to: OTHER,
    };
    assert!(effects.contains(&to_matching), "{effects:?}");

    let mut node = TestNode::replica();
    node.step(RoleInput::DataMismatch(true));
    node.step(RoleInput::Peers(vec![mismatched]));
    assert!(!has_transfer(&node.lead(3)));
}
