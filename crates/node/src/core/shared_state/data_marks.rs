//! The marks of this node's server: the tables and definitions in which it is known to differ from the primary
//! (protocol 4.11).
//!
//! Only an equal comparison, a finished clone or an operator removes a mark.

use std::collections::{BTreeMap, BTreeSet};

use quorate_mysqld::PossiblyDivergedTables;
use quorate_types::{Epoch, Rule};
use quorate_wire::v1;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};

/// The maximum number of marks that the status lists. All of them are stored.
const LISTED_MAX: usize = 100;

/// The kind of object that a mark names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MarkKind {
    /// The rows of a table, named like `app.t`.
    Rows,
    /// The existence or definition of an object, named like `view app.v`.
    Definition,
}

impl MarkKind {
    pub(crate) fn new(is_definition: bool) -> Self {
        match is_definition {
            true => Self::Definition,
            false => Self::Rows,
        }
    }

    /// Adds the object `name` of this kind to `suspects`.
    pub(crate) fn select(self, name: &str, suspects: &mut PossiblyDivergedTables) {
        match self {
            Self::Rows => drop(suspects.tables.insert(name.to_owned())),
            Self::Definition => suspects.catalog = true,
        }
    }
}

/// The data of a former primary that has been found equal since its last epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct ConfirmedData {
    /// The log index that began that epoch.
    epoch_index: u64,
    everything: bool,
    definitions: bool,
    tables: BTreeSet<String>,
}

/// The marks of this node's server, and the facts that decide whether it may be cloned for them. The field names are
/// those of the state file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DataMarks {
    marks: BTreeMap<String, MarkKind>,
    /// The names for which the server has already been cloned.
    cloned_for: BTreeSet<String>,
    confirmed: ConfirmedData,
    /// Whether the data directory has been a primary's. Its marker stores that.
    #[serde(skip)]
    was_primary: bool,
    /// Whether an operator has just chosen this server's data, so that it may be promoted despite its marks.
    #[serde(skip)]
    pub(crate) is_chosen: bool,
    /// The epoch in which an operator has chosen another server's data.
    #[serde(skip)]
    given_up_in: Option<Epoch>,
    /// Whether a clone for the marks was abandoned, because it would have stopped the writes.
    #[serde(skip)]
    pub(crate) clone_fills_log: bool,
}

impl DataMarks {
    /// Returns the marks of a server whose state file is unreadable. No table has this name, so all are compared.
    pub(crate) fn unknown() -> Self {
        Self {
            marks: [("unknown tables".to_owned(), MarkKind::Rows)].into(),
            ..Self::default()
        }
    }

    /// Records the last epoch in which the data directory was a primary's.
    pub(crate) fn set_last_epoch(&mut self, epoch: Option<Epoch>) {
        self.was_primary = epoch.is_some();
        let epoch_index = epoch.map_or(0, |epoch| epoch.0.index.0);
        if self.confirmed.epoch_index != epoch_index {
            self.confirmed = ConfirmedData {
                epoch_index,
                ..ConfirmedData::default()
            };
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.marks.contains_key(name)
    }

    pub(crate) fn prevents_promotion(&self) -> bool {
        !self.is_empty() && !self.is_chosen && Rule::MarkedIsNotPromoted.holds()
    }

    /// Returns the names for the status, by which all nodes and proxies avoid this server.
    pub(crate) fn listed_names(&self) -> Vec<String> {
        let names = self.marks.keys().filter(|_| !self.is_chosen);
        names.take(LISTED_MAX).cloned().collect()
    }

    pub(crate) fn insert(&mut self, name: &str, kind: MarkKind) {
        self.marks.insert(name.to_owned(), kind);
    }

    /// Removes the marks that `is_ignored` selects by name.
    pub(crate) fn remove_ignored(&mut self, is_ignored: impl Fn(&str) -> bool) {
        self.marks.retain(|name, _| !is_ignored(name));
    }

    /// Records that a table or a definition has been found equal.
    pub(crate) fn confirm(&mut self, name: &str, kind: MarkKind) {
        self.marks.remove(name);
        if kind == MarkKind::Rows && self.has_unconfirmed_data() {
            self.confirmed.tables.insert(name.to_owned());
        }
    }

    /// Records that all definitions have been found equal. `tables` are the server's tables, if they are known.
    pub(crate) fn confirm_definitions(&mut self, tables: Option<&BTreeSet<String>>) {
        self.marks.retain(|_, kind| *kind != MarkKind::Definition);
        let confirmed = &mut self.confirmed;
        confirmed.definitions = true;
        if let Some(tables) = tables {
            confirmed.everything |= tables.is_subset(&confirmed.tables);
            let is_needed = !confirmed.everything;
            confirmed
                .tables
                .retain(|name| is_needed && tables.contains(name));
        }
    }

    /// Returns whether the server may be the only one with some data that clients saw while it was the primary.
    pub(crate) fn has_unconfirmed_data(&self) -> bool {
        self.was_primary && !self.confirmed.everything
    }

    /// Returns whether a difference in `name` may date from the server's time as the primary.
    pub(crate) fn is_unconfirmed(&self, name: &str, kind: MarkKind) -> bool {
        let is_confirmed = match kind {
            MarkKind::Rows => self.confirmed.tables.contains(name),
            MarkKind::Definition => self.confirmed.definitions,
        };
        self.has_unconfirmed_data() && !is_confirmed
    }

    pub(crate) fn has_contested_mark(&self) -> bool {
        let mut marks = self.marks.iter();
        marks.any(|(name, kind)| self.is_unconfirmed(name, *kind))
    }

    /// Records that an operator has chosen the data of the primary of `epoch` over this server's.
    pub(crate) fn give_up(&mut self, epoch: Option<Epoch>) {
        self.confirmed.everything = true;
        self.cloned_for.clear();
        (self.given_up_in, self.clone_fills_log) = (epoch, false);
    }

    /// Selects the tables and definitions that are marked.
    pub(crate) fn suspects(&self) -> PossiblyDivergedTables {
        let mut suspects = PossiblyDivergedTables::default();
        for (name, kind) in &self.marks {
            kind.select(name, &mut suspects);
        }
        suspects
    }

    /// Removes the marks of a server that an operator has made the primary.
    pub(crate) fn clear(&mut self) {
        self.marks.clear();
        self.is_chosen = false;
    }

    /// Records that a clone has replaced the data. The copy shares the differences of its donor.
    pub(crate) fn on_cloned(&mut self, donor_marks: BTreeMap<String, MarkKind>) {
        let earlier = std::mem::replace(&mut self.marks, donor_marks);
        let repaired = earlier.into_keys();
        self.cloned_for
            .extend(repaired.filter(|name| !self.marks.contains_key(name)));
        (self.given_up_in, self.clone_fills_log) = (None, false);
        self.set_last_epoch(None);
    }

    pub(crate) fn report(&self, epoch: Option<Epoch>) -> v1::DataMarks {
        let is_contested = |(name, kind): &(&String, &MarkKind)| self.is_unconfirmed(name, **kind);
        let (contested, others): (Vec<_>, Vec<_>) = self.marks.iter().partition(is_contested);
        let listed = contested.into_iter().chain(others).take(LISTED_MAX);
        let marks = listed.map(|(name, kind)| v1::DataMark {
            name: name.clone(),
            is_definition: *kind == MarkKind::Definition,
            is_contested: self.is_unconfirmed(name, *kind),
            was_cloned: self.cloned_for.contains(name),
        });
        v1::DataMarks {
            marks: marks.collect(),
            has_unconfirmed_data: self.has_unconfirmed_data(),
            is_given_up: epoch.is_some() && self.given_up_in == epoch,
        }
    }
}

/// Holds the current [`DataMarks`]. `core/mark_file.rs` changes them.
#[derive(Default)]
pub(crate) struct DataMarkStore {
    pub(in crate::core) current: watch::Sender<DataMarks>,
    /// Held from the decision on a change until it is stored and published.
    pub(in crate::core) change_lock: Mutex<()>,
}

impl DataMarkStore {
    pub(crate) fn get(&self) -> watch::Ref<'_, DataMarks> {
        self.current.borrow()
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::{LogId, LogIndex};

