//! Randomized test that pruning never changes the result of a restore within the retention period.

use std::fs;
use std::path::Path;

use chrono::{DateTime, TimeDelta, Utc};
use quorate_types::{GtidSet, SplitMix64};

use super::tests::{Hours, amid, until};
use crate::replay::plan::Sources;
use crate::store::Store;
use crate::store::moment::Moment;
use crate::store::testing::leave_out;

const SEEDS: u64 = 16;
const KEEPS: [&str; 7] = ["1", "2", "4", "5h", "20h", "2d", "all"];

/// Returns the transactions that a restore to time `at` would contain, or `None` if it would fail.
fn restored(folder: &Path, at: DateTime<Utc>) -> Option<GtidSet> {
    let store = Store::open(folder).unwrap();
    let sources = Sources::new(store.backups, store.archive).unwrap();
    let plan = sources.plan(Moment::Time(at), &false.into()).ok()?;
    let whole = plan.faults.is_empty() && plan.backup.lacks().is_none();
    whole.then_some(plan.wanted)
}

/// Two backup directories with the same random history. The first is pruned, and the second keeps
/// everything as a reference.
struct Twins {
    random: SplitMix64,
    both: [Hours; 2],
    hour: u64,
    archived: u64,
}

impl Twins {
    fn one_in(&mut self, number: u64) -> bool {
        self.random.below(number) == 0
    }

    /// Advances time by a random number of hours, adding the same backups and archive files to both
    /// directories.
    fn go_on(&mut self) {
        let last = self.hour + 1 + self.random.below(15);
        while self.hour < last {
            let begun = self.hour + self.random.below(5);
            let ended = (begun + self.random.below(3)).max(self.hour + 1);
            let lacks = self.random.below(2);
            let damaged = self.one_in(6);
            for hours in &self.both {
                let backup = hours.backup_without(lacks, begun..=ended);
                if damaged {
                    fs::remove_file(backup.join("data/ibdata1")).unwrap();
                }
            }
            self.hour = ended;
        }
        // Sometimes the archive skips transactions, which leaves a gap, or stalls.
        if self.one_in(5) {
            self.archived = self.hour.min(self.archived + self.random.below(9));
        }
        let end = match self.one_in(4) {
            true => self.archived,
            false => self.hour,
        };
        while self.archived < end {
            let last = end.min(self.archived + 1 + self.random.below(4));
            for hours in &mut self.both {
                hours.archive(self.archived + 1..=last);
            }
            self.archived = last;
        }
        let reached = format!(r#"{{"at":{:?},"gtid_set":"{}"}}"#, amid(end), until(end));
        for hours in &self.both {
            let archive = hours.folder.join("archive");
            fs::write(archive.join("reached.json"), &reached).unwrap();
            // Skipping an empty set just saves the catalog.
            leave_out(&archive, &GtidSet::new());
        }
    }

    /// Asserts that both directories restore the same data for each retained hour. Returns how many
    /// of those hours are restorable.
    fn compare(&self, keep: &str, seed: u64) -> usize {
        let [pruned, whole] = &self.both;
        let since = whole.since(keep);
        let moments = (0..=self.hour).map(|hour| amid(hour) + TimeDelta::minutes(10));
        let mut restorable = 0;
        for at in moments.filter(|at| *at >= since) {
            let expected = restored(&whole.folder, at);
            restorable += usize::from(expected.is_some());
            assert_eq!(
                restored(&pruned.folder, at),
                expected,
                "seed {seed}, {keep}, {at}"
            );
        }
        restorable
    }
}

#[test]
fn every_moment_that_is_to_stay_can_still_be_restored() {
    let mut restorable = 0;
    for seed in 0..SEEDS {
        let mut twins = Twins {
            random: SplitMix64::new(seed),
            both: [Hours::new(), Hours::new()],
            hour: 0,
            archived: 0,
        };
        let keep = KEEPS[twins.random.below(KEEPS.len() as u64) as usize];
        for _ in 0..4 {
            twins.go_on();
            let steps = twins.random.below(12) as usize;
            twins.both[0].prune_some(keep, steps);
            restorable += twins.compare(keep, seed);
            if twins.one_in(2) {
                twins.both[0].prune(keep);
                restorable += twins.compare(keep, seed);
            }
        }
    }
    assert!(restorable > 500, "{restorable}");
}
