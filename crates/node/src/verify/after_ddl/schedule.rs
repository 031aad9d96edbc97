//! Decides which replicas the check after DDL compares next. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_mysqld::PossiblyDivergedTables;
use quorate_types::{ClusterView, Epoch, NodeId, NodeView, Role};
use tokio::time::Instant;

use crate::core::shared_state::pending_checks::{
    PendingConsistencyChecks, TablesToVerifyAfterCatchUp,
};
use crate::feature_state::reported_state::PeerStates;
use crate::verify::results::TableComparison;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The upper limit of the exponential backoff after comparisons in which no replica matched.
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// After each comparison, the check pauses for this multiple of the time that the comparison took.
const COOLDOWN_FACTOR: u32 = 4;
/// The longest pause before a returning replica is compared. It is not zero, because a replica may return repeatedly.
const COOLDOWN_AFTER_RETURN_MAX: Duration = Duration::from_secs(10);

/// The result of comparing all suspect tables on a set of replicas.
#[derive(Default)]
pub(in crate::verify) struct ReplicaComparisonSummary {
    /// The replicas on which every suspect table was compared.
    pub(super) compared: BTreeSet<NodeId>,
    pub(super) differing: BTreeSet<NodeId>,
    /// Replicas that were skipped from some table on, because they had failed or fallen behind.
    pub(super) became_unavailable: BTreeSet<NodeId>,
}

impl ReplicaComparisonSummary {
    pub(super) fn record_differences(&mut self, outcomes: &[TableComparison]) {
        let differing = outcomes
            .iter()
            .filter(|outcome| outcome.result.difference().is_some());
        self.differing.extend(differing.map(|outcome| outcome.node));
    }

    pub(in crate::verify) fn is_equal(&self, node: NodeId) -> bool {
        self.compared.contains(&node) && !self.differing.contains(&node)
    }
}

/// The state of the check after DDL, which the primary keeps for one epoch.
#[derive(Default)]
pub(super) struct PostDdlCheckState {
    pub(super) epoch: Option<Epoch>,
    /// For each replica, the suspect tables that still have to be compared.
    unchecked: BTreeMap<NodeId, PossiblyDivergedTables>,
    /// For each replica, the suspects that it reported after computing them while catching up with
    /// the log.
    late: BTreeMap<NodeId, TablesToVerifyAfterCatchUp>,
    /// The number of consecutive comparisons in which no replica matched.
    failed_rounds: u32,
    /// The end of the retry backoff. New suspects cancel the backoff.
    backoff_until: Option<Instant>,
    /// The end of the cooldown after a comparison. It limits the load when statement-based writes
    /// keep creating suspects.
    cooldown_until: Option<Instant>,
    /// The replicas that were available at the previous poll.
    available: BTreeSet<NodeId>,
}

impl PostDdlCheckState {
    /// Schedules every `open` table for all replicas: one that matched the previous primary need not match this one.
    pub(super) fn new(
        epoch: Epoch,
        view: &ClusterView,
        own: NodeId,
        open: &PossiblyDivergedTables,
    ) -> Self {
        let others = other_servers(view, own)
            .into_keys()
            .filter(|_| !open.is_empty());
        Self {
            epoch: Some(epoch),
            unchecked: others.map(|id| (id, open.clone())).collect(),
            ..Self::default()
        }
    }

    /// Schedules the suspects that were found since the last call, and publishes them in `pending`.
    pub(super) fn collect_suspects(
        &mut self,
        pending: &mut PendingConsistencyChecks,
        view: &ClusterView,
        own: NodeId,
        peers: &PeerStates,
    ) {
        let others = other_servers(view, own);
        self.unchecked.retain(|id, _| others.contains_key(id));
        let new = pending.take_new();
        if new.is_some() {
            self.cancel_backoff();
        }
        for (id, node) in others {
            if let Some(new) = &new {
                self.unchecked.entry(id).or_default().merge(new);
            }
            // The replica may have computed these values after the others were compared.
            if let Some(late) = peers.get(&id).and_then(|peer| peer.late.as_ref())
                && self.late.get(&id) != Some(late)
                && !pending.is_compared(id, late)
            {
                self.unchecked.entry(id).or_default().merge(&late.suspects);
                self.late.insert(id, late.clone());
                self.cancel_backoff();
            }
            // A node that is being cloned must be checked again, because its donor may differ too.
            let open = pending.unresolved();
            if node.role == Role::Cloning && !open.is_empty() {
                self.unchecked.entry(id).or_default().merge(open);
            }
        }
        self.publish(pending);
        self.update_available(unmarked_replicas(view));
    }

