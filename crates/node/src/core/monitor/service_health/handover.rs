//! Decides whether a leader whose commits are blocked or slow gives way to another node.
//!
//! It does so only for a node that does not have the same problem, so a common cause moves nothing.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_role::{MysqldHealthEvent, RoleInput};
use quorate_types::{
    ClusterView, LeaderId, Members, NodeId, NodeView, Role, ServiceHealth, TakeoverPurpose,
};
use tokio::time::Instant;

use super::stall::{CommitObstacle, SAMPLE_INTERVAL};

/// How long a primary must be slow before it switches over.
const SLOW_PERIOD: Duration = Duration::from_secs(15);

/// When a common stall ends on another node first, this node gets that much longer to recover too.
const RECOVERY_GRACE: Duration = Duration::from_secs(2);

/// After a stall of this length, a node with occasional slow syncs is good enough, unless it is stalled too.
const COMMON_STALL_MAX: Duration = Duration::from_secs(15);

/// The pause after a handover, before this node makes another one.
const PAUSE_MIN: Duration = Duration::from_secs(10);
/// A handover counts as a repetition if it comes this soon after the pause. The next pause is then twice as long.
const REPETITION_WINDOW: Duration = Duration::from_secs(60);
const RESIGN_PAUSE_MAX: Duration = Duration::from_secs(300);
const SWITCHOVER_PAUSE_MAX: Duration = Duration::from_secs(3600);

/// The state of the Raft leader and of the other nodes, as the leader sees it.
pub(super) struct LeaderSituation<'a> {
    pub(super) leader: LeaderId,
    pub(super) is_primary: bool,
    pub(super) lasting_obstacle: Option<CommitObstacle>,
    /// The typical duration of a sync on this node.
    pub(super) sync: Duration,
    pub(super) is_under_bulk_load: bool,
    pub(super) voters: usize,
    pub(super) responsive_voters: BTreeSet<NodeId>,
    pub(super) members: Arc<Members>,
    pub(super) view: &'a ClusterView,
}

impl LeaderSituation<'_> {
    /// Returns a voter with a usable server, if the others can form a majority that commits without this node.
    ///
    /// A voter that answers heartbeats but sends no status report counts as usable, because the link that drops this
    /// node's entries may drop the reports too. A node that has not reported a sync does not count, because it may have a hung disk.
    fn successor_without_this_node(&self, view: &ClusterView) -> Option<NodeId> {
        let is_able = |node: &NodeView| {
            let is_known = node.role == Role::Down || node.service.disk_sync_us > 0;
            is_known && !node.is_stopping && node.service.can_commit()
        };
        let nodes = view.nodes.iter();
        let able: Vec<(&NodeId, &NodeView)> = nodes
            .filter(|(id, node)| self.responsive_voters.contains(id) && is_able(node))
            .collect();
        let has_server = |id| self.members.get(id).is_some_and(|member| !member.witness);
        let successors = able.iter().filter(|(id, node)| {
            node.takeover_obstacle(TakeoverPurpose::Emergency).is_none()
                || (node.role == Role::Down && has_server(*id))
        });
        successors
            .min_by_key(|(_, node)| {
                (
                    node.role == Role::Down,
                    node.takeover_rank(0, Default::default()),
                    Reverse(node.placement.priority),
                )
            })
            .filter(|_| able.len() > self.voters / 2)
            .map(|(id, _)| **id)
    }

    /// Returns whether this primary's disk is much slower than one whose syncs take `other_us`.
    fn is_slower_than(&self, other_us: u64) -> bool {
        let own = ServiceHealth {
            disk_sync_us: u64::try_from(self.sync.as_micros()).unwrap_or(u64::MAX),
            ..ServiceHealth::default()
        };
        own.syncs_much_slower_than(other_us)
    }

    /// Returns the successor with the highest priority, and then the fastest disk, among those whose disk is much faster.
    fn faster_successor(&self) -> Option<NodeId> {
        let faster = self
            .view
            .successors(TakeoverPurpose::Handover)
            .filter(|(_, node)| {
                // A node reports no duration before its first sync.
                let sync_us = node.service.disk_sync_us;
                sync_us > 0 && self.is_slower_than(sync_us) && !node.placement.is_drained
            });
        let best = faster
            .min_by_key(|(_, node)| (Reverse(node.placement.priority), node.service.disk_sync_us));
        best.map(|(id, _)| *id)
    }
}

