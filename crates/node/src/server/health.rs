//! Evaluates the health of this node's mysqld from successive observations.
//!
//! This is a pure state machine. The health monitor collects the observations, and executes the
//! resulting fixes and notifications.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::ReplicationStatus;
use quorate_replication::failed_transaction;
use quorate_role::{Defect, Input, ServerEvent};
use quorate_types::{ClusterView, Gtid, GtidSet, NodeId};
use tokio::time::Instant;

use crate::server::applier::{self, GivenUp};

/// How long a stopped replication receiver is left alone before it is restarted.
const RECEIVER_MAX: Duration = Duration::from_secs(1);
/// The restart delay for a receiver that the source refused. That error rarely clears, and each
/// attempt adds to mysqld's error log.
const REFUSED_MAX: Duration = Duration::from_secs(30);
/// How long a manual change to replication is tolerated. It is short because a failover may need
/// this server.
const CHANGED_MAX: Duration = Duration::from_secs(1);
/// How long a replica may make no progress on transactions that it has received before the cause is
/// checked.
const STUCK_MAX: Duration = Duration::from_secs(5);
/// How long an applier may stay stopped with an error before the server is cloned. An operator may
/// be investigating it, and the primary's settings arrive within this time (`shared_settings.rs`).
const APPLIER_MAX: Duration = Duration::from_secs(5);
/// How long the retry of a failed transaction may run before a clone replaces it. Row by row, a large transaction on a
/// table without an index can take hours, only to fail again if the data really differs.
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);
/// How often a failed applier is restarted while there is no donor. The cause may be temporary,
/// such as a full disk.
const RETRY_WITHOUT_DONOR: Duration = Duration::from_secs(10);

/// The state of mysqld and the cluster at one health check.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    /// Whether role control wanted a replica both before and after mysqld was queried.
    pub(crate) is_replica: bool,
    /// The replication status. For a server that should not replicate, only `executed` is set.
    pub(crate) replication: ReplicationStatus,
    /// The feed has an untried workaround for the applier's error.
    pub(crate) has_workaround: bool,
    pub(crate) wrong_settings: Option<String>,
    /// Set if the replica received a transaction that it can apply only after a repair.
    pub(crate) refused: Option<ServerEvent>,
    /// Whether the Raft log still contains every transaction that the server is missing.
    pub(crate) log_has_the_rest: bool,
    /// The server's errant transactions, or the reason why they could not be determined.
    pub(crate) errant: Result<GtidSet, String>,
    pub(crate) cluster: Arc<ClusterView>,
}

/// The result of evaluating one observation: the server's health and the actions to take.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Judgement {
    pub(crate) fit: bool,
    /// The applier keeps failing on an accepted transaction, and no workaround is left.
    pub(crate) is_blocked: bool,
    pub(crate) message: String,
    /// Inputs to send to role control.
    pub(crate) news: Vec<Input>,
    /// The fix to apply to replication, so that this server can be a failover candidate again.
    pub(crate) mend: Option<Mend>,
}

/// An action that gets a replica to replicate again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mend {
    /// Restart an applier that stopped with an error, which mysqld's in-memory state may have
    /// caused.
    RetryApplier,
    /// Restart a receiver that stopped permanently, after a relay log or source error or because
    /// someone stopped it.
    StartReceiver,
    /// Set up replication again, because it was changed manually. The string describes the change.
    BeginAnew(String),
    /// Restart replication if it is idle. The replica received transactions that it has not
    /// executed and will not request again, unless it is simply still applying them.
    Remind,
}

impl Judgement {
    fn unfit(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            ..Self::default()
        }
    }

    /// Returns the result for a defect that only a clone can fix.
    fn unmendable(defect: Defect, why: String) -> Self {
        Self {
            news: vec![Input::Unmendable(defect, why.clone())],
            ..Self::unfit(why)
        }
    }
}

