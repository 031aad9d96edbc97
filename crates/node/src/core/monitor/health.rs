//! Evaluates the health of this node's mysqld from successive observations.
//!
//! This is a pure state machine. The health monitor collects the observations, and executes the
//! resulting fixes and notifications.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{RepairError, ReplicationStatus};
use quorate_replication::parse_failed_gtid;
use quorate_role::{CloneRequiredReason, MysqldHealthEvent, RoleInput};
use quorate_types::{ClusterView, Gtid, GtidSet, NodeId, error_chain};
use tokio::time::Instant;

use crate::core::server::applier::{self, CloneRateLimiter};
use crate::core::server::errant::errant_message;

/// How long a stopped replication receiver is left alone before it is restarted.
const RECEIVER_RESTART_DELAY: Duration = Duration::from_secs(1);
/// The restart delay for a receiver that the source refused. That error rarely clears, and each
/// attempt adds to mysqld's error log.
const REFUSED_RESTART_DELAY: Duration = Duration::from_secs(30);
/// How long a manual change to replication is tolerated. It is short because a failover may need
/// this server.
const MANUAL_CHANGE_GRACE: Duration = Duration::from_secs(1);
/// How long a replica may make no progress on transactions that it has received before the cause is
/// checked.
const STUCK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an applier may stay stopped with an error before the server is cloned. An operator may
/// be investigating it, and the primary's settings arrive within this time (`shared_settings.rs`).
const APPLIER_ERROR_GRACE: Duration = Duration::from_secs(5);
/// How long the retry of a failed transaction may run before a clone replaces it. Row by row, a large transaction on a
/// table without an index can take hours, only to fail again if the data really differs.
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);
/// How often a failed applier is restarted while there is no donor. The cause may be temporary,
/// such as a full disk.
const RETRY_WITHOUT_DONOR: Duration = Duration::from_secs(10);

/// An error in reading the binlog to find the server's errant transactions.
#[derive(Clone, Debug, thiserror::Error)]
#[error("failed to check the server for errant transactions")]
pub(crate) struct ErrantTransactionCheckError(#[source] pub(crate) Arc<RepairError>);

/// The state of mysqld and the cluster at one health check.
#[derive(Clone, Debug)]
pub(crate) struct HealthCheckSample {
    /// Whether role control wanted a replica both before and after mysqld was queried.
    pub(crate) is_replica: bool,
    /// The replication status. For a server that should not replicate, only `executed` is set.
    pub(crate) replication: ReplicationStatus,
    /// The feed has an untried workaround for the applier's error.
    pub(crate) has_workaround: bool,
    /// The server differs from the primary, and may be the one that is right.
    pub(crate) may_have_only_copy: bool,
    pub(crate) wrong_settings: Option<String>,
    /// Set if the replica received a transaction that it can apply only after a repair.
    pub(crate) repair_event: Option<MysqldHealthEvent>,
    /// Whether the Raft log still contains every transaction that the server is missing.
    pub(crate) can_catch_up: bool,
    /// The server's errant transactions, or the reason why they could not be determined.
    pub(crate) errant: Result<GtidSet, ErrantTransactionCheckError>,
    pub(crate) cluster: Arc<ClusterView>,
}

/// The result of evaluating one observation: the server's health and the actions to take.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct HealthAssessment {
    pub(crate) is_healthy: bool,
    /// The applier keeps failing on an accepted transaction, and no workaround is left.
    pub(crate) is_blocked: bool,
    pub(crate) message: String,
    /// Inputs to send to role control.
    pub(crate) inputs: Vec<RoleInput>,
    /// The fix to apply to replication, so that this server can be a failover candidate again.
    pub(crate) fix: Option<ReplicationRepairAction>,
    /// The table for whose rows the server keeps its data. Its mark also protects them in a clone for another reason.
    pub(crate) table_to_mark: Option<String>,
}

/// An action that gets a replica to replicate again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplicationRepairAction {
    /// Restart an applier that stopped with an error, which mysqld's in-memory state may have
    /// caused.
    RetryApplier,
    /// Restart a receiver that stopped permanently, after a relay log or source error or because
    /// someone stopped it.
    StartReceiver,
    /// Set up replication again, because it was changed manually. The string describes the change.
    Reconfigure(String),
    /// Restart replication if it is idle. The replica received transactions that it has not
    /// executed and will not request again, unless it is simply still applying them.
    RefetchIfIdle,
}

