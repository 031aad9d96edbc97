//! Records the periods in which the cluster had no primary, including those in which no node ran.
//!
//! A node that sees no primary may just be cut off, so only the primary that ends a period records it. It takes the
//! latest start that any node has observed: a majority has elected it, and one of them has seen the last primary serve.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::{ClusterView, NodeId, Role};

use crate::history::json::{HistoryEvent, HistoryEventKind};
use crate::history::outage::{find_problem, serving_primary};

/// A shorter period that ends with another primary is listed only as its failover or switchover.
const PRIMARY_CHANGE_MS: u64 = 5000;
/// A period that has not ended is listed from this duration.
const ONGOING_MS: u64 = 2000;
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
const ALL_DOWN: &str = "the nodes were stopped, or had crashed or lost power";
const NO_MAJORITY: &str = "no majority";

#[derive(Default)]
struct Observations {
    /// The last primary that this process saw serving, and when.
    served: Option<(NodeId, u64)>,
    /// The latest period in which this node saw no primary. It has a duration once it has ended.
    latest: Option<HistoryEvent>,
    /// The periods that this node has ended as the primary, and not recorded yet.
    ended: Vec<HistoryEvent>,
}

pub(crate) struct NoPrimaryPeriods {
    state: Mutex<Observations>,
    /// The file with the time at which a primary was last seen serving. A second line has the cause of its loss.
    file: Option<PathBuf>,
}

fn new_period(since_ms: u64, last_primary: Option<NodeId>) -> HistoryEvent {
    let text = "the cluster had no primary".to_owned();
    HistoryEvent::new(since_ms, HistoryEventKind::Outage, last_primary, text)
}

/// Returns a better cause for `period` than the one that it has, if `view` shows one.
fn find_cause(view: &ClusterView, period: &HistoryEvent) -> Option<String> {
    let voters = || view.nodes.iter().filter(|(_, node)| !node.learner);
    let down = voters().filter(|(_, node)| node.role == Role::Down);
    let down: Vec<_> = down.map(|(id, _)| format!("node {id}")).collect();
    if 2 * down.len() >= voters().count() && !down.is_empty() {
        return Some(format!(
            "{NO_MAJORITY}, because {} could not be reached",
            down.join(" and ")
        ));
    }
    let last = NodeId(period.node.filter(|_| period.cause.is_none())?);
    find_problem(last, view.nodes.get(&last)?)
}

/// Returns whether `outage` says no more than `failover`, which was merely slow.
pub(super) fn repeats_failover(outage: &HistoryEvent, failover: &HistoryEvent) -> bool {
    const TOLERANCE_MS: u64 = 2000;
    let cause = outage.cause.as_deref().unwrap_or_default();
    (outage.kind, failover.kind) == (HistoryEventKind::Outage, HistoryEventKind::Failover)
        && !outage.is_estimated
        && !cause.starts_with(NO_MAJORITY)
        && outage
            .write_pause_ms
            .zip(failover.write_pause_ms)
            .is_some_and(|(own, other)| {
                own.abs_diff(other) <= TOLERANCE_MS
                    && outage.at_ms.saturating_add(own).abs_diff(failover.at_ms) <= TOLERANCE_MS
            })
}

impl NoPrimaryPeriods {
    /// Starts with a period that began when an earlier process last saw a primary.
    pub(crate) fn open(history_file: Option<&Path>) -> Self {
        let file = history_file.map(|path| path.with_extension("served"));
        let saved = file
            .as_ref()
            .and_then(|file| std::fs::read_to_string(file).ok());
        let latest = saved.and_then(|text| {
            let (since_ms, cause) = text.split_once('\n')?;
            let cause = match cause.trim() {
                "" => ALL_DOWN.to_owned(),
                cause => format!("{cause}; then {ALL_DOWN}"),
            };
            Some(HistoryEvent {
                cause: Some(cause),
                is_estimated: true,
                ..new_period(since_ms.trim().parse().ok()?, None)
            })
        });
        let state = Mutex::new(Observations {
            latest,
            ..Observations::default()
        });
        Self { state, file }
    }

