//! The one rule for which server can take over from the primary.
//!
//! A node's status shows its obstacles, each purpose tolerates some of them, and one ranking orders
//! the nodes that remain.

use std::cmp::Reverse;

use crate::{ClusterView, NodeId, NodeView, Priority, Role};

/// A replica that is further behind could not accept writes promptly.
const PROMPT_LAG_MAX_MS: u64 = 1000;
/// The apply time, in milliseconds, that a leadership transfer must save to be worthwhile. The transfer itself takes less.
const TRANSFER_GAIN_MS: u64 = 300;
/// The first 8.0 release that can clone to and from other patch releases.
const CROSS_PATCH_CLONE_SINCE: u16 = 37;

/// The major and minor version of MySQL, plus the patch version below 8.0.37. MySQL can clone only within
/// one series, and an older series may be unable to apply the binlog of a newer one.
pub type ReleaseSeries = (u16, u16, u16);

#[must_use]
pub fn release_series(major: u16, minor: u16, patch: u16) -> ReleaseSeries {
    match (major, minor) {
        (8, 0) => (8, 0, patch.min(CROSS_PATCH_CLONE_SINCE)),
        _ => (major, minor, 0),
    }
}

/// A reason against making a node's server the primary, most serious first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakeoverObstacle {
    /// The server is unhealthy, or there is none.
    Unusable,
    Stopping,
    Learner,
    IsPrimary,
    BeingPromoted,
    /// A voter's healthy server is of an older release series.
    NewerSeries,
    CannotCommit,
    /// The replica is marked: its data is known to differ from the primary's.
    RowsDiffer,
    /// The rows may differ after DDL, and have not been compared yet.
    RowsUnchecked,
    /// The lag exceeds `read_only.max_lag_s`.
    Stale,
    /// The server would need more than a second to catch up.
    Behind,
    SlowDisk,
}

/// The decision for which a successor is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakeoverPurpose {
    /// The primary is gone, so nearly any replica is better than none. The caller takes the voters from Raft.
    Failover,
    /// Predicting the successor, for flow control and the reported failover delay.
    Prediction,
    /// A switchover at an operator's request, which waits for its target to catch up.
    Switchover,
    /// A switchover that the primary starts itself, although it could continue.
    Handover,
    /// Giving up a server that does not respond, or a leader whose fault may never clear.
    Emergency,
    /// Taking another replica out of service for a clone.
    Standby,
    /// Counting the servers that could be the primary, for the status.
    FaultTolerance,
}

impl TakeoverPurpose {
    fn tolerates(self, obstacle: TakeoverObstacle) -> bool {
        use TakeoverObstacle::*;
        match self {
            _ if obstacle == RowsDiffer => false,
            Self::Failover => !matches!(obstacle, Unusable | Stopping | IsPrimary | BeingPromoted),
            Self::Prediction => !matches!(obstacle, Unusable | Stopping | Learner | IsPrimary),
            Self::Switchover => matches!(obstacle, RowsUnchecked | Stale | Behind | SlowDisk),
            Self::Handover => false,
            Self::Emergency => matches!(
                obstacle,
                IsPrimary | BeingPromoted | NewerSeries | RowsUnchecked
            ),
            Self::Standby => matches!(obstacle, NewerSeries | RowsUnchecked | Behind | SlowDisk),
            // The count of votes covers learners and nodes that stop.
            Self::FaultTolerance => !matches!(obstacle, Unusable | CannotCommit | RowsUnchecked),
        }
    }
}

/// The preference among the nodes that can take over, with the most important field first. The lowest is the best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TakeoverRank {
    pub may_differ: bool,
    pub series: ReleaseSeries,
    pub cannot_commit: bool,
    pub is_drained: bool,
    /// Whether a node that is equal in the fields above would accept writes clearly sooner.
    pub is_behind: bool,
    pub priority: Reverse<Priority>,
    /// The work before the node's first commit.
    pub backlog: u64,
}

