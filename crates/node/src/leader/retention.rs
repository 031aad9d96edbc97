//! Keeps the Raft log within its size and age limits (protocol 3.9).
//!
//! The leader commits a `Purge` entry, and each node then deletes the purged entries from its own
//! disk. When the log approaches its disk budget, this module notifies role control, which stops
//! writes on the primary.

mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::{AppliedState, DiskUse, LogMarks, MarkSpacing, RaftView, ReadError};
use quorate_role::Input;
use quorate_types::{ClusterView, Command, LogIndex, LogState, NodeView, Retention, Rule};
use tokio::time::Instant;

use self::plan::Plan;
use crate::config;
use crate::context::Context;
use crate::leadership::{Leadership, STEP_MAX};
use crate::tasks::Tasks;

/// The interval between checks of the log's size and age.
const LOOK: Duration = Duration::from_millis(500);
/// The shorter check interval when the log is near its budget, where writes may soon have to stop
/// or can resume.
const LOOK_NEAR: Duration = Duration::from_millis(50);
/// The time after which a snapshot that was requested but has not appeared is requested again.
const SNAPSHOT_MAX: Duration = Duration::from_secs(30);
/// The interval between measurements of the log's disk usage.
const MEASURE: Duration = Duration::from_secs(5);
/// The number of steps into which the size and age limits are divided. The log is purged a step at
/// a time, because each purge costs a log entry and a snapshot.
const STEPS: u64 = 64;
/// The minimum interval, in milliseconds, between two marks that record the log's size at a point
/// in time.
const MARK_MS_MIN: u64 = 1000;

/// The background task that purges the Raft log and enforces its disk budget. It runs on every
/// node.
pub(crate) struct Retainer {
    context: Arc<Context>,
}

/// The state that the retention loop keeps between iterations.
#[derive(Default)]
struct Progress {
    snapshot: Option<AskedSnapshot>,
    /// The time of the last measurement of the log's files, and their size in bytes.
    measured: Option<(Instant, u64)>,
}

/// A pending request for a Raft snapshot, which is needed before the log can be deleted up to
/// `upto`.
struct AskedSnapshot {
    upto: LogIndex,
    at: Instant,
    /// The index of the newest snapshot at the time of the request.
    newest: Option<LogIndex>,
}

impl AskedSnapshot {
    /// Returns whether it is still worth waiting for this snapshot. Raft drops a request that
    /// arrives while a snapshot is being built, so the snapshot that appears may be too old, and
    /// must be requested again.
    fn is_awaited(&self, purged: LogIndex, newest: Option<LogIndex>) -> bool {
        self.upto >= purged && self.newest == newest && self.at.elapsed() < SNAPSHOT_MAX
    }
}

impl Retainer {
    pub(crate) fn start(context: &Arc<Context>, tasks: &mut Tasks) {
        let context = context.clone();
        tasks.spawn(Self { context }.run());
    }

    async fn run(self) {
        tokio::select! {
            () = self.keep_limits() => {}
            // The budget is watched separately, because a purge may wait for a quorum while a fast
            // primary fills a small budget within a second.
            () = self.watch_budget() => {}
        }
    }

    async fn keep_limits(&self) {
        let consensus = &self.context.consensus;
        let mut progress = Progress::default();
        let newest_ms = consensus.marks().0.newest_ms();
        let begun_ms = begun_ms(newest_ms, self.context.clock.wall_ms(), self.spacing().ms);
        let begun = Instant::now();
        loop {
            let is_near = self.context.latest.log.borrow().bytes >= self.config().budget_bytes / 2;
            tokio::time::sleep(if is_near { LOOK_NEAR } else { LOOK }).await;
            let now_ms = begun_ms + begun.elapsed().as_millis() as u64;
            if consensus.mark_log(now_ms, self.spacing()).await.is_err() {
                return;
            }
            let (marks, first) = consensus.marks();
            let state = self.context.applied_state();
            let retention = self.purge(&marks, first, now_ms, &state).await;
            self.free(first, &mut progress).await;
            let log = self.measure(now_ms, &mut progress).await;
            self.context.latest.log.send_modify(|known| {
                let is_full = known.is_full;
                *known = LogState { is_full, ..log };
                self.context.metrics.log.set(known, retention.purged);
            });
            self.context.latest.retention.send_replace(retention);
        }
    }

    fn config(&self) -> &config::Retention {
        &self.context.config.retention
    }

    fn spacing(&self) -> MarkSpacing {
        let age_ms = u64::try_from(self.config().log_age.as_millis()).unwrap_or(u64::MAX);
        let limit = match self.config().log_bytes {
            0 => self.config().budget_bytes,
            limit => limit,
        };
        MarkSpacing {
            bytes: limit / STEPS,
            ms: match age_ms {
                0 => u64::MAX,
                age => (age / STEPS).max(MARK_MS_MIN),
            },
        }
    }

