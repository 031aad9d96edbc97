//! Judges the node's server by one look after the other.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::ReplicationStatus;
use quorate_replication::failed_transaction;
use quorate_role::{Defect, Input, ServerEvent};
use quorate_types::{ClusterView, Gtid, GtidSet, NodeId};
use tokio::time::Instant;

use crate::server::applier::{self, GivenUp};

/// How long a replica's receiver stays ended.
const RECEIVER_MAX: Duration = Duration::from_secs(1);
/// The same if its source refused it, which seldom passes and fills the server's own log.
const REFUSED_MAX: Duration = Duration::from_secs(30);
/// How long replication stays as somebody changed it by hand: a promotion may need this server.
const CHANGED_MAX: Duration = Duration::from_secs(1);
/// How long a replica may lack what it received without another look at why.
const STUCK_MAX: Duration = Duration::from_secs(5);
/// How long an applier may stand still with an error, which somebody may be looking at by hand. It has the primary's
/// settings before that (`shared_settings.rs`).
const APPLIER_MAX: Duration = Duration::from_secs(5);
/// How long the retry of a failed transaction may run before a clone replaces it. Row by row, a large transaction on a
/// table without an index can take hours, only to fail again if the data really differs.
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);
/// How often a failed applier is restarted while there is no donor. The cause may pass, as a full disk does.
const RETRY_WITHOUT_DONOR: Duration = Duration::from_secs(10);

/// The server as it was at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    /// Role control wants a replica, and wanted one when the server was asked.
    pub(crate) is_replica: bool,
    /// Of a server that is not to replicate only the executed set is known.
    pub(crate) replication: ReplicationStatus,
    /// The feed has an untried workaround for the applier's error.
    pub(crate) has_workaround: bool,
    pub(crate) wrong_settings: Option<String>,
    /// The replica met something that it takes only after a repair.
    pub(crate) refused: Option<ServerEvent>,
    /// Whether the log still has all that the server lacks.
    pub(crate) log_has_the_rest: bool,
    /// Its transactions that were never accepted; or why that is not known.
    pub(crate) errant: Result<GtidSet, String>,
    pub(crate) cluster: Arc<ClusterView>,
}

/// What a snapshot comes to.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Judgement {
    pub(crate) fit: bool,
    /// The applier keeps failing on an accepted transaction, and no workaround is left.
    pub(crate) is_blocked: bool,
    pub(crate) message: String,
    /// News for role control.
    pub(crate) news: Vec<Input>,
    /// Without it nobody could fail over to this server.
    pub(crate) mend: Option<Mend>,
}

/// What gets a replica to replicate again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mend {
    /// An error ended its applier, which what the server has in memory may have caused.
    RetryApplier,
    /// It ended for good with an error of its relay log or of its source, or since somebody stopped it.
    /// The next one may fare better.
    StartReceiver,
    /// Somebody changed it by hand, in these words.
    BeginAnew(String),
    /// It has nothing to apply, and once received what it lacks, so that it does not ask for it again. Unless it
    /// is still at work on that.
    Remind,
}

impl Judgement {
    fn unfit(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            ..Self::default()
        }
    }

    /// Only a clone can mend it.
    fn unmendable(defect: Defect, why: String) -> Self {
        Self {
            news: vec![Input::Unmendable(defect, why.clone())],
            ..Self::unfit(why)
        }
    }
}

/// Remembers of earlier looks for how long something has been wrong.
#[derive(Debug, Default)]
pub(crate) struct Judge {
    node: NodeId,
    /// Since when a replica's applier stands still with an error.
    applier_stopped: Option<Instant>,
    /// Since when the applier has been retrying that transaction.
    retry_started: Option<Instant>,
    /// What it had executed when its applier was started again last.
    retried: Option<GtidSet>,
    /// Whether the applier has kept failing with that set for [`APPLIER_MAX`].
    is_blocked: bool,
    given_up: GivenUp,
    /// The transaction on which the applier failed last, with the error. The replica is unhealthy until it has
    /// executed that transaction, also while a retry runs.
    failed: Option<(Gtid, String)>,
    /// Since when a replica has no receiver.
    receiver_ended: Option<Instant>,
    /// Since when its replication is not as this node set it up.
    changed: Option<Instant>,
    /// Since when it lacks what it received, and what it has executed.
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

    /// Gives what was begun the time that it takes.
    pub(crate) fn on_mended(&mut self) {
        self.receiver_ended = None;
        self.changed = None;
        self.stuck = None;
    }

    /// That is done once for each transaction that it cannot apply.
    pub(crate) fn on_applier_retried(&mut self, executed: &GtidSet) {
        self.retried = Some(executed.clone());
        self.applier_stopped = None;
    }

    /// Same looks at the same times give the same judgements.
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
        // What it did not receive before its feed refuses for good.
        if !status.receiving && status.is_refused && !seen.log_has_the_rest {
            let why = "it is too old: it lacks transactions that are no longer in the log";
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

    /// Whether it waits for transactions that it once received, and so does not ask for again.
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

    /// In what a replica's replication is not as this node set it up. What an error ended is left to those who
    /// judge errors.
    fn changed_by_hand(&self, status: &ReplicationStatus) -> Option<String> {
        if let Some(channel) = &status.other_channel {
            // Also one that stands still: nobody could tell whose transactions it would bring.
            return Some(format!("it has another replication channel, {channel}"));
        }
        if !status.configured {
            return Some("its replication source was removed (RESET REPLICA ALL)".to_owned());
        }
        if !status.source.is_empty() && status.source != self.feed {
            return Some(format!(
                "it replicates from {}, and not from its node",
                status.source
            ));
        }
        let stopped = status.applier_ended && status.apply_error.is_empty();
        stopped.then(|| "its applier was stopped (STOP REPLICA)".to_owned())
    }

    /// An applier that stopped with an error, and stops there again, met other data than the accepted
    /// transactions made: nothing that it could be given would mend it.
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

/// Whether what begins now, unless it has begun, is there for so long.
fn lasts(since: &mut Option<Instant>, now: Instant, pause: Duration) -> bool {
    now.duration_since(*since.get_or_insert(now)) >= pause
}

/// Why a server that has these must be cloned.
pub(crate) fn never_accepted(errant: &GtidSet) -> String {
    format!("it has transactions that were never accepted: {errant}")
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

    /// Judged as the first look.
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
        // Whether it is errant is not known: that may pass.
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
        // Under load it always lacks the last ones, and never the same for long.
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
            // A job may have kept it from being done.
            let judgement = judge.judge(&stopped, start + after);
            assert_eq!(judgement.mend, Some(Mend::RetryApplier));
            assert_eq!(defect(&judgement), None);
        }
        judge.on_applier_retried(&stopped.replication.executed);
        for after in [Duration::ZERO, CHANGED_MAX, APPLIER_MAX * 2] {
            assert_eq!(judge.judge(&stopped, start + after).mend, None);
        }
        // It got further, and met another one.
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
