//! Decides when the primary moves to a node that the operator prefers. Does no I/O.
//!
//! The primary returns only in a cluster in which no node has changed its state for a while. That rules out rolling
//! restarts, drills and flapping nodes, without any of them having to announce itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::{ClusterView, Members, NodeId, NodeView, Placement, Role, TakeoverPurpose};
use tokio::time::Instant;

/// A node with more lag is not current.
const CURRENT_LAG_MAX_MS: u64 = 5000;
/// The wait is this much longer while a node is unhealthy or catching up. By default it then outlasts the ten minutes for which a restart
/// or a drill waits for a node.
const DEGRADED_FACTOR: u32 = 4;
/// A node that loses the primary role within this multiple of the wait after a return has had a setback.
const PROBATION_FACTOR: u32 = 20;
/// Each consecutive setback doubles a node's wait, up to this many times.
const DOUBLINGS_MAX: u32 = 6;
/// The pause after a failed switchover, before any doubling.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// A rolling restart that has waited for a node to catch up stops the next one within this time.
const CATCH_UP_MEMORY: Duration = Duration::from_secs(10);

pub(super) struct PrimarySituation<'a> {
    pub(super) own: NodeId,
    pub(super) view: &'a ClusterView,
    pub(super) members: &'a Members,
    pub(super) is_held: bool,
    pub(super) has_pinned_sessions: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum PlacementDecision {
    /// This node is not the primary, or no node is preferred to it.
    Stay,
    Wait(ReturnDelay),
    Move(NodeId),
}

/// The reason why the primary stays on a node that is not preferred.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ReturnDelay {
    #[error("node {0} cannot take over now")]
    NotReady(NodeId),
    #[error(
        "`quorate switchover --to` holds it here; lift that with `quorate switchover --lift-hold`"
    )]
    Held,
    #[error("placement.return_after_s is 0; move it with `quorate switchover`")]
    Disabled,
    #[error("it stays until all nodes run the same versions of Quorate and MySQL")]
    Upgrade,
    #[error("it stays until the online schema change has finished")]
    SchemaChange,
    #[error("it moves to node {to} once the cluster has been stable for {} s", .wait.as_secs())]
    Unstable { to: NodeId, wait: Duration },
    #[error("its move to node {to} waits up to {} s for pinned sessions to end", .wait.as_secs())]
    PinnedSessions { to: NodeId, wait: Duration },
    #[error("the switchover will be retried: {0}")]
    Failed(String),
}

/// The time for which one node has been the primary.
#[derive(Clone, Copy)]
struct Tenure {
    node: NodeId,
    since: Instant,
    /// Whether it replaced a node with a lower preference.
    is_return: bool,
}

pub(super) struct PlacementPolicy {
    return_after: Duration,
    /// The role, health and placement of each node, and the time of their last change.
    states: BTreeMap<NodeId, (Role, bool, Placement)>,
    changed_at: Instant,
    /// When a node was last seen lagging, or waiting for a consistency check.
    catching_up_at: Option<Instant>,
    /// For each node that could take over, the time since which it has been current.
    current_since: BTreeMap<NodeId, Instant>,
    tenure: Option<Tenure>,
    setbacks: BTreeMap<NodeId, u32>,
    /// The end of the pause after a failed switchover, and its error.
    failure: Option<(Instant, String)>,
}

impl PlacementPolicy {
    pub(super) fn new(return_after: Duration, now: Instant) -> Self {
        Self {
            return_after,
            states: BTreeMap::new(),
            changed_at: now,
            catching_up_at: None,
            current_since: BTreeMap::new(),
            tenure: None,
            setbacks: BTreeMap::new(),
            failure: None,
        }
    }

    pub(super) fn observe(&mut self, view: &ClusterView, now: Instant) {
        let nodes = view
            .nodes
            .iter()
            .filter(|(_, node)| !node.placement.is_reporting);
        if nodes
            .clone()
            .any(|(_, node)| node.lag_ms > CURRENT_LAG_MAX_MS || node.may_differ())
        {
            self.catching_up_at = Some(now);
        }
        let states = nodes.map(|(id, node)| {
            (
                *id,
                (node.role, node.healthy && !node.is_stopping, node.placement),
            )
        });
        if std::mem::replace(&mut self.states, states.collect()) != self.states {
            self.changed_at = now;
        }
        let successors = view.successors(TakeoverPurpose::Switchover);
        let current = successors.filter(|(_, node)| node.lag_ms <= CURRENT_LAG_MAX_MS);
        let current =
            current.map(|(id, _)| (*id, self.current_since.get(id).copied().unwrap_or(now)));
        self.current_since = current.collect();

        let Some(node) = view
            .primary
            .filter(|id| self.tenure.is_none_or(|it| it.node != *id))
        else {
            return;
        };
        let preference = |id| view.nodes.get(&id).and_then(|it| it.placement.preference());
        let last = self.tenure;
        let is_return = last.is_some_and(|last| preference(node) > preference(last.node));
        self.tenure = Some(Tenure {
            node,
            since: now,
            is_return,
        });
        if let Some(last) = last {
            let is_short = now.duration_since(last.since)
                < self.wait_for(last.node).saturating_mul(PROBATION_FACTOR);
            let setbacks = self.setbacks.entry(last.node).or_default();
            *setbacks = if is_short {
                *setbacks + u32::from(last.is_return)
            } else {
                0
            };
        }
    }