    /// Returns the index up to which log entries exceed the size or age limit.
    fn wanted(&self, marks: &LogMarks, first: LogIndex, now_ms: u64) -> LogIndex {
        let limit = self.config().log_bytes;
        let by_size = (limit > 0).then(|| marks.beyond_size(first, limit));
        let age_ms = u64::try_from(self.config().log_age.as_millis()).unwrap_or(u64::MAX);
        let by_age = (age_ms > 0).then(|| marks.beyond_age(first, now_ms.saturating_sub(age_ms)));
        by_size.max(by_age).flatten().unwrap_or(LogIndex::ZERO)
    }

    /// Returns the retention state for the status. On the leader, also commits a purge of the
    /// entries that exceed the limits and are safe to delete.
    async fn purge(
        &self,
        marks: &LogMarks,
        first: LogIndex,
        now_ms: u64,
        state: &AppliedState,
    ) -> Retention {
        let mut retention = Retention {
            purged: state.purged,
            wanted: self.wanted(marks, first, now_ms).min(state.index()),
            held_by: BTreeMap::new(),
        };
        if retention.wanted <= state.purged {
            return retention;
        }
        let raft = self.context.raft_view();
        let cluster = self.context.cluster_view();
        let plan = self.plan(&raft, &cluster, state, &retention).await;
        let is_pressed = plan.is_pressed;
        let mut verdict = plan.judge();
        if !Rule::PurgeNeedsCopies.holds() {
            verdict.upto = retention.wanted;
        }
        if let Some((_, permit)) = state.permits.current()
            && permit.pinned < verdict.upto
        {
            // The state machine enforces the permit's pin too when it applies the purge.
            verdict.upto = permit.pinned;
            let why = format!("is being cloned from node {}", permit.donor);
            verdict.held_by.insert(permit.recipient, why);
        }
        if let Some(open) = state.open_since {
            verdict.upto = verdict.upto.min(LogIndex(open.0.saturating_sub(1)));
        }
        retention.held_by = verdict.held_by;
        // Never purge during a change of voters, when both the old and the new set count.
        if verdict.upto > state.purged
            && !raft.joint
            && let Some(leadership) = self.leadership(state)
            && self.context.consensus.view().borrow().voters == raft.voters
        {
            purge(&leadership, verdict.upto, is_pressed).await;
        }
        retention
    }

    async fn plan(
        &self,
        raft: &RaftView,
        cluster: &ClusterView,
        state: &AppliedState,
        retention: &Retention,
    ) -> Plan {
        let mut copies = BTreeMap::new();
        let mut followers = BTreeMap::new();
        for (node, view) in &cluster.nodes {
            let needs = self.needs(view).await;
            let is_member = raft.voters.contains(node) || raft.learners.contains(node);
            if let (Ok(needs), true) = (&needs, is_member) {
                followers.insert(*node, *needs);
            }
            let member = state.members.get(node);
            let has_server = member.is_some_and(|member| member.server_uuid.is_some());
            if raft.voters.contains(node) && has_server {
                copies.insert(*node, needs);
            }
        }
        let limit = self.config().log_bytes;
        let bytes = self.context.latest.log.borrow().bytes;
        Plan {
            voters: raft.voters.len(),
            copies,
            followers,
            is_pressed: bytes >= self.config().room_bytes() || (limit > 0 && bytes >= 2 * limit),
            purged: retention.purged,
            wanted: retention.wanted,
        }
    }

    /// Returns the first log entry that a server still needs, based on the transactions that it has
    /// synced to disk. Only a healthy primary or replica counts, since that implies the settings
    /// that make them durable. Otherwise returns the reason, phrased to follow the node's name.
    async fn needs(&self, view: &NodeView) -> Result<LogIndex, String> {
        if !view.has_fit_server() {
            return Err(match view.message.as_str() {
                "" => format!("has the role {}", view.role),
                message => format!("has the role {}: {message}", view.role),
            });
        }
        let log = self.context.consensus.accepted_log();
        match log.first_needed(&view.durable).await {
            Ok(needed) => Ok(needed),
            Err(ReadError::Purged { .. }) => Err("needs log entries that are already purged".to_owned()),
            Err(error) => {
                let why = quorate_types::chain(&error);
                tracing::warn!(error = why, "failed to find the first log entry that a server needs");
                Err(why)
            }
        }
    }

    /// Returns this node's leadership, but only once its first log entry has ended the previous
    /// epoch.
    fn leadership(&self, state: &AppliedState) -> Option<Leadership> {
        let leadership = Leadership::current(&self.context.consensus)?;
        let began = state.set_primary.map(|id| id.leader) == Some(leadership.id());
        began.then_some(leadership)
    }

    /// Deletes the purged entries from the local disk. If no snapshot covers them yet, requests one
    /// first.
    async fn free(&self, first: LogIndex, progress: &mut Progress) {
        let purged = self.context.applied_state().purged;
        if purged == LogIndex::ZERO || purged < first {
            progress.snapshot = None;
            return;
        }
        let snapshot = self.context.consensus.view().borrow().snapshot;
        let newest = snapshot.map(|snapshot| snapshot.index);
        let asked = if newest >= Some(purged) {
            self.context.consensus.purge_log().await
        } else {
            let asked = progress.snapshot.as_ref();
            if asked.is_some_and(|asked| asked.is_awaited(purged, newest)) {
                return;
            }
            progress.snapshot = Some(AskedSnapshot {
                upto: purged,
                at: Instant::now(),
                newest,
            });
            self.context.consensus.snapshot().await
        };
        if let Err(error) = asked {
            tracing::debug!(%error, "failed to delete purged Raft log entries");
        }
    }

