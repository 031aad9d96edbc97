//! The Raft leader's side of cloning: grants clone permits, chooses donors, and revokes permits
//! that stall.
//!
//! A permit is a Raft log entry that allows one member at a time to replace its data with a clone
//! (protocol 4.9).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex as StdMutex;
use quorate_mysqld::Version;
use quorate_types::{
    ClonePermit, ClonePermitChange, ClusterView, Command, Incarnation, LogReadError, Member,
    NodeId, Role, Standing,
};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::core::context::NodeContext;
use crate::core::leadership::{CommitError, LEADER_STEP_TIMEOUT, LeaderHandle, LeadershipError};
use crate::tasks::BackgroundTasks;

/// The time without progress after which a new clone permit is revoked, because another member may need
/// one.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest stall that a clone survives. MySQL's donor waits as long for a recipient to reconnect.
const STALL_TIMEOUT_MAX: Duration = Duration::from_secs(300);
const FAST_COPY_BYTES_PER_S: u64 = 200 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns how long a clone that has worked for `invested` may stall. The more a restart would cost, the longer.
pub(crate) fn stall_timeout(at_least: Duration, invested: Duration) -> Duration {
    (invested / 10).clamp(at_least, STALL_TIMEOUT_MAX)
}

/// A node's request for a permit to clone its server.
#[derive(Clone, Debug)]
pub(crate) struct ClonePermitRequest {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) server_version: String,
    /// Donors from which this node recently failed to clone. They are chosen last.
    pub(crate) failed_donors: BTreeSet<NodeId>,
}

/// A clone permit that was granted to the requesting node, with the donor to clone from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GrantedClonePermit {
    pub(crate) sequence: u64,
    pub(crate) donor: NodeId,
}

/// The reason why no clone permit was granted. The requester should retry in every case.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClonePermitError {
    #[error("this node is not the Raft leader")]
    NotLeader,
    #[error("the Raft leader cannot reach a quorum")]
    NoQuorum,
    #[error("node {0} is not a member yet, or is registered with a different Raft directory")]
    NotAMember(NodeId),
    #[error("node {0} is being cloned, and only one clone can run at a time")]
    CloneInProgress(NodeId),
    #[error("waiting for a donor: {0}")]
    NoDonor(NoDonorError),
    #[error(
        "waiting for a donor: node {donor} is missing transactions that were purged from the Raft \
         log ({cause})"
    )]
    DonorTooFarBehind { donor: NodeId, cause: LogReadError },
}

/// The error when no node can be a clone donor, with the obstacle of each node other than the recipient.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", describe_obstacles(.obstacles))]
pub(crate) struct NoDonorError {
    obstacles: Vec<(NodeId, DonorIneligibleReason)>,
}

/// The reason why a node cannot be a clone donor, phrased to follow "node N is".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum DonorIneligibleReason {
    #[error("not a healthy replica or primary (its role is {0})")]
    Unfit(Role),
    #[error(
        "running MySQL {donor}, but the recipient runs {recipient}, and a clone requires the same \
         release series"
    )]
    OtherSeries { donor: String, recipient: String },
    #[error("reporting transactions that are not known to be accepted")]
    UnacceptedTransactions,
    #[error("known to differ from the primary")]
    Marked,
}

fn describe_obstacles(obstacles: &[(NodeId, DonorIneligibleReason)]) -> String {
    if obstacles.is_empty() {
        return "the cluster has no other node".to_owned();
    }
    let reasons = obstacles
        .iter()
        .map(|(id, obstacle)| format!("node {id} is {obstacle}"));
    reasons.collect::<Vec<_>>().join("; ")
}

impl From<LeadershipError> for ClonePermitError {
    fn from(error: LeadershipError) -> Self {
        match error {
            LeadershipError::NotLeader => Self::NotLeader,
            LeadershipError::Unconfirmed | LeadershipError::Timeout => Self::NoQuorum,
        }
    }
}

impl From<CommitError> for ClonePermitError {
    fn from(error: CommitError) -> Self {
        match error {
            CommitError::Refused | CommitError::Unknown => Self::NotLeader,
            CommitError::Timeout => Self::NoQuorum,
        }
    }
}

/// The latest progress report from the holder of a clone permit.
#[derive(Clone, Copy, Debug)]
struct CloneProgressReport {
    sequence: u64,
    progress: u64,
    /// The time at which the reported progress last changed.
    changed_at: Instant,
    first_seen_at: Instant,
}

