//! Records events for the status and the history, and shares executed admin requests with the other
//! nodes.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use quorate_types::{Epoch, NodeId, Order};
use tokio::time::Instant;

use crate::clock::Clock;
use crate::history::{History, push};
use crate::http::{EventKind, HistoryEvent, RecentEvent};
use crate::lock::lock;

/// The number of recent events in the status. The history retains more.
const RECENT_MAX: usize = 50;
/// The number of executed admin requests that this node includes in its status reports to peers.
const ORDERS_MAX: usize = 8;
/// How long an admin request is reported, so that a peer that is down learns of it if it returns
/// within an hour.
const ORDER_TOLD_FOR_MS: u64 = 3_600_000;
/// The number of planned switchovers that are remembered. It exceeds what can happen in the seconds
/// before the timeline classifies the first one.
const HANDED_OVER_MAX: usize = 64;

/// Records the events that this node observes, for the status and for the dashboard's history.
pub(crate) struct Recent {
    events: Mutex<VecDeque<RecentEvent>>,
    history: History,
    /// The last epochs whose primaries announced a planned switchover.
    handed_over: Mutex<VecDeque<Epoch>>,
    /// The last admin requests that this node executed.
    orders: Mutex<VecDeque<Order>>,
    clock: Clock,
}

impl Recent {
    /// Creates the recorder and records the start of the node. The history is persisted in `file`.
    pub(crate) fn new(node: NodeId, clock: Clock, file: Option<PathBuf>) -> Self {
        let recent = Self {
            events: Mutex::default(),
            history: History::open(file),
            handed_over: Mutex::default(),
            orders: Mutex::default(),
            clock,
        };
        recent.add(EventKind::Start, Some(node), format!("node {node} started"));
        recent
    }

    /// Records a general event in both the status and the history.
    pub(crate) fn note(&self, what: String) {
        self.note_as(EventKind::Note, what);
    }

    pub(crate) fn note_as(&self, kind: EventKind, what: String) {
        self.add(kind, None, what.clone());
        self.note_step(what);
    }

    fn add(&self, kind: EventKind, node: Option<NodeId>, what: String) {
        let event = HistoryEvent::new(self.clock.wall_ms(), kind, node, what);
        self.history.add_event(event);
    }

    /// Records an admin request that this node executes. The request concerns `node`, and `by`
    /// describes its sender.
    pub(crate) fn note_order(&self, node: NodeId, what: String, by: String) {
        tracing::info!(request = %what, by, "executing admin request");
        let order = Order {
            at_ms: self.clock.wall_ms(),
            node,
            what,
            by,
        };
        self.hear_order(&order);
        push(&mut lock(&self.orders), order, ORDERS_MAX);
    }

    /// Records an admin request that any node executed. Duplicates are ignored, because peers
    /// repeat their requests in every report.
    pub(crate) fn hear_order(&self, order: &Order) {
        let (what, by) = (&order.what, &order.by);
        let (at_ms, node) = (order.at_ms, Some(order.node));
        let is_news = self.history.add_once(HistoryEvent {
            by: Some(by.clone()),
            ..HistoryEvent::new(at_ms, EventKind::Order, node, what.clone())
        });
        if is_news {
            self.note_step(format!("{what} ({by})"));
        }
    }

    /// Returns the admin requests that this node executed in the last hour, for its reports to
    /// peers.
    pub(crate) fn orders(&self) -> Vec<Order> {
        let since = self.clock.wall_ms().saturating_sub(ORDER_TOLD_FOR_MS);
        let orders = lock(&self.orders);
        let lately = orders.iter().filter(|order| order.at_ms >= since);
        lately.cloned().collect()
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// Tracks whether the primary of `epoch` is planning a switchover. A primary pauses new
    /// connections for up to `longest_ms` before a switchover, and sends zero if it abandons the
    /// switchover.
    pub(crate) fn on_hold(&self, epoch: Epoch, longest_ms: u32) {
        let mut epochs = lock(&self.handed_over);
        epochs.retain(|known| *known != epoch);
        if longest_ms > 0 {
            push(&mut epochs, epoch, HANDED_OVER_MAX);
        }
    }

    /// Returns the recent epochs whose primaries announced a planned switchover.
    pub(crate) fn handed_over(&self) -> Vec<Epoch> {
        lock(&self.handed_over).iter().copied().collect()
    }

    /// Records an event in the status only. Steps of a role change use this, because the timeline
    /// already adds the role changes of all nodes to the history.
    pub(crate) fn note_step(&self, what: String) {
        let at_ms = self.clock.wall_ms();
        let event = RecentEvent { at_ms, what };
        push(&mut lock(&self.events), event, RECENT_MAX);
    }

    pub(crate) fn list(&self) -> Vec<RecentEvent> {
        lock(&self.events).iter().cloned().collect()
    }
}

/// How long a message must stay the same before it is reported. An election or a switchover is
/// shorter.
const LASTS: Duration = Duration::from_secs(3);

/// Reports a message only when it has changed and then stayed the same for [`LASTS`].
#[derive(Debug, Default)]
pub(crate) struct Lasting {
    told: String,
    /// The current message, and the time since which it has been unchanged.
    now: Option<(String, Instant)>,
}

impl Lasting {
    /// Records the current message. Returns it once when it has become stable, unless it is empty
    /// or was the last one reported.
    pub(crate) fn look(&mut self, text: String, now: Instant) -> Option<String> {
        let same = self.now.take().filter(|(before, _)| *before == text);
        let since = same.map_or(now, |(_, since)| since);
        let is_news = text != self.told && now.duration_since(since) >= LASTS;
        if is_news {
            self.told.clone_from(&text);
        }
        self.now = Some((text.clone(), since));
        (is_news && !text.is_empty()).then_some(text)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_net::TokioNet;

    use super::*;

    #[test]
    fn what_one_node_was_ordered_all_nodes_show_once() {
        let recent = |node| Recent::new(NodeId(node), Clock::new(Arc::new(|| 5), TokioNet), None);
        let (giver, other) = (recent(1), recent(2));
        let what = "admin request: remove node 3".to_owned();
        giver.note_order(NodeId(3), what, "alice".to_owned());
        for order in [giver.orders(), giver.orders()].concat() {
            giver.hear_order(&order);
            other.hear_order(&order);
        }
        for recent in [&giver, &other] {
            let mut events = recent.history().json(0).events;
            events.retain(|event| event.kind == EventKind::Order);
            let by: Vec<_> = events.iter().map(|event| event.by.as_deref()).collect();
            assert_eq!(by, [Some("alice")]);
            assert_eq!(recent.list().len(), 1);
        }
        // Only the node that executed a request reports it.
        assert_eq!(other.orders(), []);
    }

    #[test]
    fn what_passes_is_no_news() {
        let start = Instant::now();
        let mut lasting = Lasting::default();
        let looks = [
            "", "a", "b", "b", "b", "b", "b", "c", "b", "b", "b", "b", "c", "c", "c", "c",
        ];
        let news = (0..).zip(looks).filter_map(|(second, text)| {
            let news = lasting.look(text.to_owned(), start + LASTS / 3 * second)?;
            Some((second, news))
        });
        let wanted = [(5, "b".to_owned()), (15, "c".to_owned())];
        assert_eq!(news.collect::<Vec<_>>(), wanted);
    }
}