/// Evaluates successive observations of mysqld, and tracks how long each problem has lasted.
#[derive(Debug, Default)]
pub(crate) struct Judge {
    node: NodeId,
    /// When the applier was first seen stopped with an error.
    applier_stopped: Option<Instant>,
    /// When the applier began to retry the failed transaction.
    retry_started: Option<Instant>,
    /// The server's `gtid_executed` when the applier was last restarted.
    retried: Option<GtidSet>,
    /// Whether the applier has kept failing with that set for [`APPLIER_MAX`].
    is_blocked: bool,
    given_up: GivenUp,
    /// The transaction on which the applier failed last, with the error. The replica is unhealthy until it has
    /// executed that transaction, also while a retry runs.
    failed: Option<(Gtid, String)>,
    /// When the replication receiver was first seen stopped.
    receiver_ended: Option<Instant>,
    /// When replication was first seen to differ from this node's setup.
    changed: Option<Instant>,
    /// When the replica was first seen with received but unexecuted transactions, and its
    /// `gtid_executed` at that time.
    stuck: Option<(Instant, GtidSet)>,
    /// `HOST:PORT` of this node's feed.
    feed: String,
}

impl Judge {
    pub(crate) fn new(node: NodeId, feed: String) -> Self {
        Self {
            node,
            feed,
            ..Self::default()
        }
    }

    /// Resets the timers after a fix was started, to give it time to take effect.
    pub(crate) fn on_mended(&mut self) {
        self.receiver_ended = None;
        self.changed = None;
        self.stuck = None;
    }

    /// Records a plain restart of the applier, which is tried once for each failed transaction.
    pub(crate) fn on_applier_retried(&mut self, executed: &GtidSet) {
        self.retried = Some(executed.clone());
        self.applier_stopped = None;
    }

    /// Evaluates one observation. Deterministic: the same observations at the same times give the
    /// same results.
    pub(crate) fn judge(&mut self, seen: &Snapshot, now: Instant) -> Judgement {
        self.track_failed_transaction(&seen.replication);
        let mut judgement = match &seen.wrong_settings {
            Some(wrong) => Judgement::unfit(wrong),
            None if seen.is_replica => self.judge_replica(seen, now),
            None => {
                self.applier_stopped = None;
                self.on_mended();
                Judgement {
                    fit: true,
                    ..Judgement::default()
                }
            }
        };
        judgement.is_blocked = self.is_blocked;
        if let Some(event) = seen.refused {
            judgement.news.insert(0, Input::Server(event));
        }
        let worse = match &seen.errant {
            Ok(errant) if errant.is_empty() => return judgement,
            Ok(errant) => Judgement::unmendable(Defect::Errant, never_accepted(errant)),
            Err(why) => Judgement::unfit(why),
        };
        judgement.news.extend(worse.news);
        Judgement {
            news: judgement.news,
            mend: judgement.mend,
            ..worse
        }
    }

    fn track_failed_transaction(&mut self, status: &ReplicationStatus) {
        if let Some(gtid) = failed_transaction(&status.apply_error) {
            self.failed = Some((gtid, status.apply_error.clone()));
        }
        self.failed
            .take_if(|(gtid, _)| status.executed.contains(*gtid));
        self.is_blocked &= self.failed.is_some() && self.retried.as_ref() == Some(&status.executed);
    }

    fn judge_replica(&mut self, seen: &Snapshot, now: Instant) -> Judgement {
        let status = &seen.replication;
        if let Some(stopped) = self.judge_applier(seen, now) {
            return stopped;
        }
        // The feed can never serve transactions that were purged from the log.
        if !status.receiving && status.is_refused && !seen.log_has_the_rest {
            let why = "the server is too far behind: it is missing transactions that were purged \
                 from the Raft log";
            return Judgement::unmendable(Defect::Behind, why.to_owned());
        }
        let errors = [&status.apply_error, &status.receive_error];
        let retrying = self.failed.as_ref().map(|(_, error)| error.clone());
        let error = errors
            .into_iter()
            .chain(&retrying)
            .find(|error| !error.is_empty());
        let fit = status.is_healthy() && retrying.is_none();
        let forgot = self.forgot(seen, now);
        let changed = self.changed_by_hand(status);
        let message = match fit {
            true => "",
            false => changed
                .as_ref()
                .or(error)
                .map_or("replication is starting", String::as_str),
        };
        Judgement {
            fit,
            message: message.to_owned(),
            mend: match changed {
                None if forgot => Some(Mend::Remind),
                Some(why) => {
                    lasts(&mut self.changed, now, CHANGED_MAX).then_some(Mend::BeginAnew(why))
                }
                None => {
                    self.changed = None;
                    self.needs_receiver(status, now)
                        .then_some(Mend::StartReceiver)
                }
            },
            ..Judgement::default()
        }
    }

