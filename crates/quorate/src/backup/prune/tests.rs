//! Tests of backup pruning, and the directory fixture that they share with `restorable`.

use std::collections::BTreeSet;
use std::fs;
use std::ops::RangeInclusive;

use quorate_types::GtidSet;
use tempfile::TempDir;

use super::*;
use crate::store::archive::List;
use crate::store::manifest::tests::manifest;
use crate::store::reading::Reading;
use crate::store::testing::{file, gtid, leave_out};
use crate::store::{backup_name, cluster_folder};

const HOUR: u64 = 3600;

/// A test backup directory of a cluster that committed one transaction at the start of every hour.
pub(crate) struct Hours {
    _root: TempDir,
    pub(crate) folder: PathBuf,
    files: u64,
}

/// Returns the transactions committed up to and including `hour`.
pub(crate) fn until(hour: u64) -> GtidSet {
    let mut set = GtidSet::new();
    (1..=hour).for_each(|hour| _ = set.insert(gtid(hour * HOUR)));
    set
}

/// Returns the timestamp at the middle of `hour`.
pub(crate) fn amid(hour: u64) -> DateTime<Utc> {
    DateTime::from_timestamp((hour * HOUR + HOUR / 2) as i64, 0).unwrap()
}

impl Hours {
    pub(crate) fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let folder = cluster_folder(root.path(), &manifest(&[]).cluster);
        fs::create_dir_all(folder.join(ARCHIVE)).unwrap();
        Self {
            _root: root,
            folder,
            files: 0,
        }
    }

    /// Adds a backup that started in the middle of the first of `hours` and ended in the middle of
    /// the last.
    pub(crate) fn backup(&self, hours: RangeInclusive<u64>) -> PathBuf {
        self.backup_without(0, hours)
    }

    /// Adds a backup from a replica that was `lacks` hourly transactions behind when the backup
    /// started.
    pub(crate) fn backup_without(&self, lacks: u64, hours: RangeInclusive<u64>) -> PathBuf {
        let mut manifest = manifest(&[("ibdata1", b"rows")]);
        (manifest.begun, manifest.ended) = (amid(*hours.start()), amid(*hours.end()));
        manifest.gtid_set = until(hours.start().saturating_sub(lacks)).to_string();
        manifest.gtid_set_at_most = until(*hours.end()).to_string();
        let folder = self.folder.join(backup_name(&manifest));
        fs::create_dir_all(folder.join("data")).unwrap();
        fs::write(folder.join("data/ibdata1"), "rows").unwrap();
        fs::write(
            folder.join(MANIFEST),
            serde_json::to_vec(&manifest).unwrap(),
        )
        .unwrap();
        folder
    }

    /// Adds the next archive file, containing the transactions of `hours`.
    pub(crate) fn archive(&mut self, hours: RangeInclusive<u64>) {
        self.files += 1;
        let (bytes, _) = file(&until(*hours.start() - 1), hours.map(|hour| hour * HOUR));
        let name = format!("{ARCHIVE}/binlog.{:06}", self.files);
        fs::write(self.folder.join(name), bytes).unwrap();
    }

    /// Creates the standard fixture: ten backups, one every 10 hours, and one archive file per 5
    /// hours.
    fn usual() -> Self {
        let mut hours = Self::new();
        (1..=10).for_each(|ten| _ = hours.backup(ten * 10..=ten * 10));
        (0..21).for_each(|five| hours.archive(five * 5 + 1..=five * 5 + 5));
        hours
    }

    /// Prunes the directory. Returns false if pruning was blocked by a lock.
    pub(crate) fn prune(&self, keep: &str) -> bool {
        let pruned = prune(&self.folder, keep.parse().unwrap(), &false.into());
        matches!(pruned.unwrap(), Pruned::Done(_))
    }

    /// Simulates a prune that crashes after `steps` renames and deletions.
    pub(crate) fn prune_some(&self, keep: &str, mut steps: usize) {
        let surplus = Surplus::find(&self.folder, keep.parse().unwrap(), now()).unwrap();
        for backup in surplus.backups.iter().take(steps) {
            fs::rename(&backup.folder, backup.hidden()).unwrap();
        }
        steps = steps.saturating_sub(surplus.backups.len());
        for (path, _) in surplus.files.iter().take(steps) {
            fs::remove_file(path).unwrap();
        }
    }

    /// Returns the earliest point in time that the policy `keep` must retain.
    pub(crate) fn since(&self, keep: &str) -> DateTime<Utc> {
        let backups = Store::open(&self.folder).unwrap().backups;
        let whole = backups.iter().filter(|backup| backup.lacks().is_none());
        let whole: Vec<_> = whole.map(|backup| backup.manifest.ended).collect();
        let since = keep.parse::<Keep>().unwrap().since(&whole, now());
        since.unwrap_or(DateTime::<Utc>::MIN_UTC)
    }

    /// Returns the end hours of the remaining backups and the numbers of the remaining archive
    /// files.
    fn left(&self) -> (Vec<i64>, Vec<u64>) {
        let backups = Store::open(&self.folder).unwrap().backups.into_iter();
        let hours = backups.map(|backup| backup.manifest.ended.timestamp() / HOUR as i64);
        let names = self.folder.join(ARCHIVE).read_dir().unwrap().flatten();
        let names = names.filter_map(|entry| entry.file_name().into_string().ok());
        let numbers = names.filter_map(|name| name.strip_prefix("binlog.")?.parse().ok());
        let numbers: BTreeSet<u64> = numbers.collect();
        (hours.collect(), numbers.into_iter().collect())
    }
}