impl CloneProgressReport {
    fn new(sequence: u64) -> Self {
        Self {
            sequence,
            progress: 0,
            changed_at: Instant::now(),
            first_seen_at: Instant::now(),
        }
    }

    fn has_stalled(&self) -> bool {
        // A new leader knows only how many bytes were copied before its time.
        let copy_time = Duration::from_secs(self.progress / FAST_COPY_BYTES_PER_S);
        let invested = (self.changed_at - self.first_seen_at).max(copy_time);
        self.changed_at.elapsed() >= stall_timeout(PROGRESS_TIMEOUT, invested)
    }
}

/// Grants and revokes clone permits while this node is the Raft leader.
pub(crate) struct ClonePermitManager {
    context: Arc<NodeContext>,
    last_report: StdMutex<Option<CloneProgressReport>>,
    grant_lock: Mutex<()>,
}

impl ClonePermitManager {
    pub(crate) fn start(context: &Arc<NodeContext>, tasks: &mut BackgroundTasks) -> Arc<Self> {
        let permits = Arc::new(Self {
            context: context.clone(),
            last_report: StdMutex::default(),
            grant_lock: Mutex::default(),
        });
        tasks.spawn(permits.clone().run());
        permits
    }

    /// Chooses a donor and grants a new clone permit. If the requesting node already holds a
    /// permit, that one is closed first.
    pub(crate) async fn grant(
        &self,
        request: &ClonePermitRequest,
    ) -> Result<GrantedClonePermit, ClonePermitError> {
        let _guard = self.grant_lock.lock().await;
        let leadership =
            LeaderHandle::obtain(self.context.consensus(), LEADER_STEP_TIMEOUT).await?;
        let state = self.context.applied_state();
        let member = state.members.get(&request.node);
        let is_same_incarnation = |member: &Member| {
            member.incarnation == request.incarnation && member.standing != Standing::Removed
        };
        if !member.is_some_and(is_same_incarnation) {
            return Err(ClonePermitError::NotAMember(request.node));
        }
        let is_reporting = |node| {
            state
                .members
                .get(&node)
                .is_some_and(|it| it.placement.is_reporting)
        };
        let mut preempted = None;
        match state.permits.current() {
            Some((sequence, open)) if open.recipient == request.node => {
                self.close_permit(&leadership, sequence, "the recipient restarted the clone")
                    .await?;
            }
            Some((sequence, open))
                if is_reporting(open.recipient) && !is_reporting(request.node) =>
            {
                preempted = Some(sequence)
            }
            Some((_, open)) => return Err(ClonePermitError::CloneInProgress(open.recipient)),
            None => {}
        }
        let view = self.context.cluster_view();
        let donor = choose_donor(&view, request).map_err(ClonePermitError::NoDonor)?;
        let executed = &view.nodes[&donor].durable;
        // The Raft log must contain every transaction that the donor is missing.
        let log = self.context.consensus().accepted_log();
        log.first_needed(executed)
            .await
            .map_err(|cause| ClonePermitError::DonorTooFarBehind { donor, cause })?;
        if let Some(sequence) = preempted {
            self.close_permit(
                &leadership,
                sequence,
                "another node goes before a reporting replica",
            )
            .await?;
        }
        let permit = ClonePermit {
            recipient: request.node,
            incarnation: request.incarnation,
            donor,
            pinned: ClonePermit::NOT_PINNED,
        };
        let sequence = state.permits.last_sequence + 1;
        let begin = ClonePermitChange {
            sequence,
            permit: Some(permit),
        };
        leadership
            .commit(Command::Cloning(begin), LEADER_STEP_TIMEOUT)
            .await?;
        tracing::info!(recipient = %request.node, %donor, sequence, "granted a clone permit");
        self.record_progress(sequence, 0);
        Ok(GrantedClonePermit { sequence, donor })
    }