    /// Returns the replicas to compare now.
    pub(super) fn replicas_to_compare(&self, view: &ClusterView) -> Vec<NodeId> {
        let pause = self.cooldown_until.max(self.backoff_until);
        match pause.is_some_and(|until| Instant::now() < until) {
            true => Vec::new(),
            false => comparable_replicas(&self.unchecked, view),
        }
    }

    /// Returns the tables that still have to be compared on any of `nodes`.
    pub(super) fn suspects_of(&self, nodes: &[NodeId]) -> PossiblyDivergedTables {
        let mut all = PossiblyDivergedTables::default();
        for suspects in nodes.iter().filter_map(|id| self.unchecked.get(id)) {
            all.merge(suspects);
        }
        all
    }

    /// Updates the pending checks and the backoff with the result of a comparison.
    pub(super) fn record_comparison(
        &mut self,
        pending: &mut PendingConsistencyChecks,
        summary: ReplicaComparisonSummary,
        duration: Duration,
    ) {
        // A replica may have failed and returned between two polls.
        let lost = &summary.became_unavailable;
        self.available.retain(|id| !lost.contains(id));
        let compared = summary.compared.iter();
        let equal: Vec<_> = compared.filter(|id| summary.is_equal(**id)).collect();
        if !pending.tables_moved() {
            for id in equal.iter().copied() {
                self.unchecked.remove(id);
                if let Some(late) = self.late.remove(id) {
                    pending.set_compared(*id, late);
                }
            }
            self.publish(pending);
        }
        self.failed_rounds = match equal.is_empty() {
            true => self.failed_rounds.saturating_add(1),
            false => 0,
        };
        let backoff = POLL_INTERVAL * 2_u32.pow(self.failed_rounds.min(8));
        self.backoff_until = Some(Instant::now() + backoff.min(BACKOFF_MAX));
        self.cooldown_until = Some(Instant::now() + duration * COOLDOWN_FACTOR);
    }

    /// Publishes the suspects and replicas that are still unchecked. Other nodes save the suspects,
    /// and a switchover avoids those replicas.
    fn publish(&self, pending: &mut PendingConsistencyChecks) {
        let nodes: Vec<NodeId> = self.unchecked.keys().copied().collect();
        pending.set_unresolved(self.suspects_of(&nodes), nodes.into_iter().collect());
    }

    fn cancel_backoff(&mut self) {
        (self.failed_rounds, self.backoff_until) = (0, None);
    }

    /// Shortens the backoff when a replica has become available.
    ///
    /// A comparison during which a replica failed consists mostly of timeouts. A backoff that is proportional to them
    /// would leave the returning replica unchecked for minutes.
    fn update_available(&mut self, available: BTreeSet<NodeId>) {
        if !available.is_subset(&self.available) {
            self.cancel_backoff();
            let latest = Instant::now() + COOLDOWN_AFTER_RETURN_MAX;
            self.cooldown_until = self.cooldown_until.map(|until| until.min(latest));
        }
        self.available = available;
    }
}

/// Returns all other nodes that have a mysqld.
fn other_servers(view: &ClusterView, own: NodeId) -> BTreeMap<NodeId, &NodeView> {
    let others = view.nodes.iter();
    let others = others.filter(|(id, node)| **id != own && node.role != Role::Witness);
    others.map(|(id, node)| (*id, node)).collect()
}

