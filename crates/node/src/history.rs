//! The cluster's history as this node saw it: chart samples of the last day, and events such as
//! failovers.
//!
//! The dashboard reads the history through `/api/history` and `/api/live`. The history is held in
//! memory and written to a file on a best-effort basis, so that it survives restarts. `samples` and
//! `timeline` derive the records from cluster views, and `recent` is the handle through which the
//! rest of the node records events.

mod file;
pub(crate) mod memory;
pub(crate) mod recent;
pub(crate) mod samples;
pub(crate) mod timeline;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use self::recent::Recent;
use crate::http::{HistoryEvent, HistoryJson, LiveJson, Sample};
use crate::lock::lock;
use file::Record;

/// The number of samples that are retained: one per minute for a day.
const SAMPLES_MAX: usize = 24 * 60;
/// The number of high-resolution samples, which cover five minutes and are held in memory only.
const LIVE_MAX: usize = 150;
/// The number of events that are retained, enough for several months of a quiet cluster.
const EVENTS_MAX: usize = 1000;
/// The number of lines at which the file is rewritten, because at least half of its records have
/// expired.
const LINES_MAX: usize = 2 * (SAMPLES_MAX + EVENTS_MAX);
/// The maximum length of an event's text, in characters. A message might otherwise list every GTID
/// of a server.
const TEXT_MAX: usize = 400;

/// The samples and events that this node has recorded, and the file that persists them.
#[derive(Default)]
pub(crate) struct History {
    kept: Mutex<Kept>,
    /// The path of the history file, or `None` if this process persists nothing.
    file: Option<PathBuf>,
    news: Notify,
}

#[derive(Default)]
struct Kept {
    samples: VecDeque<Sample>,
    live: VecDeque<Sample>,
    events: VecDeque<HistoryEvent>,
    unwritten: Vec<Record>,
    /// The number of lines in the history file.
    lines: usize,
    /// False if the file may be missing records or contain a torn line, and must be rewritten.
    is_whole: bool,
}

impl Kept {
    fn add(&mut self, record: Record) {
        match record {
            Record::Sample(sample) => push(&mut self.samples, sample, SAMPLES_MAX),
            Record::Event(event) => push(&mut self.events, event, EVENTS_MAX),
        }
    }

    fn all(&self) -> Vec<Record> {
        let samples = self.samples.iter().cloned().map(Record::Sample);
        let events = self.events.iter().cloned().map(Record::Event);
        samples.chain(events).collect()
    }
}

fn shortened(mut event: HistoryEvent) -> HistoryEvent {
    for text in std::iter::once(&mut event.what).chain(&mut event.by) {
        if let Some((end, _)) = text.char_indices().nth(TEXT_MAX) {
            text.replace_range(end.., "…");
        }
    }
    event
}

/// Appends a record, and first evicts the oldest one if the queue already holds `most` records.
fn push<T>(records: &mut VecDeque<T>, record: T, most: usize) {
    if records.len() == most {
        records.pop_front();
    }
    records.push_back(record);
}

/// The next write to the history file.
#[derive(Debug, PartialEq)]
enum Write {
    Append(Vec<Record>),
    /// Replace the entire file with these records.
    Anew(Vec<Record>),
}

impl History {
    /// Creates the history, and loads the records that an earlier process left in `file`.
    pub(crate) fn open(file: Option<PathBuf>) -> Self {
        let mut kept = Kept::default();
        if let Some(file) = &file {
            let (records, is_whole) = file::read(file);
            (kept.lines, kept.is_whole) = (records.len(), is_whole);
            records.into_iter().for_each(|record| kept.add(record));
        }
        Self {
            kept: Mutex::new(kept),
            file,
            news: Notify::new(),
        }
    }

    pub(crate) fn add_event(&self, event: HistoryEvent) {
        self.add(Record::Event(shortened(event)));
    }

    /// Adds an event unless an identical one is already recorded. Returns whether it was added.
    pub(crate) fn add_once(&self, event: HistoryEvent) -> bool {
        let event = shortened(event);
        let is_news = !lock(&self.kept).events.contains(&event);
        if is_news {
            self.add(Record::Event(event));
        }
        is_news
    }

    pub(crate) fn add_sample(&self, sample: Sample) {
        self.add(Record::Sample(sample));
    }

    pub(crate) fn add_live(&self, sample: Sample) {
        push(&mut lock(&self.kept).live, sample, LIVE_MAX);
    }

    pub(crate) fn live(&self, now_ms: u64) -> LiveJson {
        LiveJson {
            now_ms,
            every_ms: samples::MOMENT.as_millis() as u64,
            samples: lock(&self.kept).live.iter().cloned().collect(),
        }
    }