impl HealthAssessment {
    fn unhealthy(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            ..Self::default()
        }
    }

    /// Returns the result for a defect that only a clone can fix.
    fn needs_clone(defect: CloneRequiredReason, reason: String) -> Self {
        Self {
            inputs: vec![RoleInput::NeedsClone(defect, reason.clone())],
            ..Self::unhealthy(reason)
        }
    }
}

/// Evaluates successive observations of mysqld, and tracks how long each problem has lasted.
#[derive(Debug, Default)]
pub(crate) struct HealthEvaluator {
    node: NodeId,
    /// When the applier was first seen stopped with an error.
    applier_stopped_at: Option<Instant>,
    /// When the applier began to retry the failed transaction.
    retry_started_at: Option<Instant>,
    /// The server's `gtid_executed` when the applier was last restarted.
    executed_at_retry: Option<GtidSet>,
    /// Whether the applier has kept failing with that set for [`APPLIER_ERROR_GRACE`].
    is_blocked: bool,
    clone_limiter: CloneRateLimiter,
    /// The transaction on which the applier failed last, with the error. The replica is unhealthy until it has
    /// executed that transaction, also while a retry runs.
    failed: Option<(Gtid, String)>,
    /// When the replication receiver was first seen stopped.
    receiver_stopped_at: Option<Instant>,
    /// When replication was first seen to differ from this node's setup.
    changed_at: Option<Instant>,
    /// When the replica was first seen with received but unexecuted transactions, and its
    /// `gtid_executed` at that time.
    stuck: Option<(Instant, GtidSet)>,
    /// `HOST:PORT` of this node's feed.
    feed: String,
}

impl HealthEvaluator {
    pub(crate) fn new(node: NodeId, feed: String) -> Self {
        Self {
            node,
            feed,
            ..Self::default()
        }
    }

    /// Resets the timers after a fix was started, to give it time to take effect.
    pub(crate) fn on_fix_started(&mut self) {
        self.receiver_stopped_at = None;
        self.changed_at = None;
        self.stuck = None;
    }

    /// Records a plain restart of the applier, which is tried once for each failed transaction.
    pub(crate) fn on_applier_retried(&mut self, executed: &GtidSet) {
        self.executed_at_retry = Some(executed.clone());
        self.applier_stopped_at = None;
    }

    /// Returns whether the applier has failed on a transaction that the server has not executed since.
    pub(crate) fn has_failed_transaction(&self) -> bool {
        self.failed.is_some()
    }

    /// Evaluates one observation. Deterministic: the same observations at the same times give the
    /// same results.
    pub(crate) fn evaluate(
        &mut self,
        observed: &HealthCheckSample,
        now: Instant,
    ) -> HealthAssessment {
        self.track_failed_transaction(&observed.replication);
        let mut assessment = match &observed.wrong_settings {
            Some(problem) => HealthAssessment::unhealthy(problem),
            None if observed.is_replica => self.evaluate_replica(observed, now),
            None => {
                self.applier_stopped_at = None;
                self.on_fix_started();
                HealthAssessment {
                    is_healthy: true,
                    ..HealthAssessment::default()
                }
            }
        };
        assessment.is_blocked = self.is_blocked;
        if let Some(event) = observed.repair_event {
            assessment.inputs.insert(0, RoleInput::Server(event));
        }
        let errant_result = match &observed.errant {
            Ok(errant) if errant.is_empty() => return assessment,
            Ok(errant) => {
                HealthAssessment::needs_clone(CloneRequiredReason::Errant, errant_message(errant))
            }
            Err(error) => HealthAssessment::unhealthy(error_chain(error)),
        };
        assessment.inputs.extend(errant_result.inputs);
        HealthAssessment {
            inputs: assessment.inputs,
            fix: assessment.fix,
            ..errant_result
        }
    }

