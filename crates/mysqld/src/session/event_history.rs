//! Tracks which scheduled events a primary runs (protocol 4.1).
//!
//! A replica stores every event as disabled. The status therefore comes from a record that was made on a primary, and
//! from the statements in the transactions since then.

use quorate_binlog::{ChecksumAlgorithm, CommitTimeAndConnectionId, EventStatuses};
use quorate_types::GtidSet;
use serde::{Deserialize, Serialize};

use crate::session::events::ScheduledEvent;

/// The remedy for events whose status is unknown.
pub const UNKNOWN_EVENTS_ADVICE: &str =
    "run ALTER EVENT … ENABLE or DISABLE for each on the primary";

/// The status of all scheduled events at one point of a cluster's history. The field names are those of stored files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRecord {
    /// The transactions up to that point.
    pub executed: String,
    pub events: Vec<RecordedEvent>,
    /// One-time events that were due until this Unix time have run, even if they are listed as enabled.
    #[serde(default)]
    pub last_commit_s: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedEvent {
    pub schema: String,
    pub name: String,
    pub is_enabled: bool,
    #[serde(default)]
    pub is_unknown: bool,
}

/// The status of the events, as far as a record and later transactions show it.
#[derive(Clone, Debug, Default)]
pub struct EventHistory {
    statuses: EventStatuses,
    /// The time of the last commit, in Unix seconds.
    pub last_commit_s: u64,
}

impl EventHistory {
    /// Starts from the events of a server, which knows the status of those that it has not replicated.
    #[must_use]
    pub fn of_server(events: &[ScheduledEvent]) -> Self {
        let mut history = Self::default();
        for event in events {
            let status = (!event.is_replicated).then_some(event.is_enabled);
            history.statuses.set(&event.schema, &event.name, status);
        }
        history
    }

    /// Adds what `record` knows.
    pub fn include(&mut self, record: &EventRecord) {
        for RecordedEvent {
            schema,
            name,
            is_enabled,
            is_unknown,
        } in &record.events
        {
            let status = (!is_unknown).then_some(*is_enabled);
            self.statuses.set(
                schema,
                name,
                status.or(self.statuses.is_enabled(schema, name)),
            );
        }
        self.last_commit_s = self.last_commit_s.max(record.last_commit_s);
    }

    /// Applies the next transaction, or the start of a large one.
    pub fn apply(&mut self, binlog_events: &[u8]) {
        self.statuses.apply(binlog_events);
        let commit = CommitTimeAndConnectionId::parse(binlog_events, ChecksumAlgorithm::Crc32);
        let commit_s = commit.map_or(0, |commit| commit.commit_us / 1_000_000);
        self.last_commit_s = self.last_commit_s.max(commit_s);
    }

    /// Forgets the status of the events that had another one `earlier`.
    pub fn forget_changes_since(&mut self, earlier: &Self) {
        for (schema, name, status) in self.statuses.clone().iter() {
            if earlier.statuses.is_enabled(schema, name) != status {
                self.statuses.set(schema, name, None);
            }
        }
    }

    #[must_use]
    pub fn to_record(&self, executed: &GtidSet) -> EventRecord {
        let events = self
            .statuses
            .iter()
            .map(|(schema, name, status)| RecordedEvent {
                schema: schema.to_owned(),
                name: name.to_owned(),
                is_enabled: status == Some(true),
                is_unknown: status.is_none(),
            });
        EventRecord {
            executed: executed.to_string(),
            events: events.collect(),
            last_commit_s: self.last_commit_s,
        }
    }

    /// Returns whether the last primary would still run `event`, or `None` if that is unknown.
    #[must_use]
    pub fn would_run(&self, event: &ScheduledEvent, now_s: u64) -> Option<bool> {
        match event.has_finished(self.last_commit_s, now_s) {
            true => Some(false),
            false => self.statuses.is_enabled(&event.schema, &event.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(name: &str, status: Option<bool>) -> ScheduledEvent {
        ScheduledEvent {
            schema: "app".to_owned(),
            name: name.to_owned(),
            is_enabled: status == Some(true),
            is_replicated: status.is_none(),
            execute_at_s: None,
            ends_s: None,
        }
    }

    #[test]
    fn runs_what_is_known_to_be_enabled_and_has_not_finished() {
        let events = [
            event("on", Some(true)),
            event("off", Some(false)),
            event("replicated", None),
        ];
        let mut history = EventHistory::default();
        history.include(&EventHistory::of_server(&events).to_record(&GtidSet::new()));
        history.last_commit_s = 100;
        for (name, execute_at_s, ends_s, expected) in [
            ("on", None, None, Some(true)),
            ("off", None, None, Some(false)),
            ("replicated", None, None, None),
            ("unlisted", None, None, None),
            ("on", Some(100), None, Some(false)),
            ("on", Some(101), None, Some(true)),
            ("on", None, Some(109), Some(false)),
            ("on", None, Some(110), Some(true)),
        ] {
            let event = ScheduledEvent {
                execute_at_s,
                ends_s,
                ..event(name, None)
            };
            assert_eq!(history.would_run(&event, 110), expected, "{event:?}");
        }
    }

    #[test]
    fn status_that_changed_during_a_backup_is_unknown() {
        let earlier =
            EventHistory::of_server(&[event("same", Some(true)), event("changed", Some(false))]);
        let later = ["same", "changed", "new"].map(|name| event(name, Some(true)));
        let mut history = EventHistory::of_server(&later);
        history.forget_changes_since(&earlier);
        assert_eq!(
            later.map(|event| history.would_run(&event, 0)),
            [Some(true), None, None]
        );
    }
}