    /// Returns whether the replica is stuck on transactions that it has already received, and
    /// therefore does not request again.
    fn forgot(&mut self, seen: &Snapshot, now: Instant) -> bool {
        let executed = &seen.replication.executed;
        if !seen.replication.lacks_received {
            self.stuck = None;
            return false;
        }
        match &self.stuck {
            Some((since, then)) if then == executed => now.duration_since(*since) >= STUCK_MAX,
            _ => {
                self.stuck = Some((now, executed.clone()));
                false
            }
        }
    }

    /// Describes how replication differs from this node's setup, if it does. Threads that stopped
    /// with an error are handled separately.
    fn changed_by_hand(&self, status: &ReplicationStatus) -> Option<String> {
        if let Some(channel) = &status.other_channel {
            // This includes a stopped channel, because it could bring in transactions of unknown
            // origin.
            return Some(format!("the server has an extra replication channel, {channel}"));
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
        let stopped = status.applier_ended && status.apply_error.is_empty();
        stopped.then(|| "the replication applier was stopped (STOP REPLICA)".to_owned())
    }

    /// Evaluates an applier that has failed. If it fails again on the same transaction after a
    /// retry, the server's data differs from what the accepted transactions produced, and only a
    /// clone can fix that.
    fn judge_applier(&mut self, seen: &Snapshot, now: Instant) -> Option<Judgement> {
        let error = &seen.replication.apply_error;
        if seen.replication.applying || error.is_empty() {
            self.applier_stopped = None;
            return self.judge_retry(seen, now);
        }
        self.retry_started = None;
        if seen.has_workaround || self.retried.as_ref() != Some(&seen.replication.executed) {
            return Some(Judgement {
                mend: Some(Mend::RetryApplier),
                ..Judgement::unfit(error)
            });
        }
        let since = *self.applier_stopped.get_or_insert(now);
        let stopped_for = now.duration_since(since);
        self.is_blocked |= stopped_for >= APPLIER_MAX;
        if !applier::has_donor(&seen.cluster, self.node) {
            let message = match self.is_blocked {
                true => applier::blocked_without_donor(error, self.node),
                false => error.clone(),
            };
            return Some(Judgement {
                mend: (stopped_for >= RETRY_WITHOUT_DONOR).then_some(Mend::RetryApplier),
                ..Judgement::unfit(message)
            });
        }
        if stopped_for < APPLIER_MAX {
            return Some(Judgement::unfit(error));
        }
        let pause = match seen.cluster.has_other_candidate(self.node) {
            true => self.given_up.pause(now),
            false => Duration::ZERO,
        };
        if !pause.is_zero() {
            return Some(Judgement::unfit(applier::waiting(error, pause)));
        }
        self.given_up.note(now);
        self.applier_stopped = Some(now);
        let why = applier::reason(error, self.node, &seen.cluster);
        Some(Judgement::unmendable(Defect::Suspect, why))
    }

    /// Requests a clone if the retry of a failed transaction takes too long and a donor exists.
    fn judge_retry(&mut self, seen: &Snapshot, now: Instant) -> Option<Judgement> {
        let Some((_, error)) = &self.failed else {
            self.retry_started = None;
            return None;
        };
        if !lasts(&mut self.retry_started, now, RETRY_TIMEOUT)
            || !applier::has_donor(&seen.cluster, self.node)
        {
            return None;
        }
        self.retry_started = None;
        let why = applier::reason(error, self.node, &seen.cluster);
        Some(Judgement::unmendable(Defect::Suspect, why))
    }

    fn needs_receiver(&mut self, status: &ReplicationStatus, now: Instant) -> bool {
        if !status.receiver_ended {
            self.receiver_ended = None;
            return false;
        }
        let pause = match status.is_refused {
            true => REFUSED_MAX,
            false => RECEIVER_MAX,
        };
        lasts(&mut self.receiver_ended, now, pause)
    }
}

/// Returns whether a condition has lasted for `pause`. Sets `since` to `now` if the condition is
/// new.
fn lasts(since: &mut Option<Instant>, now: Instant, pause: Duration) -> bool {
    now.duration_since(*since.get_or_insert(now)) >= pause
}

/// Returns the reason for cloning a server that has the errant transactions `errant`.
pub(crate) fn never_accepted(errant: &GtidSet) -> String {
    format!("the data contains errant transactions, which were never accepted: {errant}")
}

#[cfg(test)]
mod tests {
    use quorate_types::Role;