impl TakeoverRank {
    /// Returns whether a leader with this rank gains by passing leadership to `peer`. A shorter backlog alone is not
    /// worth a transfer, and a promotion may remove what blocks the leader's commits.
    #[must_use]
    pub fn yields_to(self, peer: Self) -> bool {
        let own = Self {
            cannot_commit: false,
            backlog: peer.backlog,
            ..self
        };
        peer < own
    }

    /// Returns the rank of a node that a switchover has chosen, so that only its data and its release series count.
    #[must_use]
    pub fn as_chosen(self) -> Self {
        Self {
            is_drained: false,
            is_behind: false,
            priority: Reverse(Priority::MAX),
            ..self
        }
    }
}

/// Ranks `nodes` against each other. A server of unknown version counts as `assumed_series`.
#[must_use]
pub fn takeover_ranks(
    nodes: &[(NodeId, &NodeView)],
    assumed_series: ReleaseSeries,
) -> Vec<(TakeoverRank, NodeId)> {
    let class = |node: &NodeView| node.takeover_rank(0, assumed_series);
    let rank = |node: &NodeView| {
        let mut equals = nodes
            .iter()
            .filter(|(_, other)| class(other) == class(node));
        TakeoverRank {
            is_behind: equals.any(|(_, other)| node.is_behind(other)),
            priority: Reverse(node.placement.priority),
            backlog: node.lag_transactions,
            ..class(node)
        }
    };
    nodes.iter().map(|(id, node)| (rank(node), *id)).collect()
}

impl NodeView {
    /// Returns `None` if the server's version is unknown.
    #[must_use]
    pub fn release_series(&self) -> Option<ReleaseSeries> {
        let mut parts = self.server_version.split(|c: char| !c.is_ascii_digit());
        let mut part = || parts.next()?.parse().ok();
        Some(release_series(part()?, part()?, part()?))
    }

    /// Works like [`ClusterView::takeover_obstacle`], for a purpose that tolerates a newer series.
    #[must_use]
    pub fn takeover_obstacle(&self, purpose: TakeoverPurpose) -> Option<TakeoverObstacle> {
        debug_assert!(purpose.tolerates(TakeoverObstacle::NewerSeries));
        self.first_obstacle(purpose, false)
    }

    fn first_obstacle(&self, purpose: TakeoverPurpose, is_newer: bool) -> Option<TakeoverObstacle> {
        use TakeoverObstacle::*;
        let (is_primary, is_replica) = (self.role == Role::Primary, self.role == Role::Replica);
        let obstacles = [
            (
                Unusable,
                !self.has_fit_server() && self.role != Role::Promoting,
            ),
            (Stopping, self.is_stopping),
            (Learner, self.learner),
            (IsPrimary, is_primary),
            (BeingPromoted, self.role == Role::Promoting),
            (NewerSeries, is_newer),
            (CannotCommit, !self.service.commit_problem.is_empty()),
            (RowsDiffer, self.is_marked()),
            (RowsUnchecked, is_replica && !self.computed_late.is_empty()),
            (Stale, self.is_stale),
            (
                Behind,
                !is_primary && self.lag_ms.max(self.busy_ms) > PROMPT_LAG_MAX_MS,
            ),
            (SlowDisk, self.service.has_slow_sync()),
        ];
        let mut present = obstacles
            .into_iter()
            .filter_map(|(obstacle, is_present)| is_present.then_some(obstacle));
        present.find(|obstacle| !purpose.tolerates(*obstacle))
    }

    /// Returns the rank without promptness and priority. `backlog` may have any unit. A server of unknown version counts
    /// as `assumed_series`.
    #[must_use]
    pub fn takeover_rank(&self, backlog: u64, assumed_series: ReleaseSeries) -> TakeoverRank {
        TakeoverRank {
            may_differ: self.may_differ(),
            series: self.release_series().unwrap_or(assumed_series),
            cannot_commit: !self.service.commit_problem.is_empty(),
            is_drained: self.placement.is_drained,
            backlog,
            ..TakeoverRank::default()
        }
    }