    /// Handles a progress report from the holder of a clone permit. Returns the permit if it is
    /// still open.
    pub(crate) async fn report_progress(
        &self,
        node: NodeId,
        sequence: u64,
        progress: u64,
        finished: bool,
    ) -> Result<Option<GrantedClonePermit>, ClonePermitError> {
        let leadership =
            LeaderHandle::current(self.context.consensus()).ok_or(ClonePermitError::NotLeader)?;
        let state = self.context.applied_state();
        let open = state.permits.current();
        let open = open.filter(|(open, permit)| *open == sequence && permit.recipient == node);
        let Some((_, permit)) = open else {
            return Ok(None);
        };
        if finished {
            self.close_permit(&leadership, sequence, "the recipient finished")
                .await?;
            return Ok(None);
        }
        self.record_progress(sequence, progress);
        Ok(Some(GrantedClonePermit {
            sequence,
            donor: permit.donor,
        }))
    }

    /// Periodically revokes the clone permit if its holder has been replaced or makes no progress.
    async fn run(self: Arc<Self>) {
        loop {
            self.context.clock.sleep_aligned(POLL_INTERVAL).await;
            let Some(leadership) = LeaderHandle::current(self.context.consensus()) else {
                // Progress reports go to the current leader. If this node is elected, the holder
                // gets a full timeout again.
                *self.last_report.lock() = None;
                continue;
            };
            let state = self.context.applied_state();
            let Some((sequence, permit)) = state.permits.current() else {
                continue;
            };
            let member = state.members.get(&permit.recipient);
            let gone = member.is_none_or(|member| member.incarnation != permit.incarnation);
            let reason = match self.with_report(sequence, |report| report.has_stalled()) {
                _ if gone => "the recipient was removed or replaced",
                true => "the recipient made no progress",
                false => continue,
            };
            if let Err(error) = self.close_permit(&leadership, sequence, reason).await {
                tracing::debug!(%error, sequence, "failed to revoke a clone permit");
            }
        }
    }

    async fn close_permit(
        &self,
        leadership: &LeaderHandle,
        sequence: u64,
        reason: &str,
    ) -> Result<(), ClonePermitError> {
        let close_permit = ClonePermitChange {
            sequence,
            permit: None,
        };
        leadership
            .commit(Command::Cloning(close_permit), LEADER_STEP_TIMEOUT)
            .await?;
        tracing::info!(sequence, reason = %reason, "closed a clone permit");
        Ok(())
    }

    fn record_progress(&self, sequence: u64, progress: u64) {
        self.with_report(sequence, |report| {
            if report.progress != progress {
                (report.progress, report.changed_at) = (progress, Instant::now());
            }
        });
    }

    /// Calls `access` with the last report on this permit. Without any report, time counts from the first call.
    fn with_report<T>(
        &self,
        sequence: u64,
        access: impl FnOnce(&mut CloneProgressReport) -> T,
    ) -> T {
        let mut last_report = self.last_report.lock();
        last_report.take_if(|last| last.sequence != sequence);
        access(last_report.get_or_insert_with(|| CloneProgressReport::new(sequence)))
    }
}

/// Chooses a healthy server of the recipient's series that is not marked and has no errant transaction.
///
/// A replica is preferred, to spare the primary. A server whose rows differ is cloned from the primary instead: a copy
/// of another replica would share that replica's undetected differences.
fn choose_donor(view: &ClusterView, request: &ClonePermitRequest) -> Result<NodeId, NoDonorError> {
    let recipient = view.nodes.get(&request.node);
    let prefers_primary = recipient.is_some_and(|node| !node.differs.is_empty());
    let series = Version::parse(&request.server_version)
        .ok()
        .map(Version::series);
    let (mut found, mut obstacles) = (Vec::new(), Vec::new());
    for (id, node) in view.nodes.iter().filter(|(id, _)| **id != request.node) {
        let obstacle = if !node.has_fit_server() {
            DonorIneligibleReason::Unfit(node.role)
        } else if node.is_marked() {
            DonorIneligibleReason::Marked
        } else if node.release_series() != series {
            DonorIneligibleReason::OtherSeries {
                donor: node.server_version.clone(),
                recipient: request.server_version.clone(),
            }
        } else if node.role != Role::Primary && !view.accepted.contains_set(&node.executed) {
            // A primary may have GTIDs that a client added to `gtid_purged`. The recipient removes those.
            DonorIneligibleReason::UnacceptedTransactions
        } else {
            let failed = request.failed_donors.contains(id);
            let is_second_choice = (node.role == Role::Primary) != prefers_primary;
            let differs = node.may_differ();
            let load = (node.lag_transactions, node.sessions);
            let is_last_resort = node.placement.is_drained || node.is_lagging_reporting_replica();
            found.push((failed, differs, is_last_resort, is_second_choice, load, *id));
            continue;
        };
        obstacles.push((*id, obstacle));
    }
    let best = found.into_iter().min();
    best.map(|(.., id)| id).ok_or(NoDonorError { obstacles })
}