#[test]
fn the_moments_of_a_time_and_a_number_of_backups_stay() {
    for (keep, backups, first) in [
        ("all", 10..=100, 1),
        ("11", 10..=100, 1),
        // The last file before the oldest backup is kept, in case the next backup comes from a
        // lagging replica.
        ("4", 70..=100, 14),
        ("30h", 70..=100, 14),
        // The 35-hour period starts in the middle of hour 65, which needs the backup from hour 60.
        ("35h", 60..=100, 12),
        ("1", 100..=100, 20),
        ("1h", 90..=100, 18),
        ("52w", 10..=100, 1),
    ] {
        let hours = Hours::usual();
        let would = Surplus::find(&hours.folder, keep.parse().unwrap(), now()).unwrap();
        assert_eq!(hours.left(), Hours::usual().left(), "planning must not delete anything");
        hours.prune(keep);
        let left = (backups.step_by(10).collect(), (first..=21).collect());
        assert_eq!(hours.left(), left, "{keep}");
        let went = (would.backups.len(), would.files.len() as u64);
        assert_eq!(went, (10 - left.0.len(), first - 1), "{keep}");
    }
}

#[test]
fn the_next_backup_may_be_of_a_replica_that_lags() {
    let hours = Hours::usual();
    hours.backup(71..=71);
    hours.prune("4");
    // A backup from a lagging replica would need the transactions from the hour before this backup.
    assert_eq!(hours.left(), (vec![71, 80, 90, 100], (14..=21).collect()));
}

#[test]
fn the_last_whole_backup_stays_whatever_came_later() {
    let hours = Hours::usual();
    for hour in [80, 90, 100] {
        fs::remove_file(hours.backup(hour..=hour).join("data/ibdata1")).unwrap();
    }
    hours.prune("1");
    assert_eq!(hours.left(), (vec![70, 80, 90, 100], (14..=21).collect()));

    fs::write(hours.backup(70..=70).join("data/ibdata1"), "row").unwrap();
    hours.prune("1");
    assert_eq!(hours.left().0, [70, 80, 90, 100], "no backup is intact, so all must be kept");
}

#[test]
fn nothing_goes_while_it_is_read_or_a_backup_is_written() {
    let hours = Hours::usual();
    for folder in [hours.folder.clone(), hours.folder.join(ARCHIVE)] {
        let reading = Reading::begin([folder.as_path()]);
        let _another = Reading::begin([folder.as_path()]);
        drop(reading);
        assert!(!hours.prune("1"));
    }
    let restored = Store::to_read(|| Store::open(&hours.folder), None).unwrap();
    assert!(!hours.prune("1"));
    drop(restored);
    let writing = FileLock::try_acquire(&hours.folder.join(LOCK)).unwrap();
    assert!(!hours.prune("1"));
    assert_eq!(hours.left(), Hours::usual().left());
    drop(writing);
    assert!(hours.prune("1"));
}

