//! Keeps the Raft log within its size and age limits (protocol 3.9).
//!
//! The leader commits a `Purge` entry, and each node then deletes the purged entries from its own
//! disk. When the log approaches its disk budget, this module notifies role control, which stops
//! writes on the primary.

mod forecast;
mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_config::RetentionConfig;
use quorate_consensus::{
    AppliedState, LogDiskUsage, LogReadError, LogSizeHistory, LogSizeSamplingInterval,
    RaftNodeStatus,
};
use quorate_role::RoleInput;
use quorate_types::{
    ClusterView, Command, LogIndex, LogRetention, NodeId, NodeView, RaftLogStats, Rule,
};
use tokio::time::Instant;

use self::forecast::LogGrowthForecast;
use self::plan::{LogPurgePlanner, NotCountedAsLogCopyError};
use crate::core::context::NodeContext;
use crate::core::leadership::{LEADER_STEP_TIMEOUT, LeaderHandle};
use crate::core::shared_state::warnings::WarningKind;
use crate::tasks::BackgroundTasks;

/// The interval between checks of the log's size and age.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The shorter check interval when the log is near its budget, where writes may soon have to stop
/// or can resume.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time after which a snapshot that was requested but has not appeared is requested again.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);
/// A restart applies all entries since the last snapshot again, and openraft limits only their number.
const SNAPSHOT_INTERVAL_BYTES: u64 = 64 << 20;
/// The interval between measurements of the log's disk usage.
const DISK_USAGE_INTERVAL: Duration = Duration::from_secs(5);
/// How long entries are kept for a lagging replica after its last progress, so that a short outage does not cost a clone.
const LAGGING_REPLICA_GRACE: Duration = Duration::from_secs(300);
/// The number of steps into which the size and age limits are divided. The log is purged a step at
/// a time, because each purge costs a log entry and a snapshot.
const PURGE_STEPS: u64 = 64;
/// The minimum interval, in milliseconds, between two marks that record the log's size at a point
/// in time.
const MARK_INTERVAL_MIN_MS: u64 = 1000;

/// The background task that purges the Raft log and enforces its disk budget. It runs on every
/// node.
pub(crate) struct LogRetentionTask {
    context: Arc<NodeContext>,
}

/// The state that the retention loop keeps between iterations.
#[derive(Default)]
struct RetentionLoopState {
    snapshot: Option<SnapshotRequest>,
    /// The time of the last measurement of the log's files, and their size in bytes.
    measured: Option<(Instant, u64)>,
    /// The replicas that needed entries beyond the limits: the first such entry, and when they last advanced.
    lagging: BTreeMap<NodeId, (LogIndex, Option<Instant>)>,
    forecast: LogGrowthForecast,
}

impl RetentionLoopState {
    /// Adds the replicas that were recently catching up to `plan`, even if they have stopped reporting. The last report
    /// of a dead node also falls behind, but never advances.
    fn remember_lagging(&mut self, plan: &mut LogPurgePlanner) {
        for (node, needs) in &plan.followers {
            if *needs > plan.target {
                self.lagging.remove(node);
                continue;
            }
            let last = self.lagging.entry(*node).or_insert((*needs, None));
            if last.0 != *needs {
                *last = (*needs, Some(Instant::now()));
            }
        }
        for (node, (needs, advanced_at)) in &self.lagging {
            if advanced_at.is_some_and(|at| at.elapsed() < LAGGING_REPLICA_GRACE) {
                plan.followers.insert(*node, *needs);
            }
        }
    }
}

/// A pending request for a Raft snapshot, which is needed before the log can be deleted up to
/// `upto`.
struct SnapshotRequest {
    upto: LogIndex,
    requested_at: Instant,
    /// The index of the newest snapshot at the time of the request.
    newest: Option<LogIndex>,
}

impl SnapshotRequest {
    /// Returns whether it is still worth waiting for this snapshot. Raft drops a request that
    /// arrives while a snapshot is being built, so the snapshot that appears may be too old, and
    /// must be requested again.
    fn is_awaited(&self, purged: LogIndex, newest: Option<LogIndex>) -> bool {
        self.upto >= purged
            && self.newest == newest
            && self.requested_at.elapsed() < SNAPSHOT_TIMEOUT
    }
}

impl LogRetentionTask {
    pub(crate) fn start(context: &Arc<NodeContext>, tasks: &mut BackgroundTasks) {
        let context = context.clone();
        tasks.spawn(Self { context }.run());
    }

    async fn run(self) {
        tokio::select! {
            () = self.enforce_limits() => {}
            // The budget is watched separately, because a purge may wait for a quorum while a fast
            // primary fills a small budget within a second.
            () = self.watch_budget() => {}
        }
    }