#[cfg(test)]
mod tests {
    use quorate_types::NodeView;

    use super::*;
    use crate::testing::{cluster, up_to};

    fn node(role: Role, executed: u64) -> NodeView {
        NodeView {
            role,
            healthy: true,
            lag_transactions: 10 - executed,
            executed: up_to(executed),
            server_version: "9.7.4-2".to_owned(),
            ..NodeView::default()
        }
    }

    /// Returns a cluster with the primary 1, the replicas 2 and 3 (which lags), and the clone
    /// recipient 4.
    fn view() -> ClusterView {
        let mut view = cluster([
            node(Role::Primary, 10),
            node(Role::Replica, 10),
            node(Role::Replica, 8),
            node(Role::Cloning, 3),
        ]);
        view.accepted = up_to(10);
        view
    }

    fn request(failed_donors: &[u64]) -> ClonePermitRequest {
        ClonePermitRequest {
            node: NodeId(4),
            incarnation: Incarnation(1),
            server_version: "9.7.1".to_owned(),
            failed_donors: failed_donors.iter().copied().map(NodeId).collect(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn long_clone_survives_a_longer_stall() {
        for (worked_s, survives_s) in [(0, 29), (1200, 119), (5 * 3600, 299)] {
            let mut report = CloneProgressReport::new(1);
            tokio::time::advance(Duration::from_secs(worked_s)).await;
            report.changed_at = Instant::now();
            tokio::time::advance(Duration::from_secs(survives_s)).await;
            assert!(!report.has_stalled());
            tokio::time::advance(Duration::from_secs(1)).await;
            assert!(report.has_stalled());
        }
    }

    #[test]
    fn prefers_least_lagging_replica_over_primary() {
        let mut view = view();
        assert_eq!(choose_donor(&view, &request(&[])), Ok(NodeId(2)));
        assert_eq!(choose_donor(&view, &request(&[2])), Ok(NodeId(3)));
        assert_eq!(choose_donor(&view, &request(&[2, 3])), Ok(NodeId(1)));
        assert_eq!(choose_donor(&view, &request(&[1, 2, 3])), Ok(NodeId(2)));
        let replica = view.nodes.get_mut(&NodeId(2)).expect("a replica");
        replica.differs.push("app.t".to_owned());
        assert_eq!(choose_donor(&view, &request(&[3])), Ok(NodeId(1)));
        let primary = view.nodes.remove(&NodeId(1)).expect("the primary");
        view.nodes.remove(&NodeId(3));
        assert!(choose_donor(&view, &request(&[])).is_err());
        view.nodes.insert(NodeId(1), primary);
        view.nodes.remove(&NodeId(2));
        assert_eq!(choose_donor(&view, &request(&[])), Ok(NodeId(1)));
    }

    #[test]
    fn server_with_different_rows_is_cloned_from_the_primary() {
        let mut view = view();
        let recipient = view.nodes.get_mut(&NodeId(4)).expect("the recipient");
        recipient.differs.push("app.t".to_owned());
        assert_eq!(choose_donor(&view, &request(&[])), Ok(NodeId(1)));
        assert_eq!(choose_donor(&view, &request(&[1])), Ok(NodeId(2)));
    }

    #[test]
    fn rejects_errant_unhealthy_or_other_series_donor() {
        type Mutation = fn(&mut NodeView);
        let mutate: [(Mutation, &str); 3] = [
            (|node| node.healthy = false, "not a healthy replica"),
            (
                |node| (node.role, node.executed) = (Role::Replica, up_to(11)),
                "not known to be accepted",
            ),
            (
                |node| node.server_version = "9.6.0".to_owned(),
                "same release series",
            ),
        ];
        for (mutate, expected) in mutate {
            let mut view = view();
            for id in 1..=3 {
                assert!(choose_donor(&view, &request(&[])).is_ok());
                mutate(view.nodes.get_mut(&NodeId(id)).unwrap());
            }
            let error = choose_donor(&view, &request(&[])).unwrap_err();
            assert_eq!(error.to_string().matches(expected).count(), 3, "{error}");
        }
    }
}
