//! Tests of how release series, apply backlog and data mismatches affect the choice of the primary.

use super::*;

const NEWER: Series = (9, 7, 0);

fn peer(node: NodeId, healthy: bool, series: Series) -> Candidate {
    Candidate {
        healthy,
        series,
        ..candidate(node, 0)
    }
}

#[test]
fn a_newer_server_leaves_leadership_to_an_older_one_until_it_comes_back() {
    let mut node = Node::replica();
    node.step(Input::Series(NEWER));
    node.step(Input::Peers(vec![
        peer(NodeId(3), true, NEWER),
        peer(OTHER, false, SERIES),
    ]));
    node.step(Input::Peers(vec![
        peer(NodeId(3), true, NEWER),
        peer(OTHER, true, SERIES),
    ]));
    let transfer = Effect::Transfer {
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
        matches!(&effects[0], Effect::Report(why) if why.contains("node 2 runs 8.4")),
        "{effects:?}"
    );
    assert!(matches!(starts(&effects), Some(Job::Promote { .. })));
}

#[test]
fn an_older_server_is_promoted_and_takes_no_order_to_make_a_newer_one_primary() {
    let (mut node, _) = Node::primary();
    node.step(Input::Series(SERIES));
    node.step(Input::Peers(vec![peer(OTHER, true, NEWER)]));
    assert_eq!(node.step(Input::Switchover { to: OTHER }), []);
    // The newer server still gets leadership if it is the only one left.
    assert!(transfers(&node.step(Input::Server(ServerEvent::Exited))));
}

#[test]
fn leadership_goes_to_the_oldest_series_before_it_goes_to_the_nearest() {
    let (mut node, _) = Node::primary();
    node.step(Input::Series(NEWER));
    let far = Candidate {
        behind: 9,
        ..peer(NodeId(3), true, SERIES)
    };
    node.step(Input::Peers(vec![peer(OTHER, true, NEWER), far]));
    let effects = node.step(Input::Server(ServerEvent::Exited));
    assert!(effects.contains(&Effect::Transfer {
        leader: leader(3, ME),
        to: NodeId(3)
    }));
}

#[test]
fn new_leader_with_a_long_backlog_yields_to_an_equally_suitable_peer() {
    let ahead = peer(OTHER, true, SERIES);
    let differing = Candidate {
        differs: true,
        ..ahead
    };
    for (lags, peer, yields) in [
        (true, ahead, true),
        (false, ahead, false),
        (true, differing, false),
    ] {
        let mut node = Node::replica();
        node.step(Input::Series(SERIES));
        node.step(Input::LagsBehindPeer(lags));
        node.step(Input::Peers(vec![peer]));
        assert_eq!(transfers(&node.lead(3)), yields);
    }
}

#[test]
fn slow_promotion_is_not_abandoned_for_a_replica_that_differs() {
    for differs in [false, true] {
        let mut node = Node::replica();
        let other = Candidate {
            differs,
            ..peer(OTHER, true, SERIES)
        };
        node.step(Input::Peers(vec![other]));
        node.lead(3);
        node.apply(leader(3, ME), None);
        node.apply(leader(3, ME), Some(ME));
        node.now += Timing::default().promotion_stall;
        assert_eq!(transfers(&node.step(Input::Tick)), !differs);
    }
}

#[test]
fn a_server_whose_rows_differ_is_primary_only_if_there_is_no_other() {
    let mut node = Node::replica();
    node.step(Input::Differs(true));
    let right = peer(OTHER, true, SERIES);
    let far = Candidate { behind: 9, ..right };
    let wrong = Candidate {
        node: NodeId(3),
        differs: true,
        ..right
    };
    node.step(Input::Peers(vec![far, wrong]));
    let effects = node.lead(3);
    let to_the_right_one = Effect::Transfer {
        leader: leader(3, ME),
        to: OTHER,
    };
    assert!(effects.contains(&to_the_right_one), "{effects:?}");

    let mut node = Node::replica();
    node.step(Input::Differs(true));
    node.step(Input::Peers(vec![wrong]));
    assert!(!transfers(&node.lead(3)));
}
