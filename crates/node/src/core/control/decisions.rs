//! Decisions made for each new view of the cluster: whether this node serves reads, and which node should be primary.

use std::sync::Arc;

use quorate_consensus::RaftNodeStatus;
use quorate_role::{FailoverCandidate, RoleInput};
use quorate_types::{
    ClusterView, Epoch, NodeId, NodeView, ReleaseSeries, Role, Rule, TakeoverPurpose, TakeoverRank,
    takeover_ranks,
};
use tokio::time::Instant;

use super::log_shipping::LogShipping;
use crate::core::context::NodeContext;

/// The entries that a new leader appends before its promotion. A follower that is missing more could lose the election
/// that a leadership transfer starts.
const TRANSFER_ENTRIES_MAX: u64 = 2;

/// Derives read eligibility and the inputs of the role state machine from each new cluster view.
pub(crate) struct ClusterViewEvaluator {
    context: Arc<NodeContext>,
    /// The latest epoch that had a primary, apart from one in which this node is still being promoted.
    last_epoch: Option<Epoch>,
    leader_contact_at: Instant,
    log_shipping: LogShipping,
    /// The last known release series of this node's server.
    series: ReleaseSeries,
    /// The ranks that were last sent to the role state machine, so that only changes are sent.
    last_sent: Option<RoleInput>,
}

impl ClusterViewEvaluator {
    pub(crate) fn new(context: &Arc<NodeContext>) -> Self {
        Self {
            context: context.clone(),
            last_epoch: None,
            leader_contact_at: Instant::now(),
            log_shipping: LogShipping::default(),
            series: ReleaseSeries::default(),
            last_sent: None,
        }
    }

    pub(crate) async fn on_view(&mut self, view: &ClusterView) {
        if self.context.participation.has_leader_contact() {
            self.leader_contact_at = Instant::now();
        }
        self.context
            .serving
            .set_serves_reads(self.may_serve_reads(view));
        let node = self.context.node();
        let is_serving = view
            .nodes
            .get(&node)
            .is_some_and(|own| own.role == Role::Primary);
        if view
            .primary
            .is_some_and(|primary| primary != node || is_serving)
        {
            self.last_epoch = view.epoch;
        }
        let ranks = self.ranks(view);
        if self.last_sent.as_ref() != Some(&ranks) {
            self.last_sent = Some(ranks.clone());
            self.context.notify_control(ranks).await;
        }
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

    fn ranks(&mut self, view: &ClusterView) -> RoleInput {
        let (node, raft) = (self.context.node(), self.context.raft_view());
        let own = view.nodes.get(&node);
        self.series = own
            .and_then(NodeView::release_series)
            .unwrap_or(self.series);
        // A leader without a server must ship its log first. A node that is missing entries could
        // not take over, and the failed transfer would end the term that the repairs need.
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
        let (mut own, mut peers) = rank_voters(view, node, &raft, self.series);
        let pending_checks = self.context.shared.pending_checks.borrow();
        for peer in &mut peers {
            let matched = raft.matched.get(&peer.node).copied().flatten();
            peer.healthy &= !ships_log
                || matched >= raft.last_log
                || self.log_shipping.has_stalled(peer.node, now);
            // A pending consistency check may still find a mismatch, which is reason enough to
            // prefer another candidate.
            peer.rank.may_differ |= pending_checks.may_affect(peer.node);
        }
        let handed_over = self.context.recent.switchover_epochs();
        if self
            .last_epoch
            .is_some_and(|epoch| handed_over.contains(&epoch))
        {
            own = own.as_chosen();
        }
        RoleInput::Ranks { own, peers }
    }
}

/// Returns the rank of the node `own`, and the other voters as failover candidates. A server of unknown version is
/// assumed to be of the release series `own_series`.
fn rank_voters(
    view: &ClusterView,
    own: NodeId,
    raft: &RaftNodeStatus,
    own_series: ReleaseSeries,
) -> (TakeoverRank, Vec<FailoverCandidate>) {
    let nodes = view.nodes.iter().map(|(id, node)| (*id, node));
    let (able, unable): (Vec<_>, Vec<_>) = nodes
        .filter(|(id, _)| *id == own || raft.voters.contains(id))
        .partition(|(id, node)| {
            *id == own && matches!(node.role, Role::Replica | Role::Promoting)
                || node.takeover_obstacle(TakeoverPurpose::Failover).is_none()
        });
    let candidates = |nodes: &[_], healthy| {
        let ranks = takeover_ranks(nodes, own_series).into_iter();
        ranks.map(move |(rank, node)| FailoverCandidate {
            node,
            healthy,
            rank,
        })
    };
    let mut peers: Vec<_> = candidates(&able, true)
        .chain(candidates(&unable, false))
        .collect();
    let own = peers.extract_if(.., |peer| peer.node == own).next();
    let own = own.map(|own| own.rank).unwrap_or_default();
    for peer in &mut peers {
        // The last report of a node that has just failed still looks good. Only its response to this leader shows that a
        // transfer for the sake of its placement costs little.
        let matched = raft.matched.get(&peer.node).copied().flatten();
        let has_log = matched.is_some_and(|matched| {
            raft.last_log.unwrap_or_default().0 <= matched.0.saturating_add(TRANSFER_ENTRIES_MAX)
        });
        if !has_log && (own.is_drained || peer.rank.priority < own.priority) {
            peer.rank.is_drained |= own.is_drained;
            peer.rank.is_behind |= !own.is_behind;
            peer.rank.priority = peer.rank.priority.max(own.priority);
        }
    }
    (own, peers)
}

#[cfg(test)]
mod tests {
    use quorate_types::{LogIndex, Priority};

    use super::*;
    use crate::testing::{cluster, node, up_to};

    fn replica(executed: u64, busy_ms: u64) -> NodeView {
        NodeView {
            executed: up_to(executed),
            busy_ms,
            ..node(Role::Replica, true)
        }
    }

    /// Returns whether node 1 yields to node 2, which has acknowledged `matched` of its 1000 log entries.
    fn yields(own: NodeView, peer: NodeView, matched: Option<u64>) -> bool {
        let raft = RaftNodeStatus {
            voters: [1, 2].map(NodeId).into(),
            last_log: Some(LogIndex(1000)),
            matched: [(NodeId(2), matched.map(LogIndex))].into(),
            ..RaftNodeStatus::default()
        };
        let view = cluster([own, peer, replica(99, 0)]);
        let (own, peers) = rank_voters(&view, NodeId(1), &raft, ReleaseSeries::default());
        FailoverCandidate::best(&peers).is_some_and(|best| own.yields_to(best.rank))
    }

    #[test]
    fn yields_only_to_a_healthy_voter_that_is_ahead_and_clearly_faster() {
        assert!(yields(replica(5, 9000), replica(9, 400), None));
        assert!(!yields(replica(5, 600), replica(9, 400), None));
        assert!(!yields(replica(5, 9000), replica(5, 0), None));
        let unhealthy = NodeView {
            healthy: false,
            ..replica(9, 0)
        };
        assert!(!yields(replica(5, 9000), unhealthy, None));
    }

    #[test]
    fn yields_to_a_preferred_peer_only_after_its_response() {
        let (mut preferred, mut drained) = (replica(5, 0), replica(5, 0));
        drained.placement.is_drained = true;
        preferred.placement.priority = Priority::MAX;
        for (matched, expected) in [(None, false), (Some(10), false), (Some(999), true)] {
            assert_eq!(yields(replica(5, 0), preferred.clone(), matched), expected);
            assert_eq!(yields(drained.clone(), replica(5, 0), matched), expected);
        }
    }
}