    fn track_failed_transaction(&mut self, status: &ReplicationStatus) {
        if let Some(gtid) = parse_failed_gtid(&status.apply_error) {
            self.failed = Some((gtid, status.apply_error.clone()));
        }
        self.failed
            .take_if(|(gtid, _)| status.executed.contains(*gtid));
        self.is_blocked &=
            self.failed.is_some() && self.executed_at_retry.as_ref() == Some(&status.executed);
    }

    fn evaluate_replica(&mut self, observed: &HealthCheckSample, now: Instant) -> HealthAssessment {
        let status = &observed.replication;
        if let Some(stopped) = self.evaluate_applier(observed, now) {
            return stopped;
        }
        // The feed can never serve transactions that were purged from the log.
        if !status.receiving && status.is_refused && !observed.can_catch_up {
            let reason = "the server is too far behind: it is missing transactions that were purged \
                 from the Raft log";
            return HealthAssessment::needs_clone(
                CloneRequiredReason::MissingPurged,
                reason.to_owned(),
            );
        }
        let errors = [&status.apply_error, &status.receive_error];
        let retrying = self.failed.as_ref().map(|(_, error)| error.clone());
        let error = errors
            .into_iter()
            .chain(&retrying)
            .find(|error| !error.is_empty());
        let is_healthy = status.is_healthy() && retrying.is_none();
        let is_stuck = self.is_stuck_on_received(observed, now);
        let changed = self.manual_change(status);
        let message = match is_healthy {
            true => "",
            false => changed
                .as_ref()
                .or(error)
                .map_or("replication is starting", String::as_str),
        };
        HealthAssessment {
            is_healthy,
            message: message.to_owned(),
            fix: match changed {
                None if is_stuck => Some(ReplicationRepairAction::RefetchIfIdle),
                Some(reason) => has_lasted(&mut self.changed_at, now, MANUAL_CHANGE_GRACE)
                    .then_some(ReplicationRepairAction::Reconfigure(reason)),
                None => {
                    self.changed_at = None;
                    self.needs_receiver(status, now)
                        .then_some(ReplicationRepairAction::StartReceiver)
                }
            },
            ..HealthAssessment::default()
        }
    }

    /// Returns whether the replica is stuck on transactions that it has already received, and
    /// therefore does not request again.
    fn is_stuck_on_received(&mut self, observed: &HealthCheckSample, now: Instant) -> bool {
        let executed = &observed.replication.executed;
        if !observed.replication.has_unapplied_received {
            self.stuck = None;
            return false;
        }
        match &self.stuck {
            Some((since, executed_then)) if executed_then == executed => {
                now.duration_since(*since) >= STUCK_TIMEOUT
            }
            _ => {
                self.stuck = Some((now, executed.clone()));
                false
            }
        }
    }

    /// Describes how replication differs from this node's setup, if it does. Threads that stopped
    /// with an error are handled separately.
    fn manual_change(&self, status: &ReplicationStatus) -> Option<String> {
        if let Some(channel) = &status.other_channel {
            // This includes a stopped channel, because it could bring in transactions of unknown
            // origin.
            return Some(format!(
                "the server has an extra replication channel, {channel}"
            ));
        }
        if !status.configured {
            return Some("the replication source was removed (RESET REPLICA ALL)".to_owned());
        }
        if !status.source.is_empty() && status.source != self.feed {
            return Some(format!(
                "the server replicates from {} instead of from its own node",
                status.source
            ));
        }
        let stopped = status.applier_stopped && status.apply_error.is_empty();
        stopped.then(|| "the replication applier was stopped (STOP REPLICA)".to_owned())
    }