    async fn enforce_limits(&self) {
        let consensus = self.context.consensus();
        let mut progress = RetentionLoopState::default();
        let newest_ms = consensus.size_history().0.last_sample_ms();
        let initial_clock_ms =
            initial_clock_ms(newest_ms, self.context.clock.wall_ms(), self.spacing().ms);
        let started_at = Instant::now();
        loop {
            let is_near_budget =
                self.context.shared.log.borrow().bytes >= self.config().budget_bytes / 2;
            self.context
                .clock
                .sleep_aligned(if is_near_budget {
                    FAST_POLL_INTERVAL
                } else {
                    POLL_INTERVAL
                })
                .await;
            let now_ms = initial_clock_ms + started_at.elapsed().as_millis() as u64;
            if consensus
                .sample_log_size(now_ms, self.spacing())
                .await
                .is_err()
            {
                return;
            }
            let (marks, first) = consensus.size_history();
            self.limit_replay(&marks).await;
            let state = self.context.applied_state();
            let retention = self
                .purge(&marks, first, now_ms, &state, &mut progress)
                .await;
            self.delete_purged(first, &mut progress).await;
            let log = self.measure(now_ms, &mut progress).await;
            self.context.shared.log.send_modify(|current| {
                let is_full = current.is_full;
                *current = RaftLogStats { is_full, ..log };
                self.context.metrics.log.set(current, retention.purged);
            });
            self.context.shared.retention.send_replace(retention);
        }
    }

    /// Requests a snapshot if a restart would apply too many bytes again.
    async fn limit_replay(&self, marks: &LogSizeHistory) {
        let raft = self.context.raft_view();
        let [after_snapshot, unapplied] = [raft.snapshot, raft.applied]
            .map(|id| marks.retained_bytes(id.map_or(LogIndex::ZERO, |id| id.index.next())));
        if after_snapshot.saturating_sub(unapplied) >= SNAPSHOT_INTERVAL_BYTES {
            // This fails only if Raft has stopped.
            let _ = self.context.consensus().snapshot().await;
        }
    }

    fn config(&self) -> &RetentionConfig {
        &self.context.config.retention
    }

    fn spacing(&self) -> LogSizeSamplingInterval {
        let age_ms = u64::try_from(self.config().log_age.as_millis()).unwrap_or(u64::MAX);
        let limit = match self.config().log_bytes {
            0 => self.config().budget_bytes,
            limit => limit,
        };
        LogSizeSamplingInterval {
            bytes: limit / PURGE_STEPS,
            ms: match age_ms {
                0 => u64::MAX,
                age => (age / PURGE_STEPS).max(MARK_INTERVAL_MIN_MS),
            },
        }
    }

    /// Returns the index up to which log entries exceed the size or age limit.
    fn purge_target(&self, marks: &LogSizeHistory, first: LogIndex, now_ms: u64) -> LogIndex {
        let limit = self.config().log_bytes;
        let by_size = (limit > 0).then(|| marks.purge_point_by_size(first, limit));
        let age_ms = u64::try_from(self.config().log_age.as_millis()).unwrap_or(u64::MAX);
        let by_age =
            (age_ms > 0).then(|| marks.purge_point_by_age(first, now_ms.saturating_sub(age_ms)));
        by_size.max(by_age).flatten().unwrap_or(LogIndex::ZERO)
    }

    /// Returns the retention state for the status. On the leader, also commits a purge of the
    /// entries that exceed the limits and are safe to delete.
    async fn purge(
        &self,
        marks: &LogSizeHistory,
        first: LogIndex,
        now_ms: u64,
        state: &AppliedState,
        progress: &mut RetentionLoopState,
    ) -> LogRetention {
        let mut retention = LogRetention {
            purged: state.last_purged,
            wanted: self.purge_target(marks, first, now_ms).min(state.index()),
            held_by: BTreeMap::new(),
        };
        let mut forecast = |is_blocked| {
            let (bytes, stop) = (
                marks.retained_bytes(first),
                self.config().stop_writes_bytes(),
            );
            let warning = progress.forecast.observe(is_blocked, bytes, stop);
            self.context
                .shared
                .warnings
                .set(WarningKind::LogGrowing, warning);
        };
        if retention.wanted <= state.last_purged {
            forecast(false);
            return retention;
        }
        let raft = self.context.raft_view();
        let cluster = self.context.cluster_view();
        let forced = marks.purge_point_by_size(first, self.config().catch_up_bytes());
        let mut plan = self.plan(&raft, &cluster, state, &retention).await;
        plan.forced = forced.unwrap_or_default();
        forecast(plan.has_too_few_copies());
        progress.remember_lagging(&mut plan);
        let mut decision = plan.decide();
        if !Rule::PurgeNeedsCopies.holds() {
            decision.upto = retention.wanted;
        }
        if let Some((_, permit)) = state.permits.current()
            && permit.pinned < decision.upto
        {
            // An older release has granted this permit. The state machine enforces its pin too.
            decision.upto = permit.pinned;
            let reason = format!("is being cloned from node {}", permit.donor);
            decision.blockers.insert(permit.recipient, reason);
        }
        if let Some(open) = state.open_transaction_start {
            decision.upto = decision.upto.min(LogIndex(open.next.0.saturating_sub(1)));
        }
        retention.held_by = decision.blockers;
        // Never purge during a change of voters, when both the old and the new set count.
        if decision.upto > state.last_purged
            && !raft.joint
            && let Some(leadership) = self.leadership(state)
            && self.context.consensus().view().borrow().voters == raft.voters
        {
            commit_purge(&leadership, decision.upto, forced.is_some()).await;
        }
        retention
    }