    use super::*;
    use crate::testing::{gtid, node, up_to};

    fn replica(change: impl FnOnce(&mut Snapshot)) -> Snapshot {
        let primary = node(Role::Primary, true);
        let mut seen = Snapshot {
            is_replica: true,
            replication: ReplicationStatus {
                configured: true,
                receiving: true,
                applying: true,
                ..ReplicationStatus::default()
            },
            has_workaround: false,
            wrong_settings: None,
            refused: None,
            log_has_the_rest: true,
            errant: Ok(GtidSet::default()),
            cluster: Arc::new(ClusterView {
                primary: Some(NodeId(2)),
                nodes: [(NodeId(2), primary)].into(),
                ..ClusterView::default()
            }),
        };
        change(&mut seen);
        seen
    }

    fn judge() -> Judge {
        Judge::new(NodeId(1), "127.0.0.1:7012".to_owned())
    }

    /// Evaluates a single observation with a new evaluator.
    fn judged(change: impl FnOnce(&mut Snapshot)) -> Judgement {
        judge().judge(&replica(change), Instant::now())
    }

    fn defect(judgement: &Judgement) -> Option<Defect> {
        judgement.news.iter().find_map(|input| match input {
            Input::Unmendable(defect, why) if *why == judgement.message => Some(*defect),
            _ => None,
        })
    }

    #[test]
    fn a_replica_is_fit_while_it_replicates_and_a_primary_while_its_settings_are_right() {
        assert!(judged(|_| ()).fit);
        let starting = judged(|seen| seen.replication.receiving = false);
        assert_eq!(starting, Judgement::unfit("replication is starting"));
        let primary = |seen: &mut Snapshot| {
            seen.is_replica = false;
            seen.replication = ReplicationStatus::default();
        };
        assert!(judged(primary).fit);
        let wrong = judged(|seen| {
            primary(seen);
            seen.wrong_settings = Some("sync_binlog=0".to_owned());
        });
        assert_eq!(wrong, Judgement::unfit("sync_binlog=0"));
    }

    #[test]
    fn only_a_clone_mends_what_is_errant_or_too_old() {
        let set = "3e11fa47-71ca-11e1-9e33-c80aa9429562:7";
        let errant = judged(|seen| seen.errant = Ok(set.parse().unwrap()));
        assert_eq!(defect(&errant), Some(Defect::Errant));
        assert!(!errant.fit && errant.message.ends_with(set), "{errant:?}");
        // A failure to determine errant transactions may be temporary, so it causes no clone.
        let unknown = judged(|seen| seen.errant = Err("no binlog".to_owned()));
        assert_eq!(unknown, Judgement::unfit("no binlog"));

        let refused = |seen: &mut Snapshot| {
            seen.replication.receiving = false;
            seen.replication.receive_error = "fatal error 1236: purged".to_owned();
            seen.replication.is_refused = true;
        };
        assert_eq!(defect(&judged(refused)), None);
        let old = judged(|seen| {
            refused(seen);
            seen.log_has_the_rest = false;
        });
        assert_eq!(defect(&old), Some(Defect::Behind));
    }