    fn is_behind(&self, other: &Self) -> bool {
        let is_slower = other.busy_ms.saturating_add(TRANSFER_GAIN_MS) < self.busy_ms
            || (other.lag_ms..self.lag_ms).contains(&PROMPT_LAG_MAX_MS);
        // An estimate can be wrong, so the other node must also be ahead in the log.
        is_slower && other.executed.count() > self.executed.count()
    }
}

impl ClusterView {
    /// Returns the most serious obstacle of `node` that `purpose` does not tolerate.
    #[must_use]
    pub fn takeover_obstacle(
        &self,
        node: &NodeView,
        purpose: TakeoverPurpose,
    ) -> Option<TakeoverObstacle> {
        node.first_obstacle(purpose, self.voter_older_than(node).is_some())
    }

    /// Returns the nodes that can take over for `purpose`.
    pub fn successors(
        &self,
        purpose: TakeoverPurpose,
    ) -> impl Iterator<Item = (&NodeId, &NodeView)> {
        self.nodes
            .iter()
            .filter(move |(_, node)| self.takeover_obstacle(node, purpose).is_none())
    }

    /// Returns whether a node other than `own` can take over for `purpose`.
    #[must_use]
    pub fn has_successor(&self, own: NodeId, purpose: TakeoverPurpose) -> bool {
        self.successors(purpose).any(|(id, _)| *id != own)
    }

    /// Returns the best of the successors for `purpose` that `is_allowed` accepts.
    pub fn best_successor(
        &self,
        purpose: TakeoverPurpose,
        is_allowed: impl Fn(NodeId, &NodeView) -> bool,
    ) -> Option<NodeId> {
        let successors = self.successors(purpose).map(|(id, node)| (*id, node));
        let allowed: Vec<_> = successors
            .filter(|(id, node)| is_allowed(*id, node))
            .collect();
        let ranks = takeover_ranks(&allowed, ReleaseSeries::default());
        Some(ranks.into_iter().min()?.1)
    }

    /// Returns the successor that limits the duration of a failover, given a measure of each node's backlog. Priorities do
    /// not count, because a failover does not wait for a preferred node.
    pub fn fastest_successor(&self, backlog: impl Fn(&NodeView) -> u64) -> Option<&NodeView> {
        let successors = self
            .successors(TakeoverPurpose::Prediction)
            .map(|(_, node)| node);
        successors.min_by_key(|node| node.takeover_rank(backlog(node), ReleaseSeries::default()))
    }

    /// Returns whether the cluster keeps a replica that can take over while `node` is cloned.
    #[must_use]
    pub fn has_other_candidate(&self, node: NodeId) -> bool {
        self.has_successor(node, TakeoverPurpose::Standby)
    }

    pub(crate) fn fastest_candidate(&self) -> Option<&NodeView> {
        self.fastest_successor(|node| node.busy_ms)
    }