    /// Evaluates an applier that has failed. If it fails again on the same transaction after a
    /// retry, the server's data differs from what the accepted transactions produced, and only a
    /// clone can fix that.
    fn evaluate_applier(
        &mut self,
        observed: &HealthCheckSample,
        now: Instant,
    ) -> Option<HealthAssessment> {
        let error = &observed.replication.apply_error;
        if observed.replication.applying || error.is_empty() {
            self.applier_stopped_at = None;
            return self.evaluate_retry(observed, now);
        }
        self.retry_started_at = None;
        if observed.has_workaround
            || self.executed_at_retry.as_ref() != Some(&observed.replication.executed)
        {
            return Some(HealthAssessment {
                fix: Some(ReplicationRepairAction::RetryApplier),
                ..HealthAssessment::unhealthy(error)
            });
        }
        let since = *self.applier_stopped_at.get_or_insert(now);
        let stopped_for = now.duration_since(since);
        self.is_blocked |= stopped_for >= APPLIER_ERROR_GRACE;
        if !applier::has_donor(&observed.cluster, self.node) {
            let message = match self.is_blocked {
                true => applier::blocked_without_donor(error, self.node),
                false => error.clone(),
            };
            return Some(HealthAssessment {
                fix: (stopped_for >= RETRY_WITHOUT_DONOR)
                    .then_some(ReplicationRepairAction::RetryApplier),
                ..HealthAssessment::unhealthy(message)
            });
        }
        if stopped_for < APPLIER_ERROR_GRACE {
            return Some(HealthAssessment::unhealthy(error));
        }
        if observed.may_have_only_copy && !applier::log_needs_another_server(&observed.cluster) {
            let message = applier::blocked_with_only_copy(error, &observed.cluster);
            return Some(HealthAssessment {
                table_to_mark: applier::table_with_other_rows(error).map(str::to_owned),
                ..HealthAssessment::unhealthy(message)
            });
        }
        let delay = match observed.cluster.has_other_candidate(self.node) {
            true => self.clone_limiter.next_delay(now),
            false => Duration::ZERO,
        };
        if !delay.is_zero() {
            return Some(HealthAssessment::unhealthy(applier::clone_delayed_message(
                error, delay,
            )));
        }
        self.clone_limiter.record_clone(now);
        self.applier_stopped_at = Some(now);
        let reason = applier::clone_reason(error);
        Some(HealthAssessment::needs_clone(
            CloneRequiredReason::Suspect,
            reason,
        ))
    }

    /// Requests a clone if the retry of a failed transaction takes too long and a donor exists.
    fn evaluate_retry(
        &mut self,
        observed: &HealthCheckSample,
        now: Instant,
    ) -> Option<HealthAssessment> {
        let Some((_, error)) = &self.failed else {
            self.retry_started_at = None;
            return None;
        };
        if !has_lasted(&mut self.retry_started_at, now, RETRY_TIMEOUT)
            || !applier::has_donor(&observed.cluster, self.node)
            || observed.may_have_only_copy
        {
            return None;
        }
        self.retry_started_at = None;
        let reason = applier::clone_reason(error);
        Some(HealthAssessment::needs_clone(
            CloneRequiredReason::Suspect,
            reason,
        ))
    }

    fn needs_receiver(&mut self, status: &ReplicationStatus, now: Instant) -> bool {
        if !status.receiver_stopped {
            self.receiver_stopped_at = None;
            return false;
        }
        let delay = match status.is_refused {
            true => REFUSED_RESTART_DELAY,
            false => RECEIVER_RESTART_DELAY,
        };
        has_lasted(&mut self.receiver_stopped_at, now, delay)
    }
}

/// Returns whether a condition has lasted for `delay`. Sets `since` to `now` if the condition is
/// new.
fn has_lasted(since: &mut Option<Instant>, now: Instant, delay: Duration) -> bool {
    now.duration_since(*since.get_or_insert(now)) >= delay
}

#[cfg(test)]
mod tests {
    use quorate_types::Role;

    use super::*;
    use crate::testing::{gtid, node, up_to};

    fn replica(change: impl FnOnce(&mut HealthCheckSample)) -> HealthCheckSample {
        let primary = node(Role::Primary, true);
        let mut observed = HealthCheckSample {
            is_replica: true,
            replication: ReplicationStatus {
                configured: true,
                receiving: true,
                applying: true,
                ..ReplicationStatus::default()
            },
            has_workaround: false,
            may_have_only_copy: false,
            wrong_settings: None,
            repair_event: None,
            can_catch_up: true,
            errant: Ok(GtidSet::default()),
            cluster: Arc::new(ClusterView {
                primary: Some(NodeId(2)),
                nodes: [(NodeId(2), primary)].into(),
                ..ClusterView::default()
            }),
        };
        change(&mut observed);
        observed
    }