    #[test]
    fn an_applier_that_stays_stopped_is_given_up_and_one_that_goes_on_is_not() {
        let start = Instant::now();
        let stopped = replica(|seen| {
            seen.replication.applying = false;
            seen.replication.apply_error = "duplicate entry".to_owned();
        });
        let (runs, mut judge) = (replica(|_| ()), judge());
        judge.on_applier_retried(&stopped.replication.executed);
        let mut given_up = |seen, after| defect(&judge.judge(seen, start + after)).is_some();
        assert!(!given_up(&stopped, Duration::ZERO));
        assert!(!given_up(&runs, APPLIER_MAX));
        assert!(!given_up(&stopped, APPLIER_MAX * 2));
        assert!(given_up(&stopped, APPLIER_MAX * 3));
    }

    fn failed_at_second_transaction(seen: &mut Snapshot) {
        seen.replication.applying = false;
        seen.replication.executed = up_to(1);
        seen.replication.apply_error = format!("failed executing transaction '{}'", gtid(2));
    }

    #[test]
    fn blocked_replica_without_donor_is_retried_and_never_cloned() {
        let stopped = replica(|seen| {
            failed_at_second_transaction(seen);
            seen.cluster = Arc::default();
        });
        let (start, mut judge) = (Instant::now(), judge());
        judge.on_applier_retried(&stopped.replication.executed);
        let mut look = |after| {
            let judgement = judge.judge(&stopped, start + after);
            assert_eq!(defect(&judgement), None);
            (judgement.is_blocked, judgement.mend)
        };
        assert_eq!(look(Duration::ZERO), (false, None));
        assert_eq!(look(APPLIER_MAX), (true, None));
        assert_eq!(
            look(RETRY_WITHOUT_DONOR * 100),
            (true, Some(Mend::RetryApplier))
        );
    }

    #[test]
    fn workaround_is_tried_even_after_a_plain_retry() {
        let stopped = replica(|seen| {
            failed_at_second_transaction(seen);
            seen.has_workaround = true;
        });
        let mut judge = judge();
        judge.on_applier_retried(&stopped.replication.executed);
        let judgement = judge.judge(&stopped, Instant::now());
        assert_eq!(judgement.mend, Some(Mend::RetryApplier));
    }

    #[test]
    fn replica_stays_unhealthy_until_the_failed_transaction_is_executed() {
        let (now, mut judge) = (Instant::now(), judge());
        assert!(!judge.judge(&replica(failed_at_second_transaction), now).fit);
        let retrying = replica(|seen| seen.replication.executed = up_to(1));
        assert!(!judge.judge(&retrying, now).fit);
        let passed = replica(|seen| seen.replication.executed = up_to(2));
        assert!(judge.judge(&passed, now).fit);
    }

    #[test]
    fn clone_replaces_a_retry_that_takes_too_long() {
        let (start, mut judge) = (Instant::now(), judge());
        judge.judge(&replica(failed_at_second_transaction), start);
        let retrying = replica(|seen| seen.replication.executed = up_to(1));
        assert_eq!(defect(&judge.judge(&retrying, start)), None);
        let late = judge.judge(&retrying, start + RETRY_TIMEOUT);
        assert_eq!(defect(&late), Some(Defect::Suspect));
    }

    #[test]
    fn clones_are_rate_limited_only_while_another_replica_can_take_over() {
        let clones_in_a_minute = |other_is_healthy| {
            let stopped = replica(|seen| {
                failed_at_second_transaction(seen);
                let nodes = &mut Arc::make_mut(&mut seen.cluster).nodes;
                nodes.insert(NodeId(3), node(Role::Replica, other_is_healthy));
            });
            let (start, mut judge) = (Instant::now(), judge());
            judge.on_applier_retried(&stopped.replication.executed);
            let looks = (0..=12).map(|look| judge.judge(&stopped, start + APPLIER_MAX * look));
            looks
                .filter(|judgement| defect(judgement).is_some())
                .count()
        };
        assert_eq!(
            (clones_in_a_minute(true), clones_in_a_minute(false)),
            (3, 12)
        );
    }