    pub(super) fn on_failed_move(&mut self, to: NodeId, error: String, now: Instant) {
        self.failure = Some((now + RETRY_PAUSE * self.backoff(to), error));
    }

    /// Records a switchover that has paused the clients in vain.
    pub(super) fn on_setback(&mut self, to: NodeId, now: Instant) {
        *self.setbacks.entry(to).or_default() += 1;
        self.changed_at = now;
    }

    pub(super) fn decide(
        &self,
        situation: &PrimarySituation<'_>,
        now: Instant,
    ) -> PlacementDecision {
        let view = situation.view;
        let Some(own) = view
            .nodes
            .get(&situation.own)
            .filter(|own| own.role == Role::Primary)
        else {
            return PlacementDecision::Stay;
        };
        let mut better: Vec<_> = view.nodes.iter().map(|(id, node)| (*id, node)).collect();
        better.retain(|(id, node)| {
            let has_server = situation
                .members
                .get(id)
                .is_some_and(|member| !member.witness);
            has_server && !node.learner && node.placement.preference() > own.placement.preference()
        });
        better.sort_by_key(|(_, node)| std::cmp::Reverse(node.placement.priority));
        let Some((best, _)) = better.first() else {
            return PlacementDecision::Stay;
        };
        let not_ready = ReturnDelay::NotReady(*best);
        let target = match &self.failure {
            Some((until, error)) if now < *until => Err(ReturnDelay::Failed(error.clone())),
            _ if own.placement.is_drained => {
                let is_undrained = |_, node: &NodeView| !node.placement.is_drained;
                view.best_successor(TakeoverPurpose::Handover, is_undrained)
                    .ok_or(not_ready)
            }
            _ => self.check_return(situation).and_then(|()| {
                let target = self.return_target(situation, own, &better, now);
                target.unwrap_or(Err(not_ready))
            }),
        };
        target.map_or_else(PlacementDecision::Wait, PlacementDecision::Move)
    }

    /// Checks the obstacles that are the same for every target.
    fn check_return(&self, situation: &PrimarySituation<'_>) -> Result<(), ReturnDelay> {
        let nodes = || {
            situation
                .view
                .nodes
                .values()
                .filter(|node| !node.learner && node.role != Role::Down)
        };
        let versions: BTreeSet<_> = nodes().map(|node| &node.program_version).collect();
        let series: BTreeSet<_> = nodes().filter_map(NodeView::release_series).collect();
        let mut changes = nodes().filter_map(|node| node.table_change.as_ref());
        if situation.is_held {
            Err(ReturnDelay::Held)
        } else if self.return_after.is_zero() {
            Err(ReturnDelay::Disabled)
        } else if versions.len() > 1 || series.len() > 1 {
            Err(ReturnDelay::Upgrade)
        } else if changes.any(|change| change.ended.is_none()) {
            Err(ReturnDelay::SchemaChange)
        } else {
            Ok(())
        }
    }

    /// Chooses among the `better` nodes, which are sorted by priority. Returns `None` if none is current.
    fn return_target(
        &self,
        situation: &PrimarySituation<'_>,
        own: &NodeView,
        better: &[(NodeId, &NodeView)],
        now: Instant,
    ) -> Option<Result<NodeId, ReturnDelay>> {
        let is_degraded = self.states.values().any(|(_, is_healthy, _)| !is_healthy)
            || self
                .catching_up_at
                .is_some_and(|at| now < at + CATCH_UP_MEMORY);
        let factor = if is_degraded { DEGRADED_FACTOR } else { 1 };
        let current = better.iter().filter_map(|(to, node)| {
            let since = self.changed_at.max(*self.current_since.get(to)?);
            let wait = self
                .wait_for(*to)
                .max(self.return_after.saturating_mul(factor));
            // The new primary would leave again because of its disk.
            let is_slow = node
                .service
                .syncs_much_slower_than(own.service.disk_sync_us);
            (!is_slow).then(|| {
                (
                    *to,
                    *node,
                    wait,
                    now.duration_since(since).checked_sub(wait),
                )
            })
        });
        let (to, node, wait, overdue) = current.min_by_key(|(.., overdue)| overdue.is_none())?;
        let obstacle = situation
            .view
            .takeover_obstacle(node, TakeoverPurpose::Handover);
        Some(match overdue {
            None => Err(ReturnDelay::Unstable { to, wait }),
            Some(overdue) if situation.has_pinned_sessions && overdue < self.return_after => {
                let wait = self.return_after;
                Err(ReturnDelay::PinnedSessions { to, wait })
            }
            Some(_) if obstacle.is_some() => Err(ReturnDelay::NotReady(to)),
            Some(_) => Ok(to),
        })
    }

    fn wait_for(&self, node: NodeId) -> Duration {
        self.return_after.saturating_mul(self.backoff(node))
    }

    fn backoff(&self, node: NodeId) -> u32 {
        1 << self
            .setbacks
            .get(&node)
            .map_or(0, |count| DOUBLINGS_MAX.min(*count))
    }
}

#[cfg(test)]
mod tests;
