//! Tests of when the primary moves to a preferred node.

use quorate_types::{Member, Priority, SchemaChangeProgress};

use super::*;
use crate::testing::{cluster, node};

const WAIT_S: u64 = 100;
const PREFERRED: NodeId = NodeId(2);

/// Three healthy nodes, as node 1 sees them. It is the primary, and node 2 is preferred.
struct TestCluster {
    policy: PlacementPolicy,
    view: ClusterView,
    now: Instant,
    is_held: bool,
    has_pinned_sessions: bool,
}

impl TestCluster {
    fn new() -> Self {
        let now = Instant::now();
        let mut this = Self {
            policy: PlacementPolicy::new(Duration::from_secs(WAIT_S), now),
            view: cluster([(); 3].map(|()| node(Role::Replica, true))),
            now,
            is_held: false,
            has_pinned_sessions: false,
        };
        this.node(2).placement.priority = Priority::MAX;
        this.set_primary(1);
        this
    }

    fn node(&mut self, id: u64) -> &mut NodeView {
        self.view.nodes.get_mut(&NodeId(id)).unwrap()
    }

    fn set_primary(&mut self, id: u64) {
        self.view
            .nodes
            .values_mut()
            .for_each(|node| node.role = Role::Replica);
        (self.node(id).role, self.view.primary) = (Role::Primary, Some(NodeId(id)));
    }

    fn step(&mut self) -> PlacementDecision {
        self.now += Duration::from_secs(1);
        self.policy.observe(&self.view, self.now);
        let situation = PrimarySituation {
            own: NodeId(1),
            view: &self.view,
            members: &(1..=3).map(|id| (NodeId(id), Member::default())).collect(),
            is_held: self.is_held,
            has_pinned_sessions: self.has_pinned_sessions,
        };
        self.policy.decide(&situation, self.now)
    }

    /// Returns the multiple of the configured wait after which the primary moves, and its target.
    fn next_move(&mut self) -> Option<(u64, NodeId)> {
        (0..100 * WAIT_S).find_map(|second| match self.step() {
            PlacementDecision::Move(to) => Some((second / WAIT_S, to)),
            _ => None,
        })
    }
}

#[test]
fn each_obstacle_delays_or_prevents_the_return() {
    type Change = fn(&mut TestCluster);
    let cases: [(Option<u64>, Change); 15] = [
        (Some(1), |_| ()),
        (Some(2), |it| it.has_pinned_sessions = true),
        (Some(4), |it| it.node(3).role = Role::Down),
        (Some(4), |it| it.node(3).is_stopping = true),
        (Some(4), |it| it.node(3).lag_ms = 6000),
        (Some(0), |it| {
            (it.is_held, it.node(1).placement.is_drained) = (true, true)
        }),
        (None, |it| it.is_held = true),
        (None, |it| it.policy.return_after = Duration::ZERO),
        (None, |it| it.node(3).program_version = "99.0.0".into()),
        (None, |it| {
            it.node(1).table_change = Some(SchemaChangeProgress::default())
        }),
        (None, |it| it.node(2).lag_ms = 2000),
        (None, |it| it.node(2).service.disk_sync_us = 90_000),
        (None, |it| it.node(2).placement.is_drained = true),
        (None, |it| it.node(2).learner = true),
        (None, |it| it.node(1).placement.priority = Priority::MAX),
    ];
    for (row, (expected, change)) in cases.into_iter().enumerate() {
        let mut cluster = TestCluster::new();
        change(&mut cluster);
        cluster.node(3).healthy = cluster.node(3).role != Role::Down;
        assert_eq!(
            cluster.next_move(),
            expected.map(|waits| (waits, PREFERRED)),
            "row {row}"
        );
    }
}

#[test]
fn restarts_of_any_node_but_a_reporting_replica_postpone_the_return() {
    for (id, is_reporting) in [(2, false), (3, false), (3, true)] {
        let mut cluster = TestCluster::new();
        cluster.node(3).placement.is_reporting = is_reporting;
        let has_moved = (0..20 * WAIT_S).any(|second| {
            cluster.node(id).healthy = second % WAIT_S != 0;
            cluster.step() == PlacementDecision::Move(PREFERRED)
        });
        assert_eq!(has_moved, is_reporting);
    }
}

#[test]
fn wait_doubles_while_the_preferred_node_fails_again_and_resets_after_a_long_tenure() {
    let mut cluster = TestCluster::new();
    for (expected, tenure_s) in [(1, 60), (2, 60), (4, 60), (8, 200 * WAIT_S), (1, 60)] {
        assert_eq!(cluster.next_move(), Some((expected, PREFERRED)));
        cluster.set_primary(2);
        assert_eq!(cluster.step(), PlacementDecision::Stay);
        cluster.now += Duration::from_secs(tenure_s);
        cluster.set_primary(1);
    }
}

#[test]
fn failed_switchover_is_retried_later_or_with_the_next_best_node() {
    let mut cluster = TestCluster::new();
    cluster.node(3).placement.priority = Priority::try_from(60).unwrap();
    assert_eq!(cluster.next_move(), Some((1, PREFERRED)));
    cluster.policy.on_setback(PREFERRED, cluster.now);
    cluster
        .policy
        .on_failed_move(PREFERRED, "no".into(), cluster.now);
    assert_eq!(
        cluster.step(),
        PlacementDecision::Wait(ReturnDelay::Failed("no".into()))
    );
    assert_eq!(cluster.next_move().map(|(_, to)| to), Some(NodeId(3)));
}
