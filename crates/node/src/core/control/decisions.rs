//! Decisions made for each new view of the cluster: whether this node serves reads, and which node should be primary.

use std::sync::Arc;

use quorate_role::{FailoverCandidate, ReleaseSeries, RoleInput};
use quorate_types::{ClusterView, Epoch, NodeId, NodeView, Role, Rule};
use tokio::time::Instant;

use super::log_shipping::LogShipping;
use crate::core::context::NodeContext;
use crate::core::leader::candidates::{release_series, to_candidate};

/// The apply time, in milliseconds, that a leadership transfer must save to be worthwhile. The
/// transfer itself takes less.
const TRANSFER_GAIN_MS: u64 = 300;

/// Derives read eligibility and the inputs of the role state machine from each new cluster view.
pub(crate) struct ClusterViewEvaluator {
    context: Arc<NodeContext>,
    /// The latest epoch that had a primary.
    last_epoch: Option<Epoch>,
    leader_contact_at: Instant,
    log_shipping: LogShipping,
    last_sent: LastSentRoleMachineInputs,
}

/// The values that were last sent to the role state machine, so that only changes are sent.
#[derive(Default)]
struct LastSentRoleMachineInputs {
    candidates: Vec<FailoverCandidate>,
    series: Option<ReleaseSeries>,
    differs: bool,
    cannot_commit: bool,
    lags: bool,
}

impl ClusterViewEvaluator {
    pub(crate) fn new(context: &Arc<NodeContext>) -> Self {
        Self {
            context: context.clone(),
            last_epoch: None,
            leader_contact_at: Instant::now(),
            log_shipping: LogShipping::default(),
            last_sent: LastSentRoleMachineInputs::default(),
        }
    }

    pub(crate) async fn on_view(&mut self, view: &ClusterView) {
        if self.context.participation.has_leader_contact() {
            self.leader_contact_at = Instant::now();
        }
        self.context
            .serving
            .set_serves_reads(self.may_serve_reads(view));
        self.last_epoch = view.primary.and(view.epoch).or(self.last_epoch);
        self.send_role_inputs(view).await;
    }

    fn may_serve_reads(&self, view: &ClusterView) -> bool {
        let node = self.context.node();
        let own = view.nodes.get(&node);
        let is_healthy = own.is_some_and(|own| {
            own.role == Role::Replica && own.healthy && !own.is_stale && !own.may_differ()
        });
        let raft = self.context.raft_view();
        let is_member = raft.voters.contains(&node) || raft.learners.contains(&node);
        let participation = &self.context.participation;
        is_healthy
            && is_member
            && !participation.is_removed()
            && !participation.is_excluded()
            && self.leader_contact_at.elapsed() < self.context.config.timing.ro_stale_max
    }

    async fn send_role_inputs(&mut self, view: &ClusterView) {
        let own = view.nodes.get(&self.context.node());
        let own_series = own.and_then(|own| release_series(&own.server_version));
        let candidates = self.candidates(view, own_series.unwrap_or_default());
        // A switchover has already chosen its target.
        let handed_over = self.context.recent.switchover_epochs();
        let is_switchover = self
            .last_epoch
            .is_some_and(|epoch| handed_over.contains(&epoch));
        let current = LastSentRoleMachineInputs {
            lags: !is_switchover && own.is_some_and(|own| lags_behind(own, &candidates, view)),
            candidates,
            series: own_series.or(self.last_sent.series),
            differs: own.is_some_and(NodeView::may_differ),
            cannot_commit: own.is_some_and(|own| !own.service.commit_problem.is_empty()),
        };
        let mut inputs = Vec::new();
        if let Some(series) = current
            .series
            .filter(|_| current.series != self.last_sent.series)
        {
            inputs.push(RoleInput::Series(series));
        }
        if current.differs != self.last_sent.differs {
            inputs.push(RoleInput::DataMismatch(current.differs));
        }
        if current.cannot_commit != self.last_sent.cannot_commit {
            inputs.push(RoleInput::CannotCommit(current.cannot_commit));
        }
        if current.lags != self.last_sent.lags {
            inputs.push(RoleInput::LagsBehindPeer(current.lags));
        }
        if current.candidates != self.last_sent.candidates {
            inputs.push(RoleInput::Peers(current.candidates.clone()));
        }
        self.last_sent = current;
        for input in inputs {
            self.context.notify_control(input).await;
        }
    }

