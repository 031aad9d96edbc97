//! The cluster's history as this node saw it: chart samples of the last day, and events such as
//! failovers.
//!
//! The dashboard reads the history through `/api/history` and `/api/live`. The history is held in
//! memory and written to a file on a best-effort basis, so that it survives restarts. `samples` and
//! `timeline` derive the records from cluster views, and `recent` is the handle through which the
//! rest of the node records events.

pub(crate) mod facts;
mod file;
pub(crate) mod json;
pub(crate) mod no_primary;
pub(crate) mod outage;
pub(crate) mod recent;
pub(crate) mod samples;
pub(crate) mod timeline;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use file::HistoryFileRecord;
use parking_lot::Mutex;
use quorate_wire::v1::HistoryEntry;
use tokio::sync::Notify;

use self::recent::EventRecorder;
use crate::history::json::{
    ChartSample, HistoryEvent, HistoryEventKind, HistoryJson, LiveSamplesJson,
};

/// The number of samples that are retained: one per minute for a day.
const SAMPLES_MAX: usize = 24 * 60;
/// The number of high-resolution samples, which cover five minutes and are held in memory only.
const LIVE_SAMPLES_MAX: usize = 150;
/// The number of events that are retained, enough for several months of a quiet cluster.
const EVENTS_MAX: usize = 1000;
/// The number of failovers, switchovers and outages that other events cannot evict.
const KEPT_PRIMARY_CHANGES: usize = 100;
/// The number of minor events, such as role changes, that major ones cannot evict early.
const KEPT_MINOR_EVENTS: usize = 300;
/// The number of lines at which the file is rewritten, because at least half of its records have
/// expired.
const LINES_MAX: usize = 2 * (SAMPLES_MAX + EVENTS_MAX);
/// The maximum length of an event's text, in characters. A message might otherwise list every GTID
/// of a server.
const TEXT_CHARS_MAX: usize = 400;

/// The samples and events that this node has recorded, and the file that persists them.
#[derive(Default)]
pub(crate) struct MetricAndEventHistory {
    state: Mutex<MetricAndEventBuffers>,
    /// The path of the history file, or `None` if this process persists nothing.
    file: Option<PathBuf>,
    changed: Notify,
}

#[derive(Default)]
struct MetricAndEventBuffers {
    samples: VecDeque<ChartSample>,
    live: VecDeque<ChartSample>,
    events: VecDeque<HistoryEvent>,
    unwritten: Vec<HistoryFileRecord>,
    /// The number of lines in the history file.
    lines: usize,
    /// False if the file may be missing records or contain a torn line, and must be rewritten.
    is_file_intact: bool,
}

impl MetricAndEventBuffers {
    fn add(&mut self, record: HistoryFileRecord) {
        match record {
            HistoryFileRecord::Sample(sample) => {
                push_bounded(&mut self.samples, sample, SAMPLES_MAX)
            }
            HistoryFileRecord::Event(event) => self.add_event(event),
        }
    }

    /// Evicts the oldest event if necessary, but keeps the latest changes of the primary. Minor events go first.
    fn add_event(&mut self, event: HistoryEvent) {
        // The new primary's record of a failover replaces that of an observer.
        self.events
            .retain(|known| known.epoch.is_none() || known.epoch != event.epoch);
        let is_change = |event: &HistoryEvent| {
            matches!(
                event.kind,
                HistoryEventKind::Failover
                    | HistoryEventKind::Switchover
                    | HistoryEventKind::Outage
            )
        };
        if self.events.len() == EVENTS_MAX {
            let changes = self.events.iter().filter(|event| is_change(event)).count();
            let is_evictable = |event| changes > KEPT_PRIMARY_CHANGES || !is_change(event);
            let mut minor = (0..EVENTS_MAX).filter(|index| !self.events[*index].kind.is_major());
            let oldest = minor
                .next()
                .filter(|_| minor.count() >= KEPT_MINOR_EVENTS)
                .or_else(|| self.events.iter().position(is_evictable));
            self.events.remove(oldest.unwrap_or(0));
        }
        self.events.push_back(event);
    }

    fn all_records(&self) -> Vec<HistoryFileRecord> {
        let samples = self.samples.iter().cloned().map(HistoryFileRecord::Sample);
        let events = self.events.iter().cloned().map(HistoryFileRecord::Event);
        samples.chain(events).collect()
    }
}

fn truncate_texts(mut event: HistoryEvent) -> HistoryEvent {
    for text in std::iter::once(&mut event.what)
        .chain(&mut event.by)
        .chain(&mut event.cause)
    {
        if let Some((end, _)) = text.char_indices().nth(TEXT_CHARS_MAX) {
            text.replace_range(end.., "…");
        }
    }
    event
}

/// Appends a record, and first evicts the oldest one if the queue already holds `capacity` records.
fn push_bounded<T>(records: &mut VecDeque<T>, record: T, capacity: usize) {
    if records.len() == capacity {
        records.pop_front();
    }
    records.push_back(record);
}