/// Spaces out the handovers that do not help, as when the load itself makes every primary slow.
#[derive(Debug, Default)]
struct HandoverBackoff {
    /// The end and the length of the last pause.
    pause: Option<(Instant, Duration)>,
}

impl HandoverBackoff {
    /// Returns whether a handover is allowed now, and if so starts the next pause.
    fn try_start(&mut self, pause_max: Duration, now: Instant) -> bool {
        let pause = match self.pause {
            Some((end, _)) if now < end => return false,
            Some((end, pause)) if now < end + REPETITION_WINDOW => (pause * 2).min(pause_max),
            _ => PAUSE_MIN,
        };
        self.pause = Some((now + pause, pause));
        true
    }
}

#[derive(Debug, Default)]
pub(super) struct HandoverPolicy {
    resignations: HandoverBackoff,
    switchovers: HandoverBackoff,
    slow_since: Option<Instant>,
    stalled_since: Option<Instant>,
    /// The last time at which commits were blocked and no other node could take over.
    no_successor_at: Option<Instant>,
}

impl HandoverPolicy {
    /// Returns the input for role control that starts a handover, if one is due. `situation` is `None` on a follower.
    pub(super) fn decide(
        &mut self,
        situation: Option<&LeaderSituation<'_>>,
        now: Instant,
    ) -> Option<RoleInput> {
        let slow_since = self.slow_since.take();
        let stalled_since = self.stalled_since.take();
        let situation = situation?;
        match situation.lasting_obstacle {
            Some(obstacle) => {
                let since = *self.stalled_since.insert(stalled_since.unwrap_or(now));
                self.leave_stall(situation, obstacle, since, now)
            }
            None => self.leave_slow_disk(situation, slow_since, now),
        }
    }

    fn leave_stall(
        &mut self,
        situation: &LeaderSituation<'_>,
        obstacle: CommitObstacle,
        stalled_since: Instant,
        now: Instant,
    ) -> Option<RoleInput> {
        let leader = situation.leader;
        let mut view = situation.view.clone();
        if now >= stalled_since + COMMON_STALL_MAX {
            view.nodes
                .values_mut()
                .for_each(|node| node.service.disk_wait_ms = 0);
        }
        let kill = |event| {
            let has_successor = view.has_successor(leader.node, TakeoverPurpose::Emergency);
            (situation.is_primary && has_successor).then_some(RoleInput::Server(event))
        };
        let input = match obstacle {
            // mysqld cannot be demoted while its commits wait for the disk.
            CommitObstacle::DataDiskFull | CommitObstacle::ServerAsleep => {
                kill(MysqldHealthEvent::DiskFull)
            }
            CommitObstacle::DataDiskHung => kill(MysqldHealthEvent::DiskUnresponsive),
            CommitObstacle::LogDiskHung | CommitObstacle::NotReplicated => {
                let to = situation.successor_without_this_node(&view);
                to.map(|to| RoleInput::Resign { leader, to })
            }
        };
        let Some(input) = input else {
            self.no_successor_at = Some(now);
            return None;
        };
        if self
            .no_successor_at
            .is_some_and(|at| now < at + RECOVERY_GRACE)
        {
            return None;
        }
        let is_resignation = matches!(input, RoleInput::Resign { .. });
        (!is_resignation || self.resignations.try_start(RESIGN_PAUSE_MAX, now)).then_some(input)
    }