    fn evaluator() -> HealthEvaluator {
        HealthEvaluator::new(NodeId(1), "127.0.0.1:7012".to_owned())
    }

    /// Evaluates a single observation with a new evaluator.
    fn evaluate_once(change: impl FnOnce(&mut HealthCheckSample)) -> HealthAssessment {
        evaluator().evaluate(&replica(change), Instant::now())
    }

    fn defect(assessment: &HealthAssessment) -> Option<CloneRequiredReason> {
        assessment.inputs.iter().find_map(|input| match input {
            RoleInput::NeedsClone(defect, reason) if *reason == assessment.message => Some(*defect),
            _ => None,
        })
    }

    fn errant_check_error() -> ErrantTransactionCheckError {
        ErrantTransactionCheckError(Arc::new(
            quorate_mysqld::DatadirOrProcessError::InUse.into(),
        ))
    }

    #[test]
    fn health_depends_on_replication_and_settings() {
        assert!(evaluate_once(|_| ()).is_healthy);
        let starting = evaluate_once(|observed| observed.replication.receiving = false);
        assert_eq!(
            starting,
            HealthAssessment::unhealthy("replication is starting")
        );
        let primary = |observed: &mut HealthCheckSample| {
            observed.is_replica = false;
            observed.replication = ReplicationStatus::default();
        };
        assert!(evaluate_once(primary).is_healthy);
        let problem = evaluate_once(|observed| {
            primary(observed);
            observed.wrong_settings = Some("sync_binlog=0".to_owned());
        });
        assert_eq!(problem, HealthAssessment::unhealthy("sync_binlog=0"));
    }

    #[test]
    fn clones_errant_or_too_far_behind_server() {
        let set = "3e11fa47-71ca-11e1-9e33-c80aa9429562:7";
        let errant = evaluate_once(|observed| observed.errant = Ok(set.parse().unwrap()));
        assert_eq!(defect(&errant), Some(CloneRequiredReason::Errant));
        assert!(
            !errant.is_healthy && errant.message.ends_with(set),
            "{errant:?}"
        );
        // A failure to determine errant transactions may be temporary, so it causes no clone.
        let unknown = evaluate_once(|observed| observed.errant = Err(errant_check_error()));
        assert_eq!(
            unknown,
            HealthAssessment::unhealthy(error_chain(&errant_check_error()))
        );

        let refused = |observed: &mut HealthCheckSample| {
            observed.replication.receiving = false;
            observed.replication.receive_error = "fatal error 1236: purged".to_owned();
            observed.replication.is_refused = true;
        };
        assert_eq!(defect(&evaluate_once(refused)), None);
        let old = evaluate_once(|observed| {
            refused(observed);
            observed.can_catch_up = false;
        });
        assert_eq!(defect(&old), Some(CloneRequiredReason::MissingPurged));
    }

    #[test]
    fn clones_only_if_applier_stays_stopped() {
        let start = Instant::now();
        let stopped = replica(|observed| {
            observed.replication.applying = false;
            observed.replication.apply_error = "duplicate entry".to_owned();
        });
        let (running, mut evaluator) = (replica(|_| ()), evaluator());
        evaluator.on_applier_retried(&stopped.replication.executed);
        let mut is_cloned =
            |observed, after| defect(&evaluator.evaluate(observed, start + after)).is_some();
        assert!(!is_cloned(&stopped, Duration::ZERO));
        assert!(!is_cloned(&running, APPLIER_ERROR_GRACE));
        assert!(!is_cloned(&stopped, APPLIER_ERROR_GRACE * 2));
        assert!(is_cloned(&stopped, APPLIER_ERROR_GRACE * 3));
    }

    fn failed_at_second_transaction(observed: &mut HealthCheckSample) {
        observed.replication.applying = false;
        observed.replication.executed = up_to(1);
        observed.replication.apply_error = format!("failed executing transaction '{}'", gtid(2));
    }

