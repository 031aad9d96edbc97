//! Randomized test that pruning never changes the result of a restore within the retention period.

use std::fs;
use std::path::Path;

use chrono::{DateTime, TimeDelta, Utc};
use quorate_types::{GtidSet, SplitMix64};

use super::tests::{HourlyFixture, gtids_until, mid_hour};
use crate::replay::plan::BackupsAndBinlogArchive;
use crate::store::BackupStore;
use crate::store::restore_target::RestoreTarget;
use crate::store::testing::record_gap;

const SEEDS: u64 = 16;
const POLICIES: [&str; 7] = ["1", "2", "4", "5h", "20h", "2d", "all"];

/// Returns the transactions that a restore to time `at` would contain, or `None` if it would fail.
fn restored_gtids(dir: &Path, at: DateTime<Utc>) -> Option<GtidSet> {
    let store = BackupStore::open(dir).unwrap();
    let sources = BackupsAndBinlogArchive::new(store.backups, store.archive).unwrap();
    let plan = sources.plan(RestoreTarget::Time(at), &false.into()).ok()?;
    let intact = plan.problems.is_empty() && plan.backup.first_missing_file().is_none();
    intact.then_some(plan.required_gtids)
}

/// Two backup directories with the same random history. The first is pruned, and the second keeps
/// everything as a reference.
struct PrunedAndUnprunedBackupDirs {
    random: SplitMix64,
    fixtures: [HourlyFixture; 2],
    hour: u64,
    archived: u64,
}

impl PrunedAndUnprunedBackupDirs {
    fn one_in(&mut self, number: u64) -> bool {
        self.random.below(number) == 0
    }

    /// Advances time by a random number of hours, adding the same backups and archive files to both
    /// directories.
    fn advance(&mut self) {
        let last = self.hour + 1 + self.random.below(15);
        while self.hour < last {
            let begun = self.hour + self.random.below(5);
            let ended = (begun + self.random.below(3)).max(self.hour + 1);
            let lag_hours = self.random.below(2);
            let damaged = self.one_in(6);
            for fixture in &self.fixtures {
                let backup = fixture.add_lagging_backup(lag_hours, begun..=ended);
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
            for fixture in &mut self.fixtures {
                fixture.add_archive_file(self.archived + 1..=last);
            }
            self.archived = last;
        }
        let reached = format!(
            r#"{{"at":{:?},"gtid_set":"{}"}}"#,
            mid_hour(end),
            gtids_until(end)
        );
        for fixture in &self.fixtures {
            let archive = fixture.dir.join("archive");
            fs::write(archive.join("reached.json"), &reached).unwrap();
            // Skipping an empty set just saves the catalog.
            record_gap(&archive, &GtidSet::new());
        }
    }

    /// Asserts that both directories restore the same data for each retained hour. Returns how many
    /// of those hours are restorable.
    fn compare(&self, policy: &str, seed: u64) -> usize {
        let [pruned, reference] = &self.fixtures;
        let cutoff = reference.cutoff(policy);
        let times = (0..=self.hour).map(|hour| mid_hour(hour) + TimeDelta::minutes(10));
        let mut restorable = 0;
        for at in times.filter(|at| *at >= cutoff) {
            let expected = restored_gtids(&reference.dir, at);
            restorable += usize::from(expected.is_some());
            assert_eq!(
                restored_gtids(&pruned.dir, at),
                expected,
                "seed {seed}, {policy}, {at}"
            );
        }
        restorable
    }
}

#[test]
fn retained_points_in_time_remain_restorable() {
    let mut restorable = 0;
    for seed in 0..SEEDS {
        let mut pair = PrunedAndUnprunedBackupDirs {
            random: SplitMix64::new(seed),
            fixtures: [HourlyFixture::new(), HourlyFixture::new()],
            hour: 0,
            archived: 0,
        };
        let policy = POLICIES[pair.random.below(POLICIES.len() as u64) as usize];
        for _ in 0..4 {
            pair.advance();
            let steps = pair.random.below(12) as usize;
            pair.fixtures[0].prune_partially(policy, steps);
            restorable += pair.compare(policy, seed);
            if pair.one_in(2) {
                pair.fixtures[0].prune(policy);
                restorable += pair.compare(policy, seed);
            }
        }
    }
    assert!(restorable > 500, "{restorable}");
}
