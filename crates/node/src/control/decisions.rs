//! Decisions made for each new view of the cluster: whether this node serves reads, and which node should be primary.

use std::sync::Arc;

use quorate_role::{Candidate, Input, Series};
use quorate_types::{ClusterView, Epoch, NodeId, NodeView, Role};
use tokio::time::Instant;

use crate::context::Context;
use crate::leader::candidates::{candidate, series};

/// The apply time, in milliseconds, that a leadership transfer must save to be worthwhile. The
/// transfer itself takes less.
const TRANSFER_GAIN_MS: u64 = 300;

/// Derives read eligibility and the inputs of the role state machine from each new cluster view.
pub(crate) struct Decisions {
    context: Arc<Context>,
    /// The latest epoch that had a primary.
    last_epoch: Option<Epoch>,
    heard_at: Instant,
    told: Told,
}

/// The values that were last sent to the role state machine, so that only changes are sent.
#[derive(Default)]
struct Told {
    candidates: Vec<Candidate>,
    series: Option<Series>,
    differs: bool,
    lags: bool,
}

impl Decisions {
    pub(crate) fn new(context: &Arc<Context>) -> Self {
        Self {
            context: context.clone(),
            last_epoch: None,
            heard_at: Instant::now(),
            told: Told::default(),
        }
    }

    pub(crate) async fn on_view(&mut self, view: &ClusterView) {
        if self.context.participation.is_heard() {
            self.heard_at = Instant::now();
        }
        self.context.roles.set_reads(self.may_serve_reads(view));
        self.last_epoch = view.primary.and(view.epoch).or(self.last_epoch);
        self.tell_role_control(view).await;
    }

    fn may_serve_reads(&self, view: &ClusterView) -> bool {
        let node = self.context.node();
        let own = view.nodes.get(&node);
        let fit = own.is_some_and(|own| {
            own.role == Role::Replica
                && own.healthy
                && !own.is_stale
                && own.computed_late.is_empty()
        });
        let raft = self.context.raft_view();
        let member = raft.voters.contains(&node) || raft.learners.contains(&node);
        let participation = &self.context.participation;
        fit && member
            && !participation.is_removed()
            && !participation.is_left_out()
            && self.heard_at.elapsed() < self.context.config.timing.ro_stale_max
    }

    async fn tell_role_control(&mut self, view: &ClusterView) {
        let own = view.nodes.get(&self.context.node());
        let own_series = own.and_then(|own| series(&own.server_version));
        let candidates = self.candidates(view, own_series.unwrap_or_default());
        // A switchover has already chosen its target.
        let handed_over = self.context.recent.handed_over();
        let is_switchover = self
            .last_epoch
            .is_some_and(|epoch| handed_over.contains(&epoch));
        let news = Told {
            lags: !is_switchover && own.is_some_and(|own| lags_behind(own, &candidates, view)),
            candidates,
            series: own_series.or(self.told.series),
            differs: own.is_some_and(NodeView::may_differ),
        };
        let mut inputs = Vec::new();
        if let Some(series) = news.series.filter(|_| news.series != self.told.series) {
            inputs.push(Input::Series(series));
        }
        if news.differs != self.told.differs {
            inputs.push(Input::Differs(news.differs));
        }
        if news.lags != self.told.lags {
            inputs.push(Input::LagsBehindPeer(news.lags));
        }
        if news.candidates != self.told.candidates {
            inputs.push(Input::Peers(news.candidates.clone()));
        }
        self.told = news;
        for input in inputs {
            self.context.tell_control(input).await;
        }
    }

    fn candidates(&self, view: &ClusterView, own: Series) -> Vec<Candidate> {
        let raft = self.context.raft_view();
        // A witness that is the leader must ship its log first: a node that is missing entries
        // could not take over.
        let has_all = |id: NodeId| {
            let matched = raft.matched.get(&id).copied().flatten();
            !self.context.config.witness || matched >= raft.last_log
        };
        let others = raft.voters.iter().filter(|id| **id != self.context.node());
        let mut candidates = candidates(view, others, has_all, own);
        let due = self.context.latest.due.borrow();
        for candidate in &mut candidates {
            // A pending consistency check may still find a mismatch, which is reason enough to
            // prefer another candidate.
            candidate.differs |= due.concerns(candidate.node);
        }
        candidates
    }
}

/// Returns whether the best other candidate would finish applying its backlog clearly sooner than
/// this node's server.
fn lags_behind(own: &NodeView, candidates: &[Candidate], view: &ClusterView) -> bool {
    let nearest = Candidate::nearest(candidates).and_then(|nearest| view.nodes.get(&nearest.node));
    nearest.is_some_and(|peer| {
        // Older versions report no apply time for rows, so the peer must also be ahead in the log.
        peer.executed.count() > own.executed.count()
            && peer.busy_ms.saturating_add(TRANSFER_GAIN_MS) < own.busy_ms
    })
}

/// Describes each of the other `voters` as a failover candidate: whether it could take over, and
/// how far behind it is. A server of unknown version is assumed to be of the release series `own`.
fn candidates<'a>(
    view: &ClusterView,
    voters: impl Iterator<Item = &'a NodeId>,
    has_all: impl Fn(NodeId) -> bool,
    own: Series,
) -> Vec<Candidate> {
    let known = voters.filter_map(|id| Some((*id, view.nodes.get(id)?)));
    known
        .map(|(id, node)| {
            let found = candidate(id, node, own);
            Candidate {
                healthy: found.healthy && has_all(id),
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
    fn lags_behind_a_peer_that_is_ahead_and_clearly_faster() {
        let replica = |executed, busy_ms| NodeView {
            executed: up_to(executed),
            busy_ms,
            ..node(Role::Replica, true, 0, "9.7.4")
        };
        let lags = |own: NodeView, peer| {
            let view = cluster([peer]);
            let peers = candidates(&view, [NodeId(1)].iter(), |_| true, Series::default());
            lags_behind(&own, &peers, &view)
        };
        assert!(lags(replica(5, 9000), replica(9, 400)));
        assert!(!lags(replica(5, 600), replica(9, 400)));
        assert!(!lags(replica(5, 9000), replica(5, 0)));
    }

    #[test]
    fn voters_with_a_replica_that_works_could_take_over() {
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
        let own = Series::default();
        let found = candidates(&view, voters.iter(), |id| id != NodeId(4), own);
        let told = found
            .iter()
            .map(|one| (one.node.0, one.healthy, one.behind));
        let wanted = [
            (1, true, 3),
            (2, false, 0),
            (3, false, 0),
            (4, false, 0),
            (6, true, 1),
        ];
        assert_eq!(told.collect::<Vec<_>>(), wanted);
        assert_eq!(found[0].series, series("9.7.4").unwrap());
        assert_eq!(found[4].series, own);
    }
}
