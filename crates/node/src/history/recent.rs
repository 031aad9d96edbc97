//! Records events for the status and the history, and shares executed admin requests with the other
//! nodes.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::{AdminEvent, Epoch, NodeId};
use quorate_wire::status_json::RecentEvent;
use tokio::time::Instant;

use crate::clock::Clock;
use crate::history::json::{HistoryEvent, HistoryEventKind, HistoryJson};
use crate::history::no_primary::{NoPrimaryPeriods, repeats_failover};
use crate::history::{MetricAndEventHistory, push_bounded};

/// The number of recent events in the status. The history retains more.
const RECENT_EVENTS_MAX: usize = 50;
/// The number of executed admin requests that this node includes in its status reports to peers.
const ADMIN_REQUESTS_MAX: usize = 8;
/// How long an admin request is reported, so that a peer that is down learns of it if it returns
/// within an hour.
const REQUEST_REPORT_PERIOD_MS: u64 = 3_600_000;
/// The number of planned switchovers that are remembered. It exceeds what can happen in the seconds
/// before the timeline classifies the first one.
const SWITCHOVER_EPOCHS_MAX: usize = 64;

/// Records the events that this node observes, for the status and for the dashboard's history.
pub(crate) struct EventRecorder {
    events: Mutex<VecDeque<RecentEvent>>,
    history: MetricAndEventHistory,
    pub(crate) no_primary: NoPrimaryPeriods,
    /// The last epochs whose primaries announced a planned switchover.
    switchover_epochs: Mutex<VecDeque<Epoch>>,
    /// The last admin requests that this node executed.
    admin_requests: Mutex<VecDeque<AdminEvent>>,
    clock: Clock,
}

impl EventRecorder {
    /// Creates the recorder and records the start of the node. The history is persisted in `file`.
    pub(crate) fn new(node: NodeId, clock: Clock, file: Option<PathBuf>) -> Self {
        let recorder = Self {
            events: Mutex::default(),
            no_primary: NoPrimaryPeriods::open(file.as_deref()),
            history: MetricAndEventHistory::open(file),
            switchover_epochs: Mutex::default(),
            admin_requests: Mutex::default(),
            clock,
        };
        recorder.add_to_history(
            HistoryEventKind::Start,
            Some(node),
            format!("node {node} started"),
        );
        recorder
    }

    /// Records a general event in both the status and the history.
    pub(crate) fn record(&self, text: String) {
        self.record_as(HistoryEventKind::Note, text);
    }

    pub(crate) fn record_as(&self, kind: HistoryEventKind, text: String) {
        self.add_to_history(kind, None, text.clone());
        self.record_in_status(text);
    }

    fn add_to_history(&self, kind: HistoryEventKind, node: Option<NodeId>, text: String) {
        let event = HistoryEvent::new(self.clock.wall_ms(), kind, node, text);
        self.history.add_event(event);
    }

    /// Records an admin request that this node executes. The request concerns `node`, and `by`
    /// describes its sender.
    pub(crate) fn record_admin_request(&self, node: NodeId, description: &str, by: String) {
        tracing::info!(request = %description, by, "executing admin request");
        let request = AdminEvent {
            at_ms: self.clock.wall_ms(),
            node,
            // The prefix sets the event apart in the history.
            what: format!("admin request: {description}"),
            by,
        };
        self.merge_admin_request(&request);
        push_bounded(&mut self.admin_requests.lock(), request, ADMIN_REQUESTS_MAX);
    }

    /// Records an admin request that any node executed. Duplicates are ignored, because peers
    /// repeat their requests in every report.
    pub(crate) fn merge_admin_request(&self, request: &AdminEvent) {
        let (text, by) = (&request.what, &request.by);
        let (at_ms, node) = (request.at_ms, Some(request.node));
        let is_new = self.history.add_unique_event(HistoryEvent {
            by: Some(by.clone()),
            ..HistoryEvent::new(at_ms, HistoryEventKind::Order, node, text.clone())
        });
        if is_new {
            self.record_in_status(format!("{text} ({by})"));
        }
    }

    /// Returns the admin requests that this node executed in the last hour, for its reports to
    /// peers.
    pub(crate) fn admin_requests(&self) -> Vec<AdminEvent> {
        let since = self
            .clock
            .wall_ms()
            .saturating_sub(REQUEST_REPORT_PERIOD_MS);
        let admin_requests = self.admin_requests.lock();
        let unexpired = admin_requests
            .iter()
            .filter(|request| request.at_ms >= since);
        unexpired.cloned().collect()
    }