    #[test]
    fn blocked_replica_without_donor_is_retried_and_never_cloned() {
        let stopped = replica(|observed| {
            failed_at_second_transaction(observed);
            observed.cluster = Arc::default();
        });
        let (start, mut evaluator) = (Instant::now(), evaluator());
        evaluator.on_applier_retried(&stopped.replication.executed);
        let mut check = |after| {
            let assessment = evaluator.evaluate(&stopped, start + after);
            assert_eq!(defect(&assessment), None);
            (assessment.is_blocked, assessment.fix)
        };
        assert_eq!(check(Duration::ZERO), (false, None));
        assert_eq!(check(APPLIER_ERROR_GRACE), (true, None));
        assert_eq!(
            check(RETRY_WITHOUT_DONOR * 100),
            (true, Some(ReplicationRepairAction::RetryApplier))
        );
    }

    #[test]
    fn workaround_is_tried_even_after_a_plain_retry() {
        let stopped = replica(|observed| {
            failed_at_second_transaction(observed);
            observed.has_workaround = true;
        });
        let mut evaluator = evaluator();
        evaluator.on_applier_retried(&stopped.replication.executed);
        let assessment = evaluator.evaluate(&stopped, Instant::now());
        assert_eq!(assessment.fix, Some(ReplicationRepairAction::RetryApplier));
    }

    #[test]
    fn replica_stays_unhealthy_until_the_failed_transaction_is_executed() {
        let (now, mut evaluator) = (Instant::now(), evaluator());
        assert!(
            !evaluator
                .evaluate(&replica(failed_at_second_transaction), now)
                .is_healthy
        );
        let retrying = replica(|observed| observed.replication.executed = up_to(1));
        assert!(!evaluator.evaluate(&retrying, now).is_healthy);
        let repairing = HealthCheckSample {
            is_replica: false,
            ..retrying
        };
        evaluator.evaluate(&repairing, now);
        assert!(evaluator.has_failed_transaction());
        let passed = replica(|observed| observed.replication.executed = up_to(2));
        assert!(evaluator.evaluate(&passed, now).is_healthy);
        assert!(!evaluator.has_failed_transaction());
    }

    #[test]
    fn clone_replaces_a_retry_that_takes_too_long() {
        let (start, mut evaluator) = (Instant::now(), evaluator());
        evaluator.evaluate(&replica(failed_at_second_transaction), start);
        let retrying = replica(|observed| observed.replication.executed = up_to(1));
        assert_eq!(defect(&evaluator.evaluate(&retrying, start)), None);
        let late = evaluator.evaluate(&retrying, start + RETRY_TIMEOUT);
        assert_eq!(defect(&late), Some(CloneRequiredReason::Suspect));
    }

    #[test]
    fn clones_are_rate_limited_only_while_another_replica_can_take_over() {
        let clones_in_a_minute = |other_is_healthy| {
            let stopped = replica(|observed| {
                failed_at_second_transaction(observed);
                let nodes = &mut Arc::make_mut(&mut observed.cluster).nodes;
                nodes.insert(NodeId(3), node(Role::Replica, other_is_healthy));
            });
            let (start, mut evaluator) = (Instant::now(), evaluator());
            evaluator.on_applier_retried(&stopped.replication.executed);
            let results = (0..=12)
                .map(|check| evaluator.evaluate(&stopped, start + APPLIER_ERROR_GRACE * check));
            results
                .filter(|assessment| defect(assessment).is_some())
                .count()
        };
        assert_eq!(
            (clones_in_a_minute(true), clones_in_a_minute(false)),
            (3, 12)
        );
    }

    #[test]
    fn restarts_stopped_receiver_later_if_refused() {
        let start = Instant::now();
        for (is_refused, delay) in [
            (false, RECEIVER_RESTART_DELAY),
            (true, REFUSED_RESTART_DELAY),
        ] {
            let ended = replica(|observed| {
                observed.replication.receiving = false;
                observed.replication.receiver_stopped = true;
                observed.replication.receive_error = "lost 127.0.0.1:41236".to_owned();
                observed.replication.is_refused = is_refused;
            });
            let mut evaluator = evaluator();
            let mut starts = |after| evaluator.evaluate(&ended, start + after).fix.is_some();
            let results = [Duration::ZERO, delay / 2, delay].map(&mut starts);
            assert_eq!(results, [false, false, true], "{is_refused}");
            evaluator.on_fix_started();
            assert_eq!(evaluator.evaluate(&ended, start + delay * 2).fix, None);
        }
    }

