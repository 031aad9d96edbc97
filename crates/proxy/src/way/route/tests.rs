//! Tests of replica ranking and of detecting the end of an epoch.

use std::net::IpAddr;

use super::*;
use crate::testing::epoch;
use crate::way::readers::{Readers, Seat};

fn view(nodes: &[(u64, u64, u64)]) -> ClusterView {
    let mut view = ClusterView::default();
    for (id, lag_transactions, sessions) in nodes {
        let node = NodeView {
            role: Role::Replica,
            healthy: true,
            lag_transactions: *lag_transactions,
            sessions: *sessions,
            ..NodeView::default()
        };
        view.nodes.insert(NodeId(*id), node);
    }
    view
}

#[test]
fn the_local_replica_comes_first_then_the_least_loaded() {
    let view = view(&[(1, 0, 3), (2, 0, 9), (3, 0, 1), (4, 101, 0)]);
    let readers = Readers::default();
    assert_eq!(found(&view, 2, None, &readers), [2, 3, 1]);
    assert_eq!(found(&view, 4, None, &readers), [3, 1, 2]);
    // Sessions that this proxy opened count before the view reports them.
    let _seats: Vec<_> = (0..5).map(|_| seat(&readers, None, 3)).collect();
    assert_eq!(found(&view, 4, None, &readers), [1, 3, 2]);
}

fn found(view: &ClusterView, local: u64, client: Option<IpAddr>, readers: &Readers) -> Vec<u64> {
    let mut found = Vec::new();
    let none = readers.take(client, |known| {
        found = replicas(view, Some(NodeId(local)), 100, known);
        None
    });
    assert!(none.is_none());
    found.into_iter().map(|id| id.0).collect()
}

fn seat(readers: &Readers, client: Option<IpAddr>, node: u64) -> Seat {
    readers.take(client, |_| Some(NodeId(node))).unwrap()
}

/// Affinity matters because `KILL` refers to a session on one server, and a parallel dump reads one
/// server's snapshot.
#[test]
fn a_client_goes_where_its_other_sessions_are_while_that_replica_keeps_them() {
    let client = |last| Some(IpAddr::from([192, 0, 2, last]));
    let readers = Readers::default();
    let busy = view(&[(1, 0, 3), (2, 0, 9), (3, 0, 1)]);
    let first = seat(&readers, client(7), 2);
    assert_eq!(found(&busy, 3, client(7), &readers), [2, 3, 1]);
    assert_eq!(found(&busy, 3, client(8), &readers), [3, 1, 2]);
    // At this lag, new clients go elsewhere, but this client's existing and new sessions stay.
    assert_eq!(
        found(&view(&[(1, 0, 0), (2, 150, 0)]), 1, client(7), &readers),
        [2, 1]
    );
    assert_eq!(
        found(&view(&[(1, 0, 0), (2, 201, 0)]), 1, client(7), &readers),
        [1]
    );
    drop(first);
    assert_eq!(found(&busy, 3, client(7), &readers), [3, 1, 2]);
}

#[test]
fn only_healthy_replicas_within_the_bound_are_fit() {
    let mut view = view(&[(1, 100, 0), (2, 201, 0), (3, 200, 0), (4, 0, 0), (5, 1, 0)]);
    view.nodes.get_mut(&NodeId(4)).unwrap().healthy = false;
    view.nodes.get_mut(&NodeId(5)).unwrap().is_stale = true;
    assert_eq!(found(&view, 9, None, &Readers::default()), [1]);
    let fit = Route::of(&view, 100).fit;
    assert_eq!(fit, BTreeSet::from([NodeId(1), NodeId(3)]));
}

#[tokio::test]
async fn a_view_that_lags_behind_the_gate_ends_nothing() {
    let route = |index: Option<u64>| Route {
        epoch: index.map(epoch),
        ..Route::default()
    };
    let (sender, receiver) = watch::channel(route(Some(3)));
    let mut over = Box::pin(epoch_over(receiver, epoch(5)));
    let mut step = async |next: Route| {
        sender.send_replace(next);
        tokio::select! {
            biased;
            () = &mut over => true,
            () = tokio::task::yield_now() => false,
        }
    };
    assert!(!step(route(None)).await);
    assert!(!step(route(Some(4))).await);
    assert!(!step(route(Some(5))).await);
    assert!(step(route(None)).await);
}
