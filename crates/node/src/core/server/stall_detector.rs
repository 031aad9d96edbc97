//! Decides when a replication applier is stalled, and which repair to try next. A pure state machine.
//!
//! An applier is stalled if accepted transactions are outstanding, none of them commits, no applier thread is executing
//! anything, and no transaction is rolling back. A long transaction, DDL statement or table scan is never a stall,
//! however long it takes.

use std::time::Duration;

use quorate_mysqld::{ApplierState, ApplierThreadSample};
use quorate_types::ClusterView;
use tokio::time::Instant;

/// The interval at which the applier threads are sampled while nothing commits. Stalls are measured in samples, so time
/// in which the machine was frozen does not count.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// An applier that is idle for this long is stalled.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit for lock waits if `read_only.max_lag_s` allows any lag.
const UNLIMITED_LAG_LOCK_WAIT_MAX: Duration = Duration::from_secs(3600);
/// The time between reporting a stall and the first repair, and between two repairs.
const REPAIR_INTERVAL: Duration = Duration::from_secs(3);
/// Each restart of mysqld that did not help doubles the limits, up to this many times.
const DOUBLINGS_MAX: u32 = 6;

/// The repairs, in the order in which they are tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ApplierStallRecoveryStep {
    KillBlockers,
    RestartReplication,
    RestartServer,
}

/// Tracks the progress of this node's replication applier, and decides when it is stalled.
#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    /// The number of accepted transactions that the server had executed at the last check.
    applied: u64,
    /// Present while transactions are outstanding and `applied` does not change.
    pause: Option<ApplierStallState>,
    /// The number of restarts of mysqld that did not get the applier beyond `restarted_at_applied`.
    restarts: u32,
    restarted_at_applied: u64,
}

/// A period in which the applier has outstanding transactions but commits none.
#[derive(Debug)]
struct ApplierStallState {
    sampled_at: Instant,
    rows_modified: u64,
    /// The time since the applier was last seen working.
    stalled_for: Duration,
    /// Present once the pause counts as a stall: the wait state, and the value of `stalled_for` for the next repair.
    stall: Option<(String, Duration)>,
    last_repair: Option<ApplierStallRecoveryStep>,
}

impl StallDetector {
    /// Returns the wait state of the applier if it is stalled.
    pub(crate) fn stall(&self) -> Option<&str> {
        let (state, _) = self.pause.as_ref()?.stall.as_ref()?;
        Some(state)
    }

    /// Returns whether transactions are outstanding, and none has committed since the last check.
    pub(crate) fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    /// Forgets the current pause, because the server is not replicating.
    pub(crate) fn reset(&mut self) {
        self.pause = None;
    }

    /// Records the server's progress. Returns whether the applier threads should be sampled now.
    pub(crate) fn on_progress(&mut self, applied: u64, outstanding: u64, now: Instant) -> bool {
        if applied > self.restarted_at_applied {
            self.restarts = 0;
        }
        if std::mem::replace(&mut self.applied, applied) != applied || outstanding == 0 {
            self.pause = None;
            return false;
        }
        let pause = self.pause.get_or_insert(ApplierStallState {
            sampled_at: now,
            rows_modified: 0,
            stalled_for: Duration::ZERO,
            stall: None,
            last_repair: None,
        });
        let is_due = now.duration_since(pause.sampled_at) >= SAMPLE_INTERVAL;
        if is_due {
            pause.sampled_at = now;
        }
        is_due
    }

    /// Records a sample, and returns the repair that is due. A wait for a lock is a stall after `lock_wait_max`.
    pub(crate) fn on_sample(
        &mut self,
        activity: &ApplierThreadSample,
        lock_wait_max: Duration,
    ) -> Option<ApplierStallRecoveryStep> {
        let pause = self.pause.as_mut()?;
        let rows_before = std::mem::replace(&mut pause.rows_modified, activity.rows_modified);
        let rows_changed = rows_before != activity.rows_modified;
        let (state, limit, is_blocked) = match &activity.state {
            ApplierState::Idle(state) if !rows_changed => (state, IDLE_TIMEOUT, false),
            ApplierState::Blocked(state) if !rows_changed => (state, lock_wait_max, true),
            // The last repair is remembered: an applier that redoes its work and stalls again gets the next one.
            _ => {
                (pause.stalled_for, pause.stall) = (Duration::ZERO, None);
                return None;
            }
        };
        pause.stalled_for += SAMPLE_INTERVAL;
        let next_repair_at = pause.stalled_for + REPAIR_INTERVAL;
        let Some((_, repair_at)) = &mut pause.stall else {
            if pause.stalled_for >= limit.saturating_mul(1 << self.restarts.min(DOUBLINGS_MAX)) {
                pause.stall = Some((state.clone(), next_repair_at));
            }
            return None;
        };
        if pause.stalled_for < *repair_at {
            return None;
        }
        *repair_at = next_repair_at;
        let repair = match pause.last_repair {
            None if is_blocked => ApplierStallRecoveryStep::KillBlockers,
            None | Some(ApplierStallRecoveryStep::KillBlockers) => {
                ApplierStallRecoveryStep::RestartReplication
            }
            Some(
                ApplierStallRecoveryStep::RestartReplication
                | ApplierStallRecoveryStep::RestartServer,
            ) => ApplierStallRecoveryStep::RestartServer,
        };
        pause.last_repair = Some(repair);
        Some(repair)
    }