#[test]
fn only_what_quorate_made_for_this_cluster_goes() {
    let hours = Hours::usual();
    let other = cluster_folder(hours.folder.parent().unwrap(), "00000000000000cd");
    let copy = |from: &Path, to: &Path| {
        fs::create_dir_all(to.join("data")).unwrap();
        for name in ["data/ibdata1", MANIFEST] {
            fs::copy(from.join(name), to.join(name)).unwrap();
        }
    };
    let first = hours.backup(10..=10);
    copy(&first, &other.join(first.file_name().unwrap()));
    let text = fs::read_to_string(first.join(MANIFEST)).unwrap();
    let foreign = hours.folder.join("backup-1969-12-31T00-00-00Z");
    copy(&first, &foreign);
    fs::write(foreign.join(MANIFEST), text.replace("ab\"", "cd\"")).unwrap();
    let notes = hours.folder.join("backup-notes");
    fs::create_dir(&notes).unwrap();
    let linked = hours.backup(20..=20);
    let elsewhere = hours.folder.join("elsewhere");
    fs::rename(&linked, &elsewhere).unwrap();
    std::os::unix::fs::symlink(&elsewhere, &linked).unwrap();
    hours.prune("2");
    for stays in [
        &other.join(first.file_name().unwrap()),
        &foreign,
        &notes,
        &linked,
        &elsewhere,
    ] {
        assert!(stays.exists(), "{}", stays.display());
    }
    assert_eq!(hours.left(), (vec![10, 20, 90, 100], (4..=21).collect()));

    let copied = hours.folder.parent().unwrap().join("copy");
    fs::rename(&hours.folder, &copied).unwrap();
    assert!(
        prune(&copied, Keep::Last(1), &false.into()).is_err(),
        "a directory not named after a cluster must be rejected"
    );
}

#[test]
fn a_backup_that_was_renamed_or_cannot_be_read_keeps_its_archive() {
    let hours = Hours::usual();
    fs::rename(
        hours.backup(50..=50),
        hours.folder.join("backup-before-the-move"),
    )
    .unwrap();
    hours.prune("2");
    assert_eq!(hours.left(), (vec![50, 90, 100], (10..=21).collect()));

    let later = hours.backup(40..=40).join(MANIFEST);
    let text = fs::read_to_string(&later).unwrap();
    fs::write(&later, text.replace("\"format\":2", "\"format\":9")).unwrap();
    fs::remove_dir_all(hours.folder.join("backup-before-the-move")).unwrap();
    hours.prune("1");
    assert_eq!(hours.left(), (vec![100], (10..=21).collect()));
    assert!(later.exists());
}

#[test]
fn what_a_crash_left_goes_the_next_time() {
    let hours = Hours::usual();
    let first = hours.backup(10..=10);
    let leftover = first.with_extension("partial");
    fs::rename(&first, &leftover).unwrap();
    fs::remove_file(leftover.join(MANIFEST)).unwrap();
    fs::remove_file(hours.folder.join(ARCHIVE).join("binlog.000001")).unwrap();
    assert!(
        prune(&hours.folder, Keep::Last(4), &true.into()).is_err(),
        "a cancelled prune must fail"
    );
    hours.prune("4");
    assert!(!leftover.exists());
    assert_eq!(hours.left(), (vec![70, 80, 90, 100], (14..=21).collect()));
}

#[test]
fn the_archive_goes_on_and_its_index_names_what_is_there() {
    let hours = Hours::usual();
    let archive = hours.folder.join(ARCHIVE);
    // Skipping an empty set just saves the catalog.
    leave_out(&archive, &GtidSet::new());
    let whole = List::look(&archive).unwrap();
    let first = fs::read(archive.join("binlog.000013")).unwrap();
    hours.backup(105..=105);
    hours.backup(109..=109);
    hours.prune("1");
    assert_eq!(hours.left().1, [21], "the newest archive file must be kept");
    let left = List::look(&archive).unwrap();
    assert_eq!(left.executed().unwrap(), whole.executed().unwrap());
    let index = fs::read_to_string(archive.join("binlog.index")).unwrap();
    assert_eq!(index, "./binlog.000021\n");

    // An operator copies a pruned file back in order to restore an older point in time.
    fs::write(archive.join("binlog.000013"), first).unwrap();
    let found = List::look(&archive).unwrap().files;
    assert_eq!(found, [whole.files[12].clone(), whole.files[20].clone()]);
}