    use super::MarkKind::{Definition, Rows};
    use super::*;

    fn epoch(index: u64) -> Option<Epoch> {
        Some(Epoch(LogId {
            index: LogIndex(index),
            ..LogId::default()
        }))
    }

    /// Returns the marks after a restart, at which the marker names `last_epoch`.
    fn restarted(marks: &DataMarks, last_epoch: Option<Epoch>) -> DataMarks {
        let json = serde_json::to_string(marks).unwrap();
        let mut marks: DataMarks = serde_json::from_str(&json).unwrap();
        marks.set_last_epoch(last_epoch);
        marks
    }

    #[test]
    fn difference_is_contested_until_found_equal_after_the_last_epoch() {
        let mut marks = DataMarks::default();
        assert!(!marks.is_unconfirmed("app.t", Rows));
        marks.set_last_epoch(epoch(5));
        marks.confirm("app.t", Rows);
        marks.insert("app.t", Rows);
        assert!(!restarted(&marks, epoch(5)).has_contested_mark());
        assert!(restarted(&marks, epoch(9)).has_contested_mark());
        marks.insert("view app.v", Definition);
        assert!(marks.has_contested_mark());

        let tables = ["app.t", "app.u"].map(str::to_owned).into();
        marks.confirm_definitions(Some(&tables));
        assert_eq!(marks.listed_names(), ["app.t"]);
        assert!(marks.is_unconfirmed("app.new", Rows));
        marks.confirm("app.u", Rows);
        marks.confirm_definitions(Some(&tables));
        assert!(!restarted(&marks, epoch(5)).is_unconfirmed("app.new", Rows));
    }

    #[test]
    fn clone_is_remembered_and_inherits_the_marks_of_its_donor() {
        let mut marks = DataMarks::default();
        marks.insert("app.t", Rows);
        marks.insert("app.u", Rows);
        marks.on_cloned([("app.u".to_owned(), Rows)].into());
        assert_eq!(marks.listed_names(), ["app.u"]);
        marks.insert("app.t", Rows);
        let was_cloned = |marks: &DataMarks| -> Vec<bool> {
            let listed = marks.report(None).marks.into_iter();
            listed.map(|mark| mark.was_cloned).collect()
        };
        assert_eq!(was_cloned(&restarted(&marks, None)), [true, false]);
        marks.give_up(epoch(7));
        assert_eq!(was_cloned(&marks), [false, false]);
    }

    #[test]
    fn marks_beyond_the_listed_ones_are_kept() {
        let mut marks = DataMarks::default();
        for table in 0..=LISTED_MAX {
            marks.insert(&format!("app.t{table}"), Rows);
        }
        for name in marks.listed_names() {
            marks.confirm(&name, Rows);
        }
        assert!(restarted(&marks, None).prevents_promotion());
    }
}