    /// `silence` returns the time since a leader's last heartbeat. Returns whether a period has ended.
    pub(crate) fn observe(
        &self,
        own: NodeId,
        view: &ClusterView,
        silence: impl Fn(NodeId) -> Option<Duration>,
        now_ms: u64,
    ) -> bool {
        let state = &mut *self.state.lock();
        let Some(primary) = serving_primary(view) else {
            if let Some((last, since_ms)) = state.served.take() {
                state.latest = Some(new_period(since_ms, Some(last)));
            }
            if let Some(period) = state.latest.as_mut().filter(|period| !period.is_estimated) {
                period.cause = find_cause(view, period).or(period.cause.take());
            }
            return false;
        };
        let silence = silence(primary)
            .filter(|_| primary != own)
            .unwrap_or_default();
        let served_ms = now_ms.saturating_sub(silence.as_millis().try_into().unwrap_or(u64::MAX));
        let was_served = state.served.replace((primary, served_ms)).is_some();
        let Some(period) = state.latest.as_mut().filter(|_| !was_served) else {
            return false;
        };
        period.write_pause_ms = Some(now_ms.saturating_sub(period.at_ms));
        state.ended.extend((primary == own).then(|| period.clone()));
        true
    }

    /// Returns this node's latest observation, for the primary that ends the period.
    pub(crate) fn latest(&self) -> Option<HistoryEvent> {
        self.state.lock().latest.clone()
    }

    /// Describes the current period as this node sees it, if there is one.
    pub(crate) fn ongoing(&self, own: NodeId, now_ms: u64) -> Option<HistoryEvent> {
        let period = self
            .latest()
            .filter(|period| period.write_pause_ms.is_none())?;
        let duration_ms = now_ms
            .checked_sub(period.at_ms)
            .filter(|ms| *ms >= ONGOING_MS)?;
        Some(HistoryEvent {
            what: format!("node {own} has seen no primary since then"),
            write_pause_ms: Some(duration_ms),
            cause: period.cause.clone().filter(|_| !period.is_estimated),
            ..period
        })
    }

    /// Returns the events for the periods that this node has ended, corrected by the latest observations of its peers.
    pub(crate) fn take_ended(&self, own: NodeId, observed: &[HistoryEvent]) -> Vec<HistoryEvent> {
        let ended = std::mem::take(&mut self.state.lock().ended);
        let to_event = |own_period: HistoryEvent| {
            let end_ms = own_period.at_ms + own_period.write_pause_ms?;
            let candidates = || {
                observed
                    .iter()
                    .chain([&own_period])
                    .filter(|it| it.at_ms <= end_ms)
            };
            let latest = candidates().max_by_key(|it| it.at_ms)?;
            // A node that kept running knows more than one that has restarted.
            let has_observed = |it: &&HistoryEvent| {
                !it.is_estimated && it.at_ms + PRIMARY_CHANGE_MS >= latest.at_ms
            };
            let best = candidates()
                .filter(has_observed)
                .max_by_key(|it| it.at_ms)
                .unwrap_or(latest);
            let duration_ms = end_ms - best.at_ms;
            let is_change =
                best.node.is_some_and(|last| last != own.0) && duration_ms < PRIMARY_CHANGE_MS;
            let cause = best
                .cause
                .as_deref()
                .unwrap_or("the primary lost its leadership or stepped down");
            (!is_change).then(|| HistoryEvent {
                cause: Some(cause.to_owned()),
                write_pause_ms: Some(duration_ms),
                ..best.clone()
            })
        };
        ended.into_iter().filter_map(to_event).collect()
    }

    fn text_to_save(&self) -> Option<String> {
        let state = self.state.lock();
        let (at_ms, cause) = match (state.served, &state.latest) {
            _ if !state.ended.is_empty() => return None,
            (Some((_, at_ms)), _) => (at_ms, ""),
            (None, Some(period)) if !period.is_estimated => {
                (period.at_ms, period.cause.as_deref()?)
            }
            (None, _) => return None,
        };
        Some(format!("{at_ms:20}\n{cause}"))
    }

