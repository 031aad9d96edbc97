//! Tests of replica ranking and of detecting the end of an epoch.

use std::net::IpAddr;

use super::*;
use crate::backend::read_balancer::{ReadBalancer, ReadSessionCountGuard};
use crate::testing::epoch;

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
fn ranks_local_replica_first_then_least_loaded() {
    let view = view(&[(1, 0, 3), (2, 0, 9), (3, 0, 1), (4, 101, 0)]);
    let balancer = ReadBalancer::default();
    assert_eq!(ranking(&view, 2, None, &balancer), [2, 3, 1]);
    assert_eq!(ranking(&view, 4, None, &balancer), [3, 1, 2]);
    // Sessions that this proxy opened count before the view reports them.
    let _slots: Vec<_> = (0..5).map(|_| reserve_slot(&balancer, None, 3)).collect();
    assert_eq!(ranking(&view, 4, None, &balancer), [1, 3, 2]);
}

fn ranking(
    view: &ClusterView,
    local: u64,
    client: Option<IpAddr>,
    balancer: &ReadBalancer,
) -> Vec<u64> {
    let mut ids = Vec::new();
    let none = balancer.reserve(client, |load| {
        ids = ranked_replicas(view, Some(NodeId(local)), 100, load);
        None
    });
    assert!(none.is_none());
    ids.into_iter().map(|id| id.0).collect()
}

fn reserve_slot(
    balancer: &ReadBalancer,
    client: Option<IpAddr>,
    node: u64,
) -> ReadSessionCountGuard {
    balancer.reserve(client, |_| Some(NodeId(node))).unwrap()
}

/// Affinity matters because `KILL` refers to a session on one server, and a parallel dump reads one
/// server's snapshot.
#[test]
fn keeps_client_affinity_until_eviction_lag() {
    let client = |last| Some(IpAddr::from([192, 0, 2, last]));
    let balancer = ReadBalancer::default();
    let busy = view(&[(1, 0, 3), (2, 0, 9), (3, 0, 1)]);
    let first = reserve_slot(&balancer, client(7), 2);
    assert_eq!(ranking(&busy, 3, client(7), &balancer), [2, 3, 1]);
    assert_eq!(ranking(&busy, 3, client(8), &balancer), [3, 1, 2]);
    // At this lag, new clients go elsewhere, but this client's existing and new sessions stay.
    assert_eq!(
        ranking(&view(&[(1, 0, 0), (2, 150, 0)]), 1, client(7), &balancer),
        [2, 1]
    );
    assert_eq!(
        ranking(&view(&[(1, 0, 0), (2, 201, 0)]), 1, client(7), &balancer),
        [1]
    );
    drop(first);
    assert_eq!(ranking(&busy, 3, client(7), &balancer), [3, 1, 2]);
}

#[test]
fn excludes_unhealthy_stale_and_lagging_replicas() {
    let mut view = view(&[(1, 100, 0), (2, 201, 0), (3, 200, 0), (4, 0, 0), (5, 1, 0)]);
    view.nodes.get_mut(&NodeId(4)).unwrap().healthy = false;
    view.nodes.get_mut(&NodeId(5)).unwrap().is_stale = true;
    assert_eq!(ranking(&view, 9, None, &ReadBalancer::default()), [1]);
    let healthy = RoutingState::from_view(&view, 100).healthy_replicas;
    assert_eq!(healthy, BTreeSet::from([NodeId(1), NodeId(3)]));
}

#[tokio::test]
async fn outdated_view_does_not_end_epoch() {
    let route = |index: Option<u64>| RoutingState {
        epoch: index.map(epoch),
        ..RoutingState::default()
    };
    let (sender, receiver) = watch::channel(route(Some(3)));
    let mut ended = Box::pin(wait_for_primary_loss(receiver, epoch(5)));
    let mut step = async |next: RoutingState| {
        sender.send_replace(next);
        tokio::select! {
            biased;
            () = &mut ended => true,
            () = tokio::task::yield_now() => false,
        }
    };
    assert!(!step(route(None)).await);
    assert!(!step(route(Some(4))).await);
    let silent_predecessor = RoutingState {
        is_primary_silent: true,
        ..route(Some(4))
    };
    assert!(!step(silent_predecessor).await);
    assert!(!step(route(Some(5))).await);
    assert!(step(route(None)).await);
}