    fn add(&self, record: Record) {
        let mut kept = lock(&self.kept);
        if self.file.is_some() {
            kept.unwritten.push(record.clone());
            // The disk is hanging. Bound the queue, and rewrite the entire file once the disk
            // responds.
            if kept.unwritten.len() > LINES_MAX {
                kept.unwritten.clear();
                kept.is_whole = false;
            }
        }
        kept.add(record);
        self.news.notify_one();
    }

    pub(crate) fn json(&self, now_ms: u64) -> HistoryJson {
        let kept = lock(&self.kept);
        let mut events: Vec<HistoryEvent> = kept.events.iter().cloned().collect();
        // Some events are recorded late and backdated, because they must last for a while to count.
        events.sort_by_key(|event| event.at_ms);
        HistoryJson {
            now_ms,
            samples: kept.samples.iter().cloned().collect(),
            events,
        }
    }

    fn next_write(&self) -> Write {
        let mut kept = lock(&self.kept);
        let unwritten = std::mem::take(&mut kept.unwritten);
        kept.lines += unwritten.len();
        if kept.is_whole && kept.lines <= LINES_MAX {
            return Write::Append(unwritten);
        }
        let all = kept.all();
        (kept.lines, kept.is_whole) = (all.len(), true);
        Write::Anew(all)
    }
}

/// Writes new records to the history file until the node stops. A write error, such as a full disk,
/// affects only the file, which is rewritten in full with the next record.
pub(crate) async fn keep(recent: Arc<Recent>) {
    let history = recent.history();
    let Some(path) = &history.file else { return };
    let mut was_written = true;
    loop {
        history.news.notified().await;
        let (to, write) = (path.clone(), history.next_write());
        let written = tokio::task::spawn_blocking(move || match write {
            Write::Append(records) => file::append(&to, &records),
            Write::Anew(records) => file::replace(&to, &records),
        });
        let written = written.await.unwrap_or_else(|error| Err(error.into()));
        match &written {
            Err(error) if was_written => {
                let path = path.display();
                tracing::info!(%path, %error, "failed to write the history file, keeping the dashboard history in memory only");
            }
            Ok(()) if !was_written => tracing::info!("history file is writable again"),
            _ => {}
        }
        was_written = written.is_ok();
        if !was_written {
            lock(&history.kept).is_whole = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::EventKind;

    fn event(at_ms: u64, what: &str) -> HistoryEvent {
        HistoryEvent::new(at_ms, EventKind::Note, None, what.to_owned())
    }

    fn write(history: &History) -> bool {
        let path = history.file.as_ref().unwrap();
        match history.next_write() {
            Write::Append(records) => file::append(path, &records).map(|()| false),
            Write::Anew(records) => file::replace(path, &records).map(|()| true),
        }
        .unwrap()
    }

    #[test]
    fn the_history_survives_restarts_and_stays_small() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("history");
        let history = History::open(Some(file.clone()));
        let mut anew = Vec::new();
        for minute in 1..=5000 {
            history.add_sample(Sample {
                at_ms: minute,
                ..Sample::default()
            });
            history.add_event(event(minute, "something happened"));
            if write(&history) {
                anew.push(minute);
            }
        }
        // The file is written in full at first, and then whenever half of its records have expired.
        assert_eq!(anew, [1, 2441, 3662, 4883]);
        let json = history.json(0);
        assert_eq!(json.samples.len(), SAMPLES_MAX);
        assert_eq!(json.events[0].at_ms, 5001 - EVENTS_MAX as u64);
        assert_eq!(History::open(Some(file.clone())).json(0), json);
        assert!(std::fs::metadata(file).unwrap().len() < 1 << 20);
    }

    #[test]
    fn a_torn_line_is_not_continued() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("history");
        std::fs::write(&file, "{\"event\":{\"at").unwrap();
        let history = History::open(Some(file.clone()));
        history.add_event(event(1, "a"));
        assert!(write(&history));
        history.add_event(event(2, "b"));
        assert!(!write(&history));
        assert_eq!(History::open(Some(file)).json(0).events.len(), 2);
    }

    #[test]
    fn events_are_in_order_and_short() {
        let history = History::default();
        history.add_event(event(9, "last"));
        history.add_event(event(3, &"ä".repeat(10_000)));
        let events = history.json(0).events;
        assert_eq!(events[1].what, "last");
        assert_eq!(events[0].what.chars().count(), TEXT_MAX + 1);
        assert!(lock(&history.kept).unwritten.is_empty());
    }

    #[test]
    fn what_others_tell_again_and_again_is_there_once() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("history");
        let history = History::open(Some(file.clone()));
        let order = HistoryEvent {
            by: Some("x".repeat(10_000)),
            ..event(5, "a switchover")
        };
        assert!(history.add_once(order.clone()));
        assert!(!history.add_once(order.clone()));
        assert!(write(&history));
        // The duplicate is also detected after a restart, while the other node still reports the
        // request.
        assert!(!History::open(Some(file)).add_once(order));
    }
}