    #[test]
    fn reconfigures_manually_changed_replication() {
        let start = Instant::now();
        type Change = fn(&mut ReplicationStatus);
        let changes: [(Change, &str); 4] = [
            (
                |status| status.other_channel = Some("old from db9:3306".to_owned()),
                "channel, old from",
            ),
            (|status| *status = ReplicationStatus::default(), "removed"),
            (
                |status| status.source = "db9:3306".to_owned(),
                "from db9:3306",
            ),
            (
                |status| (status.applying, status.applier_stopped) = (false, true),
                "was stopped",
            ),
        ];
        for (change, reason) in changes {
            let changed = replica(|observed| {
                observed.replication.source = "127.0.0.1:7012".to_owned();
                change(&mut observed.replication);
            });
            let mut evaluator = evaluator();
            assert_eq!(evaluator.evaluate(&changed, start).fix, None, "{reason}");
            let fix = evaluator
                .evaluate(&changed, start + MANUAL_CHANGE_GRACE)
                .fix;
            assert!(
                matches!(&fix, Some(ReplicationRepairAction::Reconfigure(what)) if what.contains(reason)),
                "{reason}: {fix:?}"
            );
            evaluator.on_fix_started();
            assert_eq!(
                evaluator
                    .evaluate(&changed, start + MANUAL_CHANGE_GRACE)
                    .fix,
                None
            );
        }
    }

    #[test]
    fn refetches_received_but_unexecuted_transactions() {
        let [first, second] = [1, 2].map(|last| {
            replica(|observed| {
                observed.replication.has_unapplied_received = true;
                observed.replication.executed = up_to(last);
            })
        });
        let (start, mut evaluator) = (Instant::now(), evaluator());
        let mut refetches = |observed: &HealthCheckSample, after| {
            evaluator.evaluate(observed, start + after).fix
                == Some(ReplicationRepairAction::RefetchIfIdle)
        };
        assert!(!refetches(&first, Duration::ZERO));
        // Under load the newest transactions are always outstanding, but never the same ones for
        // long.
        assert!(!refetches(&second, STUCK_TIMEOUT));
        assert!(!refetches(&second, STUCK_TIMEOUT * 3 / 2));
        assert!(refetches(&second, STUCK_TIMEOUT * 2));
    }

    #[test]
    fn retries_failed_applier_once_per_transaction() {
        let stopped = replica(|observed| {
            observed.replication.applying = false;
            observed.replication.applier_stopped = true;
            observed.replication.apply_error = "duplicate entry".to_owned();
        });
        let (start, mut evaluator) = (Instant::now(), evaluator());
        for after in [Duration::ZERO, APPLIER_ERROR_GRACE * 2] {
            // The retry is requested again, because a running job may have prevented it.
            let assessment = evaluator.evaluate(&stopped, start + after);
            assert_eq!(assessment.fix, Some(ReplicationRepairAction::RetryApplier));
            assert_eq!(defect(&assessment), None);
        }
        evaluator.on_applier_retried(&stopped.replication.executed);
        for after in [Duration::ZERO, MANUAL_CHANGE_GRACE, APPLIER_ERROR_GRACE * 2] {
            assert_eq!(evaluator.evaluate(&stopped, start + after).fix, None);
        }
        // The applier made progress, and then failed on another transaction.
        let further = replica(|observed| {
            observed.replication = stopped.replication.clone();
            observed.replication.executed = up_to(1);
        });
        let again = evaluator.evaluate(&further, start).fix;
        assert_eq!(again, Some(ReplicationRepairAction::RetryApplier));
    }

    #[test]
    fn reports_repair_event_when_errant_check_fails() {
        let assessment = evaluate_once(|observed| {
            observed.repair_event = Some(MysqldHealthEvent::StatementFormatNeeded);
            observed.errant = Err(errant_check_error());
        });
        let inputs = vec![RoleInput::Server(MysqldHealthEvent::StatementFormatNeeded)];
        assert_eq!(assessment.inputs, inputs);
    }
}