    async fn measure(&self, now_ms: u64, progress: &mut Progress) -> LogState {
        let files = match progress.measured {
            Some((at, bytes)) if at.elapsed() < MEASURE => bytes,
            _ => {
                let measured = self.context.consensus.disk_use().await;
                let measured = measured.unwrap_or_else(|error| {
                    tracing::debug!(%error, "failed to measure the disk usage of the Raft log");
                    DiskUse::default()
                });
                self.context.metrics.log.set_free(measured.free_bytes);
                progress.measured = Some((Instant::now(), measured.taken_bytes));
                measured.taken_bytes
            }
        };
        let (marks, first) = self.context.consensus.marks();
        let written = marks.written_ms(first);
        LogState {
            first,
            last: self.context.raft_view().last_log.unwrap_or_default(),
            bytes: marks.retained(first),
            disk_bytes: files,
            budget_bytes: self.config().budget_bytes,
            age_ms: written.map_or(0, |at| now_ms.saturating_sub(at)),
            is_full: false,
        }
    }

    /// Notifies role control when the log's size requires writes to stop, and when they can resume.
    async fn watch_budget(&self) {
        let full_bytes = self.config().full_bytes();
        loop {
            self.context.consensus.log_takes(full_bytes).await;
            self.on_budget(true).await;
            while self.log_bytes() >= self.config().room_bytes() {
                tokio::time::sleep(LOOK_NEAR).await;
            }
            self.on_budget(false).await;
        }
    }

    /// Returns the total size of the entries in this node's Raft log.
    fn log_bytes(&self) -> u64 {
        let (marks, first) = self.context.consensus.marks();
        marks.retained(first)
    }

    async fn on_budget(&self, is_full: bool) {
        let bytes = self.log_bytes();
        let percent = bytes / (self.config().budget_bytes / 100).max(1);
        let what = match is_full {
            true => format!(
                "the Raft log uses {bytes} bytes, {percent} % of its budget: the primary rejects \
                 writes until the log can be purged"
            ),
            false => format!("the Raft log is down to {percent} % of its budget: writes resume"),
        };
        self.context.latest.log.send_modify(|log| {
            log.is_full = is_full;
            log.bytes = bytes;
        });
        match is_full {
            true => tracing::warn!(bytes, percent, "Raft log is near its budget, the primary rejects writes until the log can be purged"),
            false => tracing::info!(bytes, percent, "Raft log has room again, writes resume"),
        }
        self.context.recent.note(what);
        self.context.tell_control(Input::LogFull(is_full)).await;
    }
}

/// Returns the starting value of the clock by which this process measures the log's age, given the
/// time of the newest mark.
///
/// If the wall clock jumped forward, all entries would expire at once. It is therefore read only at
/// startup, and trusted for at most `step_ms` beyond the newest mark.
fn begun_ms(newest_ms: Option<u64>, wall_ms: u64, step_ms: u64) -> u64 {
    newest_ms.map_or(wall_ms, |newest| {
        newest + wall_ms.saturating_sub(newest).min(step_ms)
    })
}

async fn purge(leadership: &Leadership, upto: LogIndex, is_pressed: bool) {
    match leadership.commit(Command::Purge { upto }, STEP_MAX).await {
        Ok(()) => tracing::info!(%upto, is_pressed = is_pressed, "committed a purge of the Raft log"),
        // The next iteration retries, or the next leader does.
        Err(error) => tracing::debug!(%upto, %error, "failed to commit a purge of the Raft log"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_was_set_makes_no_entry_old() {
        const DAY: u64 = 24 * 3_600_000;
        let (newest, step) = (100 * DAY, DAY / 64);
        let begun = |wall| begun_ms(Some(newest), wall, step);
        assert_eq!(begun(newest + 5), newest + 5);
        assert_eq!(begun(newest + 15 * DAY), newest + step);
        assert_eq!(begun(newest - 15 * DAY), newest);
        assert_eq!(begun_ms(None, newest, step), newest);
    }

    #[tokio::test(start_paused = true)]
    async fn a_snapshot_that_came_and_is_too_old_is_asked_for_again_at_once() {
        let index = |index| Some(LogIndex(index));
        let asked = AskedSnapshot {
            upto: LogIndex(20),
            at: Instant::now(),
            newest: index(5),
        };
        assert!(asked.is_awaited(LogIndex(20), index(5)));
        // The snapshot that appeared was already being built at the time of the request.
        assert!(!asked.is_awaited(LogIndex(20), index(12)));
        assert!(!asked.is_awaited(LogIndex(21), index(5)));
        tokio::time::advance(SNAPSHOT_MAX).await;
        assert!(!asked.is_awaited(LogIndex(20), index(5)));
    }
}