/// The next write to the history file.
#[derive(Debug, PartialEq)]
enum PendingHistoryWrite {
    Append(Vec<HistoryFileRecord>),
    /// Replace the entire file with these records.
    Rewrite(Vec<HistoryFileRecord>),
}

impl MetricAndEventHistory {
    /// Creates the history, and loads the records that an earlier process left in `file`.
    pub(crate) fn open(file: Option<PathBuf>) -> Self {
        let mut state = MetricAndEventBuffers::default();
        if let Some(file) = &file {
            let (records, is_file_intact) = file::read(file);
            (state.lines, state.is_file_intact) = (records.len(), is_file_intact);
            records.into_iter().for_each(|record| state.add(record));
        }
        Self {
            state: Mutex::new(state),
            file,
            changed: Notify::new(),
        }
    }

    pub(crate) fn add_event(&self, event: HistoryEvent) {
        self.add(HistoryFileRecord::Event(truncate_texts(event)));
    }

    /// Adds an event unless it is already recorded. Returns whether it was added.
    pub(crate) fn add_unique_event(&self, event: HistoryEvent) -> bool {
        let event = truncate_texts(event);
        let is_same = |known: &HistoryEvent| match event.epoch {
            Some(_) => {
                known.epoch == event.epoch && (known.cause.is_some() || event.cause.is_none())
            }
            None => *known == event,
        };
        let is_new = !self.state.lock().events.iter().any(is_same);
        if is_new {
            self.add(HistoryFileRecord::Event(event));
        }
        is_new
    }

    pub(crate) fn last_of_kind(&self, kind: HistoryEventKind) -> Option<HistoryEntry> {
        let state = self.state.lock();
        let events = state.events.iter().filter(|event| event.kind == kind);
        events
            .max_by_key(|event| event.at_ms)
            .cloned()
            .map(Into::into)
    }

    /// Returns the time up to which major events may have been evicted. That starts once they fill their share.
    pub(crate) fn dropped_until_ms(&self) -> Option<u64> {
        let state = self.state.lock();
        let major = || state.events.iter().filter(|event| event.kind.is_major());
        // The older events that were kept are changes of the primary.
        let oldest_complete = major().nth(KEPT_PRIMARY_CHANGES)?;
        (major().count() + KEPT_MINOR_EVENTS + 1 >= EVENTS_MAX).then_some(oldest_complete.at_ms)
    }

    pub(crate) fn add_sample(&self, sample: ChartSample) {
        self.add(HistoryFileRecord::Sample(sample));
    }

    pub(crate) fn add_live_sample(&self, sample: ChartSample) {
        push_bounded(&mut self.state.lock().live, sample, LIVE_SAMPLES_MAX);
    }

    pub(crate) fn live_json(&self, now_ms: u64) -> LiveSamplesJson {
        LiveSamplesJson {
            now_ms,
            every_ms: samples::LIVE_SAMPLE_INTERVAL.as_millis() as u64,
            samples: self.state.lock().live.iter().cloned().collect(),
        }
    }

    fn add(&self, record: HistoryFileRecord) {
        let mut state = self.state.lock();
        if self.file.is_some() {
            state.unwritten.push(record.clone());
            // The disk is hanging. Bound the queue, and rewrite the entire file once the disk
            // responds.
            if state.unwritten.len() > LINES_MAX {
                state.unwritten.clear();
                state.is_file_intact = false;
            }
        }
        state.add(record);
        self.changed.notify_one();
    }

    pub(crate) fn json(&self, now_ms: u64) -> HistoryJson {
        let state = self.state.lock();
        let mut events: Vec<HistoryEvent> = state.events.iter().cloned().collect();
        // Some events are recorded late and backdated, because they must last for a while to count.
        events.sort_by_key(|event| event.at_ms);
        HistoryJson {
            now_ms,
            samples: state.samples.iter().cloned().collect(),
            events,
        }
    }

    fn next_write(&self) -> PendingHistoryWrite {
        let mut state = self.state.lock();
        let unwritten = std::mem::take(&mut state.unwritten);
        state.lines += unwritten.len();
        if state.is_file_intact && state.lines <= LINES_MAX {
            return PendingHistoryWrite::Append(unwritten);
        }
        let all_records = state.all_records();
        (state.lines, state.is_file_intact) = (all_records.len(), true);
        PendingHistoryWrite::Rewrite(all_records)
    }
}