    async fn plan(
        &self,
        raft: &RaftNodeStatus,
        cluster: &ClusterView,
        state: &AppliedState,
        retention: &LogRetention,
    ) -> LogPurgePlanner {
        let mut copies = BTreeMap::new();
        let mut followers = BTreeMap::new();
        for (node, view) in &cluster.nodes {
            let first_needed = self.first_needed(view).await;
            let is_member = raft.voters.contains(node) || raft.learners.contains(node);
            if let (Ok(first_needed), true) = (&first_needed, is_member) {
                let for_events = self.first_needed_for_events(view).await;
                followers.insert(
                    *node,
                    for_events.unwrap_or(*first_needed).min(*first_needed),
                );
            }
            let member = state.members.get(node);
            let has_server = member.is_some_and(|member| member.server_uuid.is_some());
            if raft.voters.contains(node) && has_server {
                copies.insert(*node, first_needed);
            }
        }
        let permit = state.permits.current();
        LogPurgePlanner {
            voters: raft.voters.len(),
            copies,
            followers,
            clone: permit.map(|(_, permit)| (permit.recipient, permit.donor)),
            forced: LogIndex::ZERO,
            purged: retention.purged,
            target: retention.wanted,
        }
    }

    /// Returns the first log entry that a server still needs, based on the transactions that it has
    /// synced to disk. Only a healthy primary or replica counts, since that implies the settings
    /// that make them durable.
    async fn first_needed(&self, view: &NodeView) -> Result<LogIndex, NotCountedAsLogCopyError> {
        if !view.has_fit_server() {
            return Err(NotCountedAsLogCopyError::Unfit {
                role: view.role,
                message: view.message.clone(),
            });
        }
        let log = self.context.consensus().accepted_log();
        match log.first_needed(&view.durable).await {
            Ok(needed) => Ok(needed),
            Err(LogReadError::Purged { .. }) => Err(NotCountedAsLogCopyError::NeedsPurgedEntries),
            Err(error) => {
                tracing::warn!(
                    error = quorate_types::error_chain(&error),
                    "failed to find the first log entry that a server needs"
                );
                Err(NotCountedAsLogCopyError::ReadLog(Arc::new(error)))
            }
        }
    }

    /// Returns the first log entry that a node would search for the status of the scheduled events in a promotion.
    async fn first_needed_for_events(&self, view: &NodeView) -> Option<LogIndex> {
        let log = self.context.consensus().accepted_log();
        log.first_needed(view.events_recorded.as_ref()?).await.ok()
    }

    /// Returns this node's leadership, but only once its first log entry has ended the previous
    /// epoch.
    fn leadership(&self, state: &AppliedState) -> Option<LeaderHandle> {
        let leadership = LeaderHandle::current(self.context.consensus())?;
        let has_started = state.last_set_primary.map(|id| id.leader) == Some(leadership.id());
        has_started.then_some(leadership)
    }

    /// Deletes the purged entries from the local disk. If no snapshot covers them yet, requests one
    /// first.
    async fn delete_purged(&self, first: LogIndex, progress: &mut RetentionLoopState) {
        let purged = self.context.applied_state().last_purged;
        if purged == LogIndex::ZERO || purged < first {
            progress.snapshot = None;
            return;
        }
        let snapshot = self.context.consensus().view().borrow().snapshot;
        let newest = snapshot.map(|snapshot| snapshot.index);
        let requested = if newest >= Some(purged) {
            self.context.consensus().purge_log().await
        } else {
            let requested = progress.snapshot.as_ref();
            if requested.is_some_and(|requested| requested.is_awaited(purged, newest)) {
                return;
            }
            progress.snapshot = Some(SnapshotRequest {
                upto: purged,
                requested_at: Instant::now(),
                newest,
            });
            self.context.consensus().snapshot().await
        };
        if let Err(error) = requested {
            tracing::debug!(%error, "failed to delete purged Raft log entries");
        }
    }