    fn candidates(
        &mut self,
        view: &ClusterView,
        own_series: ReleaseSeries,
    ) -> Vec<FailoverCandidate> {
        let raft = self.context.raft_view();
        // A leader without a server must ship its log first. A node that is missing entries could
        // not take over, and the failed transfer would end the term that the repairs need.
        let own = view.nodes.get(&self.context.node());
        let is_server_down = own.is_some_and(|own| {
            matches!(own.role, Role::Repairing | Role::Cloning) || own.is_marked()
        });
        let ships_log =
            self.context.config.witness || (is_server_down && Rule::SuccessorNeedsTheLog.holds());
        let now = Instant::now();
        match ships_log {
            true => self.log_shipping.observe(&raft, now),
            false => self.log_shipping = LogShipping::default(),
        }
        let needs_no_wait = |id: NodeId| {
            let matched = raft.matched.get(&id).copied().flatten();
            !ships_log || matched >= raft.last_log || self.log_shipping.has_stalled(id, now)
        };
        let others = raft.voters.iter().filter(|id| **id != self.context.node());
        let mut candidates = candidates(view, others, needs_no_wait, own_series);
        let pending_checks = self.context.shared.pending_checks.borrow();
        for candidate in &mut candidates {
            // A pending consistency check may still find a mismatch, which is reason enough to
            // prefer another candidate.
            candidate.has_mismatch |= pending_checks.may_affect(candidate.node);
        }
        candidates
    }
}

/// Returns whether the best other candidate would finish applying its backlog clearly sooner than
/// this node's server.
fn lags_behind(own: &NodeView, candidates: &[FailoverCandidate], view: &ClusterView) -> bool {
    let nearest =
        FailoverCandidate::best(candidates).and_then(|nearest| view.nodes.get(&nearest.node));
    nearest.is_some_and(|peer| {
        // An estimate can be wrong, so the peer must also be ahead in the log.
        peer.executed.count() > own.executed.count()
            && peer.busy_ms.saturating_add(TRANSFER_GAIN_MS) < own.busy_ms
    })
}

/// Describes each of the other `voters` as a failover candidate: whether it could take over, and
/// how far behind it is. A server of unknown version is assumed to be of the release series `own`.
fn candidates<'a>(
    view: &ClusterView,
    voters: impl Iterator<Item = &'a NodeId>,
    needs_no_wait: impl Fn(NodeId) -> bool,
    own_series: ReleaseSeries,
) -> Vec<FailoverCandidate> {
    let known = voters.filter_map(|id| Some((*id, view.nodes.get(id)?)));
    known
        .map(|(id, node)| {
            let found = to_candidate(id, node, own_series);
            FailoverCandidate {
                healthy: found.healthy && needs_no_wait(id),
                ..found
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, up_to};

    fn node(role: Role, healthy: bool, behind: u64, server_version: &str) -> NodeView {
        NodeView {
            role,
            healthy,
            lag_transactions: behind,
            server_version: server_version.to_owned(),
            ..NodeView::default()
        }
    }

    #[test]
    fn lags_only_if_peer_is_ahead_and_clearly_faster() {
        let replica = |executed, busy_ms| NodeView {
            executed: up_to(executed),
            busy_ms,
            ..node(Role::Replica, true, 0, "9.7.4")
        };
        let lags = |own: NodeView, peer| {
            let view = cluster([peer]);
            let peers = candidates(
                &view,
                [NodeId(1)].iter(),
                |_| true,
                ReleaseSeries::default(),
            );
            lags_behind(&own, &peers, &view)
        };
        assert!(lags(replica(5, 9000), replica(9, 400)));
        assert!(!lags(replica(5, 600), replica(9, 400)));
        assert!(!lags(replica(5, 9000), replica(5, 0)));
    }

    #[test]
    fn only_healthy_voting_replicas_are_candidates() {
        let replica = |behind| node(Role::Replica, true, behind, "9.7.4");
        let view = cluster([
            replica(3),
            node(Role::Replica, false, 0, "9.7.4"),
            node(Role::Cloning, true, 0, "9.7.4"),
            replica(0),
            replica(7),
            node(Role::Replica, true, 1, ""),
        ]);
        // Node 5 is a learner, and node 7 has never reported.
        let voters = [1, 2, 3, 4, 6, 7].map(NodeId);
        let own = ReleaseSeries::default();
        let found = candidates(&view, voters.iter(), |id| id != NodeId(4), own);
        let actual = found.iter().map(|one| (one.node.0, one.healthy, one.lag));
        let expected = [
            (1, true, 3),
            (2, false, 0),
            (3, false, 0),
            (4, false, 0),
            (6, true, 1),
        ];
        assert_eq!(actual.collect::<Vec<_>>(), expected);
        assert_eq!(found[0].series, release_series("9.7.4").unwrap());
        assert_eq!(found[4].series, own);
    }
}
