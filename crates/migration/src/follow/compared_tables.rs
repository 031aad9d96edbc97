//! Remembers which tables were found equal on both sides of a switch, and decides which of them
//! must be compared again (protocol 4.13). Pairs hold the source first.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use quorate_mysqld::{ListedTable, TableListing, TableName};

/// A write this long before a comparison may reach the follower after the comparison has begun.
const REPLICATION_LAG_MAX_S: u64 = 10;

/// The reason why a table must be compared before the writes move, however long that takes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RecheckReason {
    NotCompared,
    Redefined,
    ChangedOnOneSide,
    UnsafeSetting(String),
}

impl fmt::Display for RecheckReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotCompared => f.write_str("not compared yet"),
            Self::Redefined => f.write_str("changed by DDL"),
            Self::ChangedOnOneSide => f.write_str("changed on one side only"),
            Self::UnsafeSetting(setting) => write!(f, "changed on a source with {setting}"),
        }
    }
}

/// The tables that may differ now.
#[derive(Debug, Default)]
pub(super) struct RecheckPlan {
    pub(super) required: BTreeMap<TableName, RecheckReason>,
    /// The time that those required tables took which have been compared before.
    pub(super) required_duration: Duration,
    /// Tables that changed on both sides, and that fit into the remaining time.
    pub(super) optional: Vec<TableName>,
    /// Tables that changed on both sides, and that do not fit.
    pub(super) too_large: Vec<TableName>,
    /// The number of tables on either side.
    pub(super) table_count: usize,
}

/// The state of a table on one side, at the time of a listing.
#[derive(Clone, Debug)]
struct TableObservation {
    server_uuid: String,
    started_s: u64,
    at_s: u64,
    table: ListedTable,
}

impl TableObservation {
    /// Returns whether `time_s` may be later than this observation. InnoDB's clock is coarser than
    /// the one that SQL reads, so it may still show the previous second.
    fn may_precede(&self, time_s: u64) -> bool {
        time_s + 1 >= self.at_s
    }

    fn is_same_process(&self, now: &Self) -> bool {
        self.server_uuid == now.server_uuid && self.started_s.abs_diff(now.started_s) <= 1
    }

    fn was_redefined(&self, now: &Self) -> bool {
        self.table.defined_s != now.table.defined_s || self.may_precede(now.table.defined_s)
    }

    fn was_updated(&self, now: &Self) -> bool {
        let updated_s = now.table.updated_s;
        self.table.updated_s != updated_s
            || updated_s.is_some_and(|time_s| self.may_precede(time_s))
    }

    fn has_been_idle(&self, now: &Self) -> bool {
        let is_old = |time_s: u64| time_s + REPLICATION_LAG_MAX_S < self.at_s;
        !self.was_updated(now) && now.table.updated_s.is_none_or(is_old)
    }
}

/// The tables of both sides at one time.
pub(super) struct TableObservations([BTreeMap<TableName, TableObservation>; 2]);

impl TableObservations {
    pub(super) fn new(listings: [TableListing; 2]) -> Self {
        Self(listings.map(|listing| {
            let observe = |table: &ListedTable| {
                let observation = TableObservation {
                    server_uuid: listing.server_uuid.clone(),
                    started_s: listing.started_s,
                    at_s: listing.now_s,
                    table: table.clone(),
                };
                (table.name.clone(), observation)
            };
            listing.tables.iter().map(observe).collect()
        }))
    }

    /// Returns a setting of the source with which the follower may not reproduce changes of `table`.
    pub(super) fn unsafe_setting(&self, table: &TableName) -> Option<&str> {
        self.0[0].get(table)?.table.unsafe_setting.as_deref()
    }

    fn on_both_sides(&self, table: &TableName) -> Option<[&TableObservation; 2]> {
        Some([self.0[0].get(table)?, self.0[1].get(table)?])
    }
}

/// The tables that were equal, each as observed before its comparison, and with the time it took.
#[derive(Default)]
pub(super) struct ComparedTables(BTreeMap<TableName, ([TableObservation; 2], Duration)>);

impl ComparedTables {
    /// Records that `table` was equal in snapshots that were opened after `before` was observed.
    pub(super) fn record_equal(
        &mut self,
        table: &TableName,
        before: &TableObservations,
        duration: Duration,
    ) {
        if let Some([source, follower]) = before.on_both_sides(table) {
            let observations = [source.clone(), follower.clone()];
            self.0.insert(table.clone(), (observations, duration));
        }
    }

    pub(super) fn forget(&mut self, table: &TableName) {
        self.0.remove(table);
    }