/// Writes new records to the history file until the node stops. A write error, such as a full disk,
/// affects only the file, which is rewritten in full with the next record.
pub(crate) async fn persist(recent: Arc<EventRecorder>) {
    let history = recent.history();
    let Some(path) = &history.file else { return };
    let mut was_written = true;
    loop {
        history.changed.notified().await;
        let (to, write) = (path.clone(), history.next_write());
        let written = tokio::task::spawn_blocking(move || match write {
            PendingHistoryWrite::Append(records) => file::append(&to, &records),
            PendingHistoryWrite::Rewrite(records) => file::replace(&to, &records),
        });
        let written = written.await.unwrap_or_else(|error| Err(error.into()));
        match &written {
            Err(error) if was_written => {
                let path = path.display();
                tracing::info!(
                    %path,
                    %error,
                    "failed to write the history file, keeping the dashboard history in memory only"
                );
            }
            Ok(()) if !was_written => tracing::info!("history file is writable again"),
            _ => {}
        }
        was_written = written.is_ok();
        if !was_written {
            history.state.lock().is_file_intact = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_events_do_not_evict_a_failover() {
        let history = MetricAndEventHistory::open(None);
        let event = |kind| HistoryEvent::new(1, kind, None, String::new());
        history.add_event(event(HistoryEventKind::Failover));
        (0..2 * EVENTS_MAX).for_each(|_| history.add_event(event(HistoryEventKind::Note)));
        let events = history.json(1).events;
        assert_eq!(
            (events.len(), events[0].kind),
            (EVENTS_MAX, HistoryEventKind::Failover)
        );
    }
    use crate::history::json::HistoryEventKind;

    fn event(at_ms: u64, text: &str) -> HistoryEvent {
        HistoryEvent::new(at_ms, HistoryEventKind::Note, None, text.to_owned())
    }

    fn write(history: &MetricAndEventHistory) -> bool {
        let path = history.file.as_ref().unwrap();
        match history.next_write() {
            PendingHistoryWrite::Append(records) => file::append(path, &records).map(|()| false),
            PendingHistoryWrite::Rewrite(records) => file::replace(path, &records).map(|()| true),
        }
        .unwrap()
    }

    #[test]
    fn survives_restart_and_stays_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("history");
        let history = MetricAndEventHistory::open(Some(file.clone()));
        let mut rewritten_at = Vec::new();
        for minute in 1..=5000 {
            history.add_sample(ChartSample {
                at_ms: minute,
                ..ChartSample::default()
            });
            history.add_event(event(minute, "something happened"));
            if write(&history) {
                rewritten_at.push(minute);
            }
        }
        // The file is written in full at first, and then whenever half of its records have expired.
        assert_eq!(rewritten_at, [1, 2441, 3662, 4883]);
        let json = history.json(0);
        assert_eq!(json.samples.len(), SAMPLES_MAX);
        assert_eq!(json.events[0].at_ms, 5001 - EVENTS_MAX as u64);
        assert_eq!(
            MetricAndEventHistory::open(Some(file.clone())).json(0),
            json
        );
        assert!(std::fs::metadata(file).unwrap().len() < 1 << 20);
    }

    #[test]
    fn rewrites_file_after_torn_line() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("history");
        std::fs::write(&file, "{\"event\":{\"at").unwrap();
        let history = MetricAndEventHistory::open(Some(file.clone()));
        history.add_event(event(1, "a"));
        assert!(write(&history));
        history.add_event(event(2, "b"));
        assert!(!write(&history));
        assert_eq!(
            MetricAndEventHistory::open(Some(file)).json(0).events.len(),
            2
        );
    }

    #[test]
    fn events_are_sorted_and_truncated() {
        let history = MetricAndEventHistory::default();
        history.add_event(event(9, "last"));
        history.add_event(event(3, &"ä".repeat(10_000)));
        let events = history.json(0).events;
        assert_eq!(events[1].what, "last");
        assert_eq!(events[0].what.chars().count(), TEXT_CHARS_MAX + 1);
        assert!(history.state.lock().unwritten.is_empty());
    }

    #[test]
    fn repeated_event_is_recorded_once() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("history");
        let history = MetricAndEventHistory::open(Some(file.clone()));
        let request = HistoryEvent {
            by: Some("x".repeat(10_000)),
            ..event(5, "a switchover")
        };
        assert!(history.add_unique_event(request.clone()));
        assert!(!history.add_unique_event(request.clone()));
        assert!(write(&history));
        // The duplicate is also detected after a restart, while the other node still reports the
        // request.
        assert!(!MetricAndEventHistory::open(Some(file)).add_unique_event(request));
    }

    #[test]
    fn new_primarys_record_of_a_failover_wins_and_outlives_minor_events() {
        let history = MetricAndEventHistory::default();
        for (at_ms, cause) in [(1, None), (2, Some("crash".to_owned())), (3, None)] {
            history.add_unique_event(HistoryEvent {
                kind: HistoryEventKind::Failover,
                epoch: Some("2-9".to_owned()),
                cause,
                ..event(at_ms, "")
            });
        }
        history.add_event(HistoryEvent {
            kind: HistoryEventKind::Warning,
            ..event(4, "")
        });
        for at_ms in 5..2000 {
            history.add_event(HistoryEvent {
                kind: HistoryEventKind::Role,
                ..event(at_ms, "")
            });
        }
        let major = history
            .json(0)
            .events
            .into_iter()
            .filter(|event| event.kind.is_major());
        assert_eq!(major.map(|event| event.at_ms).collect::<Vec<_>>(), [2, 4]);
    }
}