    /// Returns a voter with a healthy server of an older release series than that of `node`.
    #[must_use]
    pub fn voter_older_than(&self, node: &NodeView) -> Option<NodeId> {
        let series = node.release_series()?;
        let mut voters = self
            .nodes
            .iter()
            .filter(|(_, other)| other.has_trusted_server() && !other.learner);
        let older =
            voters.find(|(_, other)| other.release_series().is_some_and(|other| other < series));
        older.map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use super::TakeoverPurpose::*;
    use super::*;

    type Change = fn(&mut NodeView);

    /// Returns a primary and two replicas. The first replica is changed, and the second has more lag.
    fn cluster(change: Change) -> ClusterView {
        let node = |id, role| {
            let server_version = "8.4.2-log".to_owned();
            (
                NodeId(id),
                NodeView {
                    role,
                    healthy: true,
                    server_version,
                    lag_transactions: id,
                    ..NodeView::default()
                },
            )
        };
        let mut nodes = [
            node(1, Role::Primary),
            node(2, Role::Replica),
            node(3, Role::Replica),
        ];
        change(&mut nodes[1].1);
        ClusterView {
            nodes: nodes.into(),
            ..ClusterView::default()
        }
    }

    #[test]
    fn each_purpose_tolerates_its_obstacles() {
        let purposes = [
            Failover,
            Prediction,
            Switchover,
            Handover,
            Emergency,
            Standby,
            FaultTolerance,
        ];
        // An `x` marks each purpose for which the node can take over.
        let cases: [(&str, Change); 15] = [
            ("xxxxxxx", |node| node.lag_ms = 200),
            (".......", |node| node.healthy = false),
            (".......", |node| node.role = Role::Witness),
            ("......x", |node| node.is_stopping = true),
            ("x.....x", |node| node.learner = true),
            ("....x.x", |node| node.role = Role::Primary),
            (".x..x.x", |node| node.role = Role::Promoting),
            ("xx..xxx", |node| node.server_version = "9.7.4".into()),
            ("xx.....", |node| node.service.commit_problem.push('!')),
            (".......", |node| node.differs.push("app.t".into())),
            ("xxx.xx.", |node| node.computed_late.push('!')),
            ("xxx...x", |node| node.is_stale = true),
            ("xxx..xx", |node| node.lag_ms = 5000),
            ("xxx..xx", |node| node.busy_ms = 5000),
            ("xxx..xx", |node| node.service.disk_wait_ms = 900),
        ];
        for (row, (expected, change)) in cases.into_iter().enumerate() {
            let view = cluster(change);
            let mark = |purpose| {
                view.takeover_obstacle(&view.nodes[&NodeId(2)], purpose)
                    .map_or('x', |_| '.')
            };
            assert_eq!(String::from_iter(purposes.map(mark)), expected, "row {row}");
        }
    }

    #[test]
    fn lag_decides_only_among_otherwise_equal_nodes() {
        let best = |change| {
            cluster(change)
                .best_successor(Failover, |_, _| true)
                .map(|id| id.0)
        };
        assert_eq!(best(|_| ()), Some(2));
        assert_eq!(best(|node| node.computed_late.push('!')), Some(3));
        assert_eq!(best(|node| node.server_version = "9.7.4".into()), Some(3));
        assert_eq!(best(|node| node.service.commit_problem.push('!')), Some(3));
        assert_eq!(best(|node| node.placement.is_drained = true), Some(3));
    }

    #[test]
    fn priority_counts_after_data_series_and_promptness() {
        let cases: [(u64, Change); 8] = [
            (2, |_| ()),
            (2, |node| node.busy_ms = 300),
            (3, |node| node.busy_ms = 301),
            (3, |node| node.lag_ms = 1001),
            (3, |node| node.computed_late.push('!')),
            (3, |node| node.server_version = "9.7.4".into()),
            (3, |node| node.service.commit_problem.push('!')),
            (3, |node| node.placement.is_drained = true),
        ];
        for (row, (expected, change)) in cases.into_iter().enumerate() {
            let mut view = cluster(change);
            let preferred = view.nodes.get_mut(&NodeId(2)).unwrap();
            (preferred.placement.priority, preferred.lag_transactions) = (Priority::MAX, 9);
            let ahead = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-6".parse().unwrap();
            view.nodes.get_mut(&NodeId(3)).unwrap().executed = ahead;
            let best = view.best_successor(Failover, |_, _| true);
            assert_eq!(best, Some(NodeId(expected)), "row {row}");
            let fastest = view.fastest_successor(|node| node.lag_transactions);
            assert_eq!(fastest, view.nodes.get(&NodeId(3)), "row {row}");
        }
    }
}