/// Returns the replicas with pending checks that can be compared now.
///
/// Returns none while any server is being cloned or repaired: the others must stay in service, so
/// that a further failure still leaves a failover candidate. Lagging replicas are excluded, because
/// they would block the writers of each table in vain, for minutes in total.
fn comparable_replicas(
    unchecked: &BTreeMap<NodeId, PossiblyDivergedTables>,
    view: &ClusterView,
) -> Vec<NodeId> {
    let is_being_replaced = |role| matches!(role, Role::Cloning | Role::Repairing);
    if view
        .nodes
        .values()
        .any(|node| is_being_replaced(node.role) && !node.placement.is_reporting)
    {
        return Vec::new();
    }
    let available = unmarked_replicas(view).into_iter();
    available.filter(|id| unchecked.contains_key(id)).collect()
}

/// Returns the available replicas that are not marked. A marked one stays unchecked until its repair.
fn unmarked_replicas(view: &ClusterView) -> BTreeSet<NodeId> {
    let mut replicas = available_replicas(view);
    replicas.retain(|id| !view.nodes[id].is_marked());
    replicas
}

/// Returns the replicas that are healthy and not lagging.
pub(super) fn available_replicas(view: &ClusterView) -> BTreeSet<NodeId> {
    let nodes = view.nodes.iter();
    let nodes = nodes.filter(|(_, node)| node.is_comparable_replica());
    nodes.map(|(id, _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, node};

    #[test]
    fn only_returning_replica_shortens_backoff() {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        let later = Some(Instant::now() + BACKOFF_MAX);
        let mut state = PostDdlCheckState {
            available: nodes(&[2, 3]),
            backoff_until: later,
            cooldown_until: later,
            ..PostDdlCheckState::default()
        };
        state.update_available(nodes(&[3]));
        assert_eq!((state.backoff_until, state.cooldown_until), (later, later));
        state.update_available(nodes(&[2, 3]));
        assert_eq!(state.backoff_until, None);
        assert!(state.cooldown_until <= Some(Instant::now() + COOLDOWN_AFTER_RETURN_MAX));
    }

    #[test]
    fn compares_healthy_replicas_unless_one_is_cloning() {
        let mut view = cluster([
            node(Role::Primary, true),
            node(Role::Replica, true),
            node(Role::Replica, false),
            node(Role::Replica, true),
        ]);
        view.primary = Some(NodeId(1));
        let unchecked = [2, 3]
            .map(|id| (NodeId(id), PossiblyDivergedTables::default()))
            .into();
        assert_eq!(comparable_replicas(&unchecked, &view), [NodeId(2)]);
        let lagging = NodeView {
            is_stale: true,
            ..node(Role::Replica, true)
        };
        view.nodes.insert(NodeId(3), lagging);
        assert_eq!(comparable_replicas(&unchecked, &view), [NodeId(2)]);
        view.nodes.insert(NodeId(3), node(Role::Cloning, true));
        assert_eq!(comparable_replicas(&unchecked, &view), []);
    }

    #[test]
    fn suspects_stay_pending_until_each_replica_is_equal() {
        let view = cluster([
            node(Role::Primary, true),
            node(Role::Replica, true),
            node(Role::Replica, true),
            node(Role::Witness, true),
        ]);
        let (mut state, mut pending) = (
            PostDdlCheckState::default(),
            PendingConsistencyChecks::default(),
        );
        pending.suspect_all();
        state.collect_suspects(&mut pending, &view, NodeId(1), &PeerStates::new());
        let affected = |pending: &PendingConsistencyChecks| {
            [1, 2, 3, 4].map(|id| pending.may_affect(NodeId(id)))
        };
        assert_eq!(affected(&pending), [false, true, true, false]);
        let both = vec![NodeId(2), NodeId(3)];
        assert_eq!(state.replicas_to_compare(&view), both);

        let summary = ReplicaComparisonSummary {
            compared: both.into_iter().collect(),
            differing: [NodeId(3)].into(),
            ..ReplicaComparisonSummary::default()
        };
        state.record_comparison(&mut pending, summary, Duration::from_secs(60));
        assert_eq!(affected(&pending), [false, false, true, false]);
        assert_eq!(state.replicas_to_compare(&view), []);
        (state.cooldown_until, state.backoff_until) = (None, None);
        assert_eq!(state.replicas_to_compare(&view), [NodeId(3)]);
    }
}