    #[test]
    fn a_receiver_that_ended_is_started_again_and_later_if_its_source_refused_it() {
        let start = Instant::now();
        for (is_refused, pause) in [(false, RECEIVER_MAX), (true, REFUSED_MAX)] {
            let ended = replica(|seen| {
                seen.replication.receiving = false;
                seen.replication.receiver_ended = true;
                seen.replication.receive_error = "lost 127.0.0.1:41236".to_owned();
                seen.replication.is_refused = is_refused;
            });
            let mut judge = judge();
            let mut starts = |after| judge.judge(&ended, start + after).mend.is_some();
            let looks = [Duration::ZERO, pause / 2, pause].map(&mut starts);
            assert_eq!(looks, [false, false, true], "{is_refused}");
            judge.on_mended();
            assert_eq!(judge.judge(&ended, start + pause * 2).mend, None);
        }
    }

    #[test]
    fn replication_that_was_changed_by_hand_begins_anew() {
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
                |status| (status.applying, status.applier_ended) = (false, true),
                "was stopped",
            ),
        ];
        for (change, why) in changes {
            let changed = replica(|seen| {
                seen.replication.source = "127.0.0.1:7012".to_owned();
                change(&mut seen.replication);
            });
            let mut judge = judge();
            assert_eq!(judge.judge(&changed, start).mend, None, "{why}");
            let mend = judge.judge(&changed, start + CHANGED_MAX).mend;
            assert!(
                matches!(&mend, Some(Mend::BeginAnew(what)) if what.contains(why)),
                "{why}: {mend:?}"
            );
            judge.on_mended();
            assert_eq!(judge.judge(&changed, start + CHANGED_MAX).mend, None);
        }
    }

    #[test]
    fn a_replica_that_forgot_what_it_has_executed_gets_it_again() {
        let [first, second] = [1, 2].map(|last| {
            replica(|seen| {
                seen.replication.lacks_received = true;
                seen.replication.executed = up_to(last);
            })
        });
        let (start, mut judge) = (Instant::now(), judge());
        let mut is_reminded =
            |seen: &Snapshot, after| judge.judge(seen, start + after).mend == Some(Mend::Remind);
        assert!(!is_reminded(&first, Duration::ZERO));
        // Under load the newest transactions are always outstanding, but never the same ones for
        // long.
        assert!(!is_reminded(&second, STUCK_MAX));
        assert!(!is_reminded(&second, STUCK_MAX * 3 / 2));
        assert!(is_reminded(&second, STUCK_MAX * 2));
    }

    #[test]
    fn an_applier_that_an_error_ended_is_not_started_over_and_over() {
        let stopped = replica(|seen| {
            seen.replication.applying = false;
            seen.replication.applier_ended = true;
            seen.replication.apply_error = "duplicate entry".to_owned();
        });
        let (start, mut judge) = (Instant::now(), judge());
        for after in [Duration::ZERO, APPLIER_MAX * 2] {
            // The retry is requested again, because a running job may have prevented it.
            let judgement = judge.judge(&stopped, start + after);
            assert_eq!(judgement.mend, Some(Mend::RetryApplier));
            assert_eq!(defect(&judgement), None);
        }
        judge.on_applier_retried(&stopped.replication.executed);
        for after in [Duration::ZERO, CHANGED_MAX, APPLIER_MAX * 2] {
            assert_eq!(judge.judge(&stopped, start + after).mend, None);
        }
        // The applier made progress, and then failed on another transaction.
        let further = replica(|seen| {
            seen.replication = stopped.replication.clone();
            seen.replication.executed = up_to(1);
        });
        let again = judge.judge(&further, start).mend;
        assert_eq!(again, Some(Mend::RetryApplier));
    }

    #[test]
    fn what_a_replica_met_is_told_before_what_it_cannot_do() {
        let judgement = judged(|seen| {
            seen.refused = Some(ServerEvent::MetStatements);
            seen.errant = Err("no binlog".to_owned());
        });
        let news = vec![Input::Server(ServerEvent::MetStatements)];
        assert_eq!(judgement.news, news);
    }
}