    /// Saves the time at which a primary was last seen, until the node stops. The file is not synced, to leave the disk
    /// to commits, so after a power loss it can be half a minute too old.
    pub(crate) async fn persist(&self) {
        let Some(file) = &self.file else { return };
        loop {
            tokio::time::sleep(SAVE_INTERVAL).await;
            let (Some(text), file) = (self.text_to_save(), file.clone()) else {
                continue;
            };
            let write = move || {
                let mut options = std::fs::File::options();
                let mut file = options
                    .create(true)
                    .write(true)
                    .truncate(false)
                    .open(file)?;
                file.write_all(text.as_bytes())?;
                file.set_len(text.len() as u64)
            };
            // The history reports a disk that cannot be written, and an old time only makes an estimate worse.
            let _ = tokio::task::spawn_blocking(write).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::NodeView;

    use super::*;

    const OWN: NodeId = NodeId(1);

    fn observe(periods: &NoPrimaryPeriods, roles: [Role; 3], now_ms: u64) {
        let node = |role| NodeView {
            role,
            healthy: true,
            ..NodeView::default()
        };
        let ids = || (1..).map(NodeId).zip(roles);
        let view = ClusterView {
            primary: ids()
                .find(|(_, role)| *role == Role::Primary)
                .map(|(id, _)| id),
            nodes: ids().map(|(id, role)| (id, node(role))).collect(),
            ..ClusterView::default()
        };
        periods.observe(OWN, &view, |_| None, now_ms);
    }

    fn times(events: &[HistoryEvent]) -> Vec<(u64, Option<u64>, bool)> {
        let times = events
            .iter()
            .map(|it| (it.at_ms, it.write_pause_ms, it.is_estimated));
        times.collect()
    }

    #[test]
    fn lost_majority_is_recorded_by_the_primary_that_ends_it() {
        use Role::{Down, Fenced, Primary, Replica};
        let periods = NoPrimaryPeriods::open(None);
        observe(&periods, [Primary, Replica, Replica], 1000);
        observe(&periods, [Fenced, Down, Down], 2000);
        assert_eq!(
            periods.ongoing(OWN, 9000).unwrap().write_pause_ms,
            Some(8000)
        );
        observe(&periods, [Fenced, Replica, Down], 9000);
        observe(&periods, [Primary, Replica, Down], 10_000);
        let events = periods.take_ended(OWN, &[]);
        assert_eq!(times(&events), [(1000, Some(9000), false)]);
        assert!(events[0].cause.as_ref().unwrap().starts_with(NO_MAJORITY));

        // This node is cut off while another one serves, and then takes over in a quick failover.
        observe(&periods, [Fenced, Down, Down], 11_000);
        observe(&periods, [Replica, Primary, Replica], 90_000);
        observe(&periods, [Replica, Down, Replica], 91_000);
        observe(&periods, [Primary, Down, Replica], 92_000);
        assert_eq!(periods.take_ended(OWN, &[]), []);
        assert_eq!(periods.ongoing(OWN, 99_000), None);
    }

    #[test]
    fn restart_during_an_outage_keeps_its_cause() {
        use Role::{Down, Fenced, Primary, Replica};
        let dir = tempfile::tempdir().unwrap();
        let before = NoPrimaryPeriods::open(None);
        observe(&before, [Primary, Replica, Replica], 1000);
        observe(&before, [Fenced, Down, Down], 2000);
        let saved = before.text_to_save().unwrap();
        std::fs::write(dir.path().join("history.served"), saved).unwrap();
        let periods = NoPrimaryPeriods::open(Some(&dir.path().join("history")));
        observe(&periods, [Primary, Replica, Replica], 90_000);
        let events = periods.take_ended(OWN, &[]);
        assert_eq!(times(&events), [(1000, Some(89_000), true)]);
        let cause = events[0].cause.as_ref().unwrap();
        assert!(cause.starts_with(NO_MAJORITY) && cause.ends_with(ALL_DOWN));
    }

    #[test]
    fn restarted_node_takes_the_start_from_its_file_or_from_a_peer() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("history.served"), "  1000\n").unwrap();
        let record = |observed: &[HistoryEvent]| {
            let periods = NoPrimaryPeriods::open(Some(&dir.path().join("history")));
            observe(&periods, [Role::Primary, Role::Replica, Role::Down], 90_000);
            times(&periods.take_ended(OWN, observed))
        };
        let by_peer = |since_ms| new_period(since_ms, Some(NodeId(3)));
        assert_eq!(record(&[]), [(1000, Some(89_000), true)]);
        assert_eq!(record(&[by_peer(60_000)]), [(60_000, Some(30_000), false)]);
        assert_eq!(record(&[by_peer(89_000)]), []);
    }
}