    fn leave_slow_disk(
        &mut self,
        situation: &LeaderSituation<'_>,
        slow_since: Option<Instant>,
        now: Instant,
    ) -> Option<RoleInput> {
        if !situation.is_primary || !situation.is_slower_than(0) {
            return None;
        }
        if situation.is_under_bulk_load {
            // The period runs backwards, so that neither a burst nor a gap in a long job decides.
            self.slow_since = slow_since.map(|since| now.min(since + 2 * SAMPLE_INTERVAL));
            return None;
        }
        let Some(to) = situation.faster_successor() else {
            // A successor that lags for a moment does not restart the period, but a slow one does.
            let mut targets = situation.view.successors(TakeoverPurpose::Handover);
            self.slow_since = slow_since.filter(|_| targets.next().is_none());
            return None;
        };
        let since = *self.slow_since.insert(slow_since.unwrap_or(now));
        let is_due =
            now >= since + SLOW_PERIOD && self.switchovers.try_start(SWITCHOVER_PAUSE_MAX, now);
        is_due.then_some(RoleInput::Switchover { to })
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::{Member, Term};

    use super::*;

    const LEADER: LeaderId = LeaderId {
        term: Term(1),
        node: NodeId(1),
    };

    fn replica(sync_ms: u64) -> NodeView {
        NodeView {
            role: Role::Replica,
            healthy: true,
            service: ServiceHealth {
                disk_sync_us: sync_ms * 1000,
                disk_wait_ms: sync_ms,
                ..ServiceHealth::default()
            },
            ..NodeView::default()
        }
    }

    fn hung_replica() -> NodeView {
        let mut replica = replica(2000);
        replica.service.commit_problem = "the disk hangs".to_owned();
        replica
    }

    /// Returns the decisions of ten minutes in which nothing changes, each with its second.
    fn decisions(
        peers: [NodeView; 2],
        change: impl Fn(&mut LeaderSituation<'_>),
    ) -> Vec<(u64, RoleInput)> {
        let ids = [NodeId(2), NodeId(3)];
        let view = ClusterView {
            nodes: ids.into_iter().zip(peers).collect(),
            ..ClusterView::default()
        };
        let mut situation = LeaderSituation {
            leader: LEADER,
            is_primary: true,
            lasting_obstacle: None,
            sync: Duration::from_millis(1),
            is_under_bulk_load: false,
            voters: 3,
            responsive_voters: ids.into(),
            members: Arc::new(ids.map(|id| (id, Member::default())).into()),
            view: &view,
        };
        change(&mut situation);
        let (mut policy, start) = (HandoverPolicy::default(), Instant::now());
        let decide = |second| {
            let input = policy.decide(Some(&situation), start + Duration::from_secs(second))?;
            Some((second, input))
        };
        (0..600).filter_map(decide).collect()
    }

    #[test]
    fn stalled_leader_resigns_only_for_a_working_majority_and_ever_more_rarely() {
        let stall = |situation: &mut LeaderSituation<'_>| {
            situation.lasting_obstacle = Some(CommitObstacle::NotReplicated);
        };
        for peer in [replica(1), NodeView::default()] {
            let resign = RoleInput::Resign {
                leader: LEADER,
                to: NodeId(2),
            };
            let expected = [0, 10, 30, 70, 150, 310].map(|second| (second, resign.clone()));
            assert_eq!(decisions([peer.clone(), peer], stall), expected);
        }
        assert_eq!(decisions([replica(1), hung_replica()], stall), []);
        let one_is_silent = |situation: &mut LeaderSituation<'_>| {
            stall(situation);
            situation.responsive_voters.pop_last();
        };
        assert_eq!(
            decisions([replica(1), NodeView::default()], one_is_silent),
            []
        );
    }

    #[test]
    fn hung_disk_is_left_alone_if_the_others_hang_too() {
        let hang = |situation: &mut LeaderSituation<'_>| {
            situation.lasting_obstacle = Some(CommitObstacle::DataDiskHung);
        };
        let kill = RoleInput::Server(MysqldHealthEvent::DiskUnresponsive);
        assert_eq!(
            decisions([hung_replica(), replica(1)], hang)[0],
            (0, kill.clone())
        );
        assert_eq!(
            decisions([hung_replica(), replica(600)], hang)[0],
            (16, kill)
        );
        assert_eq!(decisions([hung_replica(), hung_replica()], hang), []);
    }

    #[test]
    fn slow_primary_switches_over_only_to_a_much_faster_node() {
        let slow =
            |situation: &mut LeaderSituation<'_>| situation.sync = Duration::from_millis(300);
        let switchover = RoleInput::Switchover { to: NodeId(3) };
        assert_eq!(
            decisions([replica(20), replica(2)], slow)[0],
            (15, switchover)
        );
        assert_eq!(decisions([replica(100), replica(0)], slow), []);
        let loaded = |situation: &mut LeaderSituation<'_>| {
            slow(situation);
            situation.is_under_bulk_load = true;
        };
        assert_eq!(decisions([replica(1), replica(1)], loaded), []);
    }
}