    async fn measure(&self, now_ms: u64, progress: &mut RetentionLoopState) -> RaftLogStats {
        let files = match progress.measured {
            Some((timestamp, bytes)) if timestamp.elapsed() < DISK_USAGE_INTERVAL => bytes,
            _ => {
                let measured = self.context.consensus().disk_usage().await;
                let measured = measured.unwrap_or_else(|error| {
                    tracing::debug!(%error, "failed to measure the disk usage of the Raft log");
                    LogDiskUsage::default()
                });
                self.context.metrics.log.set_free(measured.free_bytes);
                progress.measured = Some((Instant::now(), measured.used_bytes));
                measured.used_bytes
            }
        };
        let (marks, first) = self.context.consensus().size_history();
        let written = marks.written_by_ms(first);
        RaftLogStats {
            first,
            last: self.context.raft_view().last_log.unwrap_or_default(),
            bytes: marks.retained_bytes(first),
            disk_bytes: files,
            budget_bytes: self.config().budget_bytes,
            age_ms: written.map_or(0, |timestamp| now_ms.saturating_sub(timestamp)),
            is_full: false,
        }
    }

    /// Notifies role control when the log's size requires writes to stop, and when they can resume.
    async fn watch_budget(&self) {
        let full_bytes = self.config().stop_writes_bytes();
        loop {
            self.context.consensus().wait_for_log_size(full_bytes).await;
            self.on_budget(true).await;
            while self.log_bytes() >= self.config().resume_writes_bytes() {
                tokio::time::sleep(FAST_POLL_INTERVAL).await;
            }
            self.on_budget(false).await;
        }
    }

    /// Returns the total size of the entries in this node's Raft log.
    fn log_bytes(&self) -> u64 {
        let (marks, first) = self.context.consensus().size_history();
        marks.retained_bytes(first)
    }

    async fn on_budget(&self, is_full: bool) {
        let bytes = self.log_bytes();
        let percent = bytes / (self.config().budget_bytes / 100).max(1);
        let text = match is_full {
            true => format!(
                "the Raft log uses {bytes} bytes, {percent} % of its budget: the primary rejects \
                 writes until the log can be purged"
            ),
            false => format!("the Raft log is down to {percent} % of its budget: writes resume"),
        };
        self.context.shared.log.send_modify(|log| {
            log.is_full = is_full;
            log.bytes = bytes;
        });
        match is_full {
            true => tracing::warn!(
                bytes,
                percent,
                "Raft log is near its budget, the primary rejects writes until the log can be \
                 purged"
            ),
            false => tracing::info!(bytes, percent, "Raft log has room again, writes resume"),
        }
        self.context.recent.record(text);
        self.context
            .notify_control(RoleInput::LogFull(is_full))
            .await;
    }
}

/// Returns the starting value of the clock by which this process measures the log's age, given the
/// time of the newest mark.
///
/// If the wall clock jumped forward, all entries would expire at once. It is therefore read only at
/// startup, and trusted for at most `step_ms` beyond the newest mark.
fn initial_clock_ms(newest_ms: Option<u64>, wall_ms: u64, step_ms: u64) -> u64 {
    newest_ms.map_or(wall_ms, |newest| {
        newest + wall_ms.saturating_sub(newest).min(step_ms)
    })
}

async fn commit_purge(leadership: &LeaderHandle, upto: LogIndex, is_under_pressure: bool) {
    match leadership
        .commit(Command::Purge { upto }, LEADER_STEP_TIMEOUT)
        .await
    {
        Ok(()) => {
            tracing::info!(
                %upto,
                is_pressed = is_under_pressure,
                "committed a purge of the Raft log"
            )
        }
        // The next iteration retries, or the next leader does.
        Err(error) => tracing::debug!(%upto, %error, "failed to commit a purge of the Raft log"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_jump_does_not_expire_entries() {
        const DAY: u64 = 24 * 3_600_000;
        let (newest, step) = (100 * DAY, DAY / 64);
        let initial = |wall| initial_clock_ms(Some(newest), wall, step);
        assert_eq!(initial(newest + 5), newest + 5);
        assert_eq!(initial(newest + 15 * DAY), newest + step);
        assert_eq!(initial(newest - 15 * DAY), newest);
        assert_eq!(initial_clock_ms(None, newest, step), newest);
    }

    #[tokio::test(start_paused = true)]
    async fn outdated_snapshot_is_requested_again() {
        let index = |index| Some(LogIndex(index));
        let request = SnapshotRequest {
            upto: LogIndex(20),
            requested_at: Instant::now(),
            newest: index(5),
        };
        assert!(request.is_awaited(LogIndex(20), index(5)));
        // The snapshot that appeared was already being built at the time of the request.
        assert!(!request.is_awaited(LogIndex(20), index(12)));
        assert!(!request.is_awaited(LogIndex(21), index(5)));
        tokio::time::advance(SNAPSHOT_TIMEOUT).await;
        assert!(!request.is_awaited(LogIndex(20), index(5)));
    }
}