    /// Whether mysqld was restarted for a stall at the current transaction.
    pub(crate) fn has_restarted_server(&self) -> bool {
        self.restarts > 0
    }

    /// Records that mysqld is restarted because of the current stall.
    pub(crate) fn on_server_restart(&mut self) {
        self.restarts += 1;
        self.restarted_at_applied = self.applied;
    }
}

/// Returns how long readers may block the applier.
///
/// While a healthy primary serves, they may cause as much lag as the configuration allows for reads. That does not delay
/// a failover, because a promotion kills them. Without such a primary this server may be needed at once.
pub(crate) fn lock_wait_max(view: &ClusterView, max_lag: Duration) -> Duration {
    let primary = view.primary.and_then(|id| view.nodes.get(&id));
    match primary.is_some_and(|primary| primary.has_fit_server()) {
        false => IDLE_TIMEOUT,
        true if max_lag.is_zero() => UNLIMITED_LAG_LOCK_WAIT_MAX,
        true => max_lag.max(IDLE_TIMEOUT),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCK_WAIT_MAX: Duration = Duration::from_secs(30);

    struct Replica {
        detector: StallDetector,
        now: Instant,
        applied: u64,
    }

    impl Replica {
        fn new() -> Self {
            Self {
                detector: StallDetector::default(),
                now: Instant::now(),
                applied: 0,
            }
        }

        /// Checks once per second with one transaction outstanding. Returns the repairs and their seconds.
        fn run(
            &mut self,
            seconds: u64,
            at: impl Fn(u64) -> ApplierThreadSample,
        ) -> Vec<(u64, ApplierStallRecoveryStep)> {
            let mut repairs = Vec::new();
            for second in 0..seconds {
                self.now += SAMPLE_INTERVAL;
                if self.detector.on_progress(self.applied, 1, self.now) {
                    let repair = self.detector.on_sample(&at(second), LOCK_WAIT_MAX);
                    repairs.extend(repair.map(|repair| (second, repair)));
                }
            }
            repairs
        }
    }

    fn activity(state: ApplierState, rows_modified: u64) -> ApplierThreadSample {
        ApplierThreadSample {
            state,
            rows_modified,
        }
    }

    fn idle(_: u64) -> ApplierThreadSample {
        activity(ApplierState::Idle("idle".into()), 0)
    }

    fn blocked(_: u64) -> ApplierThreadSample {
        activity(ApplierState::Blocked("lock".into()), 0)
    }

    #[test]
    fn idle_applier_is_reported_then_restarted_then_its_server() {
        let mut replica = Replica::new();
        let expected = [
            (13, ApplierStallRecoveryStep::RestartReplication),
            (16, ApplierStallRecoveryStep::RestartServer),
        ];
        assert_eq!(replica.run(17, idle), expected);
        assert_eq!(replica.detector.stall(), Some("idle"));
        replica.applied += 1;
        replica.run(1, idle);
        assert_eq!(replica.detector.stall(), None);
    }

    #[test]
    fn blocked_applier_waits_longer_and_its_blockers_are_killed_first() {
        let expected = [
            (33, ApplierStallRecoveryStep::KillBlockers),
            (36, ApplierStallRecoveryStep::RestartReplication),
            (39, ApplierStallRecoveryStep::RestartServer),
        ];
        assert_eq!(Replica::new().run(40, blocked), expected);
    }

    #[test]
    fn long_statements_streamed_transactions_and_rollbacks_are_no_stalls() {
        let cases: [fn(u64) -> ApplierThreadSample; 3] = [
            |_| activity(ApplierState::Working, 0),
            |second| activity(idle(0).state, second),
            |second| activity(blocked(0).state, 10_000 - second),
        ];
        for case in cases {
            let mut replica = Replica::new();
            assert_eq!(replica.run(3600, case), []);
            assert_eq!(replica.detector.stall(), None);
        }
    }

    #[test]
    fn frozen_machine_and_replica_without_work_are_no_stalls() {
        let mut replica = Replica::new();
        replica.run(3, idle);
        replica.now += Duration::from_secs(3600);
        replica.run(3, idle);
        assert_eq!(replica.detector.stall(), None);
        assert!(
            !replica
                .detector
                .on_progress(0, 0, replica.now + IDLE_TIMEOUT)
        );
    }

    #[test]
    fn restart_that_did_not_help_doubles_the_limit() {
        let mut replica = Replica::new();
        replica.run(17, idle);
        replica.detector.on_server_restart();
        replica.detector.reset();
        assert_eq!(
            replica.run(24, idle),
            [(23, ApplierStallRecoveryStep::RestartReplication)]
        );
        replica.applied += 1;
        assert_eq!(
            replica.run(15, idle),
            [(14, ApplierStallRecoveryStep::RestartReplication)]
        );
    }
}