    /// Returns the history as the dashboard and `quorate history` list it: with an ongoing outage, and with one event for a
    /// slow failover.
    pub(crate) fn listed_history(&self, own: NodeId) -> HistoryJson {
        let mut history = self.history.json(self.clock.wall_ms());
        let mut failovers = history.events.clone();
        failovers.retain(|event| event.kind == HistoryEventKind::Failover);
        let events = &mut history.events;
        events.retain(|event| !failovers.iter().any(|it| repeats_failover(event, it)));
        events.extend(self.no_primary.ongoing(own, history.now_ms));
        events.sort_by_key(|event| event.at_ms);
        history
    }

    pub(crate) fn history(&self) -> &MetricAndEventHistory {
        &self.history
    }

    /// Tracks whether the primary of `epoch` is planning a switchover. A primary pauses new
    /// connections for up to `pause_ms` before a switchover, and sends zero if it abandons the
    /// switchover.
    pub(crate) fn on_connections_paused(&self, epoch: Epoch, pause_ms: u32) {
        let mut epochs = self.switchover_epochs.lock();
        epochs.retain(|known| *known != epoch);
        if pause_ms > 0 {
            push_bounded(&mut epochs, epoch, SWITCHOVER_EPOCHS_MAX);
        }
    }

    /// Returns the recent epochs whose primaries announced a planned switchover.
    pub(crate) fn switchover_epochs(&self) -> Vec<Epoch> {
        self.switchover_epochs.lock().iter().copied().collect()
    }

    /// Records an event in the status only. Steps of a role change use this, because the timeline
    /// already adds the role changes of all nodes to the history.
    pub(crate) fn record_in_status(&self, text: String) {
        let at_ms = self.clock.wall_ms();
        let event = RecentEvent { at_ms, what: text };
        push_bounded(&mut self.events.lock(), event, RECENT_EVENTS_MAX);
    }

    pub(crate) fn recent_events(&self) -> Vec<RecentEvent> {
        self.events.lock().iter().cloned().collect()
    }
}

/// How long a message must stay the same before it is reported. An election or a switchover is
/// shorter.
const DEBOUNCE_PERIOD: Duration = Duration::from_secs(3);

/// Reports a message only when it has changed and then stayed the same for [`DEBOUNCE_PERIOD`].
#[derive(Debug, Default)]
pub(crate) struct MessageDebouncer {
    last_reported: String,
    /// The current message, and the time since which it has been unchanged.
    current: Option<(String, Instant)>,
}

impl MessageDebouncer {
    /// Records the current message. Returns it once when it has become stable, unless it is empty
    /// or was the last one reported.
    pub(crate) fn observe(&mut self, text: String, now: Instant) -> Option<String> {
        let same = self.current.take().filter(|(before, _)| *before == text);
        let since = same.map_or(now, |(_, since)| since);
        let is_new = text != self.last_reported && now.duration_since(since) >= DEBOUNCE_PERIOD;
        if is_new {
            self.last_reported.clone_from(&text);
        }
        self.current = Some((text.clone(), since));
        (is_new && !text.is_empty()).then_some(text)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_net::TokioNet;

    use super::*;

    #[test]
    fn admin_request_appears_once_on_every_node() {
        let recorder = |node| {
            EventRecorder::new(
                NodeId(node),
                Clock::new(
                    Arc::new(|| 5),
                    TokioNet,
                    quorate_consensus::TimerGrid::starting_now(),
                ),
                None,
            )
        };
        let (executor, other) = (recorder(1), recorder(2));
        executor.record_admin_request(NodeId(3), "remove node 3", "alice".to_owned());
        assert_eq!(
            executor.admin_requests()[0].what,
            "admin request: remove node 3"
        );
        for request in [executor.admin_requests(), executor.admin_requests()].concat() {
            executor.merge_admin_request(&request);
            other.merge_admin_request(&request);
        }
        for recorder in [&executor, &other] {
            let mut events = recorder.history().json(0).events;
            events.retain(|event| event.kind == HistoryEventKind::Order);
            let by: Vec<_> = events.iter().map(|event| event.by.as_deref()).collect();
            assert_eq!(by, [Some("alice")]);
            assert_eq!(recorder.recent_events().len(), 1);
        }
        // Only the node that executed a request reports it.
        assert_eq!(other.admin_requests(), []);
    }

    #[test]
    fn debouncer_ignores_transient_messages() {
        let start = Instant::now();
        let mut debouncer = MessageDebouncer::default();
        let messages = [
            "", "a", "b", "b", "b", "b", "b", "c", "b", "b", "b", "b", "c", "c", "c", "c",
        ];
        let reported = (0..).zip(messages).filter_map(|(second, text)| {
            let reported =
                debouncer.observe(text.to_owned(), start + DEBOUNCE_PERIOD / 3 * second)?;
            Some((second, reported))
        });
        let expected = [(5, "b".to_owned()), (15, "c".to_owned())];
        assert_eq!(reported.collect::<Vec<_>>(), expected);
    }
}