    /// Selects the tables to compare now. Optional ones are added, quickest first, while the total
    /// time stays within `budget`.
    pub(super) fn plan(&self, now: &TableObservations, budget: Duration) -> RecheckPlan {
        let names: BTreeSet<&TableName> = now.0.iter().flat_map(BTreeMap::keys).collect();
        let mut plan = RecheckPlan {
            table_count: names.len(),
            ..RecheckPlan::default()
        };
        let mut changed = Vec::new();
        for name in names {
            let (Some((before, duration)), Some(now)) = (self.0.get(name), now.on_both_sides(name))
            else {
                plan.required
                    .insert(name.clone(), RecheckReason::NotCompared);
                continue;
            };
            let on_any_side = |test: fn(&TableObservation, &TableObservation) -> bool| {
                test(&before[0], now[0]) || test(&before[1], now[1])
            };
            let reason = if on_any_side(|before, now| !before.is_same_process(now)) {
                RecheckReason::NotCompared
            } else if on_any_side(TableObservation::was_redefined) {
                RecheckReason::Redefined
            } else if !on_any_side(TableObservation::was_updated) {
                continue;
            } else if let Some(setting) = &now[0].table.unsafe_setting {
                RecheckReason::UnsafeSetting(setting.clone())
            } else if on_any_side(TableObservation::has_been_idle) {
                RecheckReason::ChangedOnOneSide
            } else {
                changed.push((*duration, name.clone()));
                continue;
            };
            plan.required.insert(name.clone(), reason);
            plan.required_duration += *duration;
        }
        changed.sort();
        let mut total = plan.required_duration;
        for (duration, name) in changed {
            total += duration;
            match total <= budget {
                true => plan.optional.push(name),
                false => plan.too_large.push(name),
            }
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn name() -> TableName {
        TableName::new("app", "t")
    }

    fn listing() -> TableListing {
        TableListing {
            server_uuid: "uuid".to_owned(),
            started_s: 10,
            now_s: 100,
            tables: vec![ListedTable {
                name: name(),
                defined_s: 20,
                updated_s: Some(30),
                unsafe_setting: None,
            }],
        }
    }

    /// Plans the recheck of a table that took a second to compare, after `change` has happened.
    fn plan_after(budget: Duration, change: impl FnOnce(&mut [TableListing; 2])) -> RecheckPlan {
        let (mut compared, mut listings) = (ComparedTables::default(), [listing(), listing()]);
        compared.record_equal(&name(), &TableObservations::new(listings.clone()), SECOND);
        change(&mut listings);
        compared.plan(&TableObservations::new(listings), budget)
    }

    fn write_on_both_sides(listings: &mut [TableListing; 2]) {
        for listing in listings {
            listing.tables[0].updated_s = Some(105);
        }
    }

    #[test]
    fn unchanged_table_is_not_compared_again() {
        let plan = plan_after(SECOND, |_| ());
        assert!(plan.required.is_empty() && plan.optional.is_empty() && plan.too_large.is_empty());
    }

    #[test]
    fn replicated_changes_are_compared_again_if_they_fit() {
        assert_eq!(plan_after(SECOND, write_on_both_sides).optional, [name()]);
        assert_eq!(
            plan_after(SECOND / 2, write_on_both_sides).too_large,
            [name()]
        );
    }

    #[test]
    fn suspicious_changes_on_either_side_are_always_compared_again() {
        use RecheckReason::{ChangedOnOneSide, NotCompared, Redefined};
        type Change = fn(&mut TableListing);
        let changes: [(Change, RecheckReason); 6] = [
            (
                |side| side.tables[0].updated_s = Some(105),
                ChangedOnOneSide,
            ),
            (|side| side.tables[0].updated_s = None, ChangedOnOneSide),
            (|side| side.tables[0].defined_s = 105, Redefined),
            (|side| side.tables.clear(), NotCompared),
            (|side| side.started_s = 103, NotCompared),
            (|side| side.server_uuid.clear(), NotCompared),
        ];
        for (change, reason) in changes {
            for side in 0..2 {
                let plan = plan_after(Duration::ZERO, |listings| change(&mut listings[side]));
                assert_eq!(plan.required.get(&name()), Some(&reason));
            }
        }
    }

    #[test]
    fn changes_under_an_unsafe_setting_are_always_compared_again() {
        let plan = plan_after(Duration::ZERO, |listings| {
            write_on_both_sides(listings);
            listings[0].tables[0].unsafe_setting = Some("x=OFF".to_owned());
        });
        let reason = RecheckReason::UnsafeSetting("x=OFF".to_owned());
        assert_eq!(plan.required.get(&name()), Some(&reason));
        assert_eq!(plan.required_duration, SECOND);
    }

    #[test]
    fn write_in_the_second_of_the_comparison_counts_as_a_change() {
        let mut recent = listing();
        recent.tables[0].updated_s = Some(recent.now_s);
        let observations = TableObservations::new([recent.clone(), recent]);
        let mut compared = ComparedTables::default();
        compared.record_equal(&name(), &observations, SECOND);
        assert_eq!(compared.plan(&observations, SECOND).optional, [name()]);
    }
}
