//! Tests of backup pruning, and the directory fixture that they share with `restorable`.

use std::collections::BTreeSet;
use std::fs;
use std::ops::RangeInclusive;

use quorate_types::GtidSet;
use tempfile::TempDir;

use super::*;
use crate::store::archive::ArchiveCatalog;
use crate::store::locks::StoreReadLock;
use crate::store::manifest::tests::manifest;
use crate::store::testing::{binlog_file, gtid, record_gap};
use crate::store::{backup_name, cluster_dir};

const HOUR: u64 = 3600;

/// A test backup directory of a cluster that committed one transaction at the start of every hour.
pub(crate) struct HourlyFixture {
    _root: TempDir,
    pub(crate) dir: PathBuf,
    files: u64,
}

/// Returns the transactions committed up to and including `hour`.
pub(crate) fn gtids_until(hour: u64) -> GtidSet {
    let mut set = GtidSet::new();
    (1..=hour).for_each(|hour| _ = set.insert(gtid(hour * HOUR)));
    set
}

/// Returns the timestamp at the middle of `hour`.
pub(crate) fn mid_hour(hour: u64) -> DateTime<Utc> {
    DateTime::from_timestamp((hour * HOUR + HOUR / 2) as i64, 0).unwrap()
}

impl HourlyFixture {
    pub(crate) fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let dir = cluster_dir(root.path(), &manifest(&[]).cluster);
        fs::create_dir_all(dir.join(ARCHIVE_DIR)).unwrap();
        Self {
            _root: root,
            dir,
            files: 0,
        }
    }

    /// Adds a backup that started in the middle of the first of `hours` and ended in the middle of
    /// the last.
    pub(crate) fn add_backup(&self, hours: RangeInclusive<u64>) -> PathBuf {
        self.add_lagging_backup(0, hours)
    }

    /// Adds a backup from a replica that was `lag_hours` hourly transactions behind when the backup
    /// started.
    pub(crate) fn add_lagging_backup(&self, lag_hours: u64, hours: RangeInclusive<u64>) -> PathBuf {
        let mut manifest = manifest(&[("ibdata1", b"rows")]);
        (manifest.begun, manifest.ended) = (mid_hour(*hours.start()), mid_hour(*hours.end()));
        manifest.gtid_set = gtids_until(hours.start().saturating_sub(lag_hours)).to_string();
        manifest.gtid_set_at_most = gtids_until(*hours.end()).to_string();
        let dir = self.dir.join(backup_name(&manifest));
        fs::create_dir_all(dir.join("data")).unwrap();
        fs::write(dir.join("data/ibdata1"), "rows").unwrap();
        fs::write(
            dir.join(MANIFEST_FILE),
            serde_json::to_vec(&manifest).unwrap(),
        )
        .unwrap();
        dir
    }

    /// Adds the next archive file, containing the transactions of `hours`.
    pub(crate) fn add_archive_file(&mut self, hours: RangeInclusive<u64>) {
        self.files += 1;
        let (bytes, _) = binlog_file(
            &gtids_until(*hours.start() - 1),
            hours.map(|hour| hour * HOUR),
        );
        let name = format!("{ARCHIVE_DIR}/binlog.{:06}", self.files);
        fs::write(self.dir.join(name), bytes).unwrap();
    }

    /// Creates the standard fixture: ten backups, one every 10 hours, and one archive file per 5
    /// hours.
    fn standard() -> Self {
        let mut fixture = Self::new();
        (1..=10).for_each(|ten| _ = fixture.add_backup(ten * 10..=ten * 10));
        (0..21).for_each(|five| fixture.add_archive_file(five * 5 + 1..=five * 5 + 5));
        fixture
    }

    /// Prunes the directory. Returns false if pruning was blocked by a lock.
    pub(crate) fn prune(&self, policy: &str) -> bool {
        let pruned = prune(&self.dir, policy.parse().unwrap(), &false.into());
        matches!(pruned.unwrap(), PruneOutcome::Done(_))
    }

    /// Simulates a prune that crashes after `steps` renames and deletions.
    pub(crate) fn prune_partially(&self, policy: &str, mut steps: usize) {
        let plan = PrunePlan::find(&self.dir, policy.parse().unwrap(), now()).unwrap();
        for backup in plan.backups.iter().take(steps) {
            fs::rename(&backup.dir, backup.partial_path()).unwrap();
        }
        steps = steps.saturating_sub(plan.backups.len());
        for (path, _) in plan.files.iter().take(steps) {
            fs::remove_file(path).unwrap();
        }
    }

    /// Returns the earliest point in time that the policy `policy` must retain.
    pub(crate) fn cutoff(&self, policy: &str) -> DateTime<Utc> {
        let backups = BackupStore::open(&self.dir).unwrap().backups;
        let intact = backups
            .iter()
            .filter(|backup| backup.first_missing_file().is_none());
        let intact: Vec<_> = intact.map(|backup| backup.manifest.ended).collect();
        let cutoff = policy
            .parse::<RetentionPolicy>()
            .unwrap()
            .cutoff(&intact, now());
        cutoff.unwrap_or(DateTime::<Utc>::MIN_UTC)
    }

    /// Returns the end hours of the remaining backups and the numbers of the remaining archive
    /// files.
    fn remaining(&self) -> (Vec<i64>, Vec<u64>) {
        let backups = BackupStore::open(&self.dir).unwrap().backups.into_iter();
        let hours = backups.map(|backup| backup.manifest.ended.timestamp() / HOUR as i64);
        let names = self.dir.join(ARCHIVE_DIR).read_dir().unwrap().flatten();
        let names = names.filter_map(|entry| entry.file_name().into_string().ok());
        let numbers = names.filter_map(|name| name.strip_prefix("binlog.")?.parse().ok());
        let numbers: BTreeSet<u64> = numbers.collect();
        (hours.collect(), numbers.into_iter().collect())
    }
}

#[test]
fn retains_by_period_and_by_count() {
    for (policy, backups, first) in [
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
        let fixture = HourlyFixture::standard();
        let plan = PrunePlan::find(&fixture.dir, policy.parse().unwrap(), now()).unwrap();
        assert_eq!(
            fixture.remaining(),
            HourlyFixture::standard().remaining(),
            "planning must not delete anything"
        );
        fixture.prune(policy);
        let remaining = (backups.step_by(10).collect(), (first..=21).collect());
        assert_eq!(fixture.remaining(), remaining, "{policy}");
        let deleted = (plan.backups.len(), plan.files.len() as u64);
        assert_eq!(deleted, (10 - remaining.0.len(), first - 1), "{policy}");
    }
}

#[test]
fn makes_room_without_deleting_the_last_good_backup() {
    // Each backup has 4 bytes.
    let fixture = HourlyFixture::new();
    let backups = [10, 20, 30, 40].map(|hour| fixture.add_backup(hour..=hour));
    let keep = |bytes, free| {
        room::count_to_keep(&fixture.dir, bytes..=2 * bytes, free, &false.into()).unwrap()
    };
    assert_eq!(keep(4, 8), None);
    assert_eq!(keep(4, 7), Some(3));
    assert_eq!(keep(4, 0), Some(2));
    assert_eq!(keep(11, 0), Some(1), "only the backup itself fits");
    assert_eq!(keep(12, 0), None, "deleting would not help");

    fs::write(backups[3].join("data/ibdata1"), "rots").unwrap();
    assert_eq!(keep(7, 0), Some(2));
    assert_eq!(keep(11, 0), None);
    for backup in &backups {
        fs::write(backup.join("data/ibdata1"), "rots").unwrap();
    }
    assert_eq!(keep(4, 0), None);
}

#[test]
fn keeps_archive_margin_for_lagging_replica() {
    let fixture = HourlyFixture::standard();
    fixture.add_backup(71..=71);
    fixture.prune("4");
    // A backup from a lagging replica would need the transactions from the hour before this backup.
    assert_eq!(
        fixture.remaining(),
        (vec![71, 80, 90, 100], (14..=21).collect())
    );
}

#[test]
fn keeps_newest_intact_backup() {
    let fixture = HourlyFixture::standard();
    for hour in [80, 90, 100] {
        fs::remove_file(fixture.add_backup(hour..=hour).join("data/ibdata1")).unwrap();
    }
    fixture.prune("1");
    assert_eq!(
        fixture.remaining(),
        (vec![70, 80, 90, 100], (14..=21).collect())
    );

    fs::write(fixture.add_backup(70..=70).join("data/ibdata1"), "row").unwrap();
    fixture.prune("1");
    assert_eq!(
        fixture.remaining().0,
        [70, 80, 90, 100],
        "no backup is intact, so all must be kept"
    );
}

#[test]
fn deletes_nothing_during_restore_or_backup() {
    let fixture = HourlyFixture::standard();
    for dir in [fixture.dir.clone(), fixture.dir.join(ARCHIVE_DIR)] {
        let read_lock = StoreReadLock::acquire([dir.as_path()]);
        let _another = StoreReadLock::acquire([dir.as_path()]);
        drop(read_lock);
        assert!(!fixture.prune("1"));
    }
    let restored = BackupStore::open_locked(|| BackupStore::open(&fixture.dir), None).unwrap();
    assert!(!fixture.prune("1"));
    drop(restored);
    let backup_lock = FileLock::try_acquire(&fixture.dir.join(BACKUP_LOCK_FILE)).unwrap();
    assert!(!fixture.prune("1"));
    assert_eq!(fixture.remaining(), HourlyFixture::standard().remaining());
    drop(backup_lock);
    assert!(fixture.prune("1"));
}

#[test]
fn deletes_only_backups_of_this_cluster() {
    let fixture = HourlyFixture::standard();
    let other = cluster_dir(fixture.dir.parent().unwrap(), "00000000000000cd");
    let copy = |from: &Path, to: &Path| {
        fs::create_dir_all(to.join("data")).unwrap();
        for name in ["data/ibdata1", MANIFEST_FILE] {
            fs::copy(from.join(name), to.join(name)).unwrap();
        }
    };
    let first = fixture.add_backup(10..=10);
    copy(&first, &other.join(first.file_name().unwrap()));
    let text = fs::read_to_string(first.join(MANIFEST_FILE)).unwrap();
    let foreign = fixture.dir.join("backup-1969-12-31T00-00-00Z");
    copy(&first, &foreign);
    fs::write(foreign.join(MANIFEST_FILE), text.replace("ab\"", "cd\"")).unwrap();
    let notes = fixture.dir.join("backup-notes");
    fs::create_dir(&notes).unwrap();
    let linked = fixture.add_backup(20..=20);
    let elsewhere = fixture.dir.join("elsewhere");
    fs::rename(&linked, &elsewhere).unwrap();
    std::os::unix::fs::symlink(&elsewhere, &linked).unwrap();
    fixture.prune("2");
    for kept in [
        &other.join(first.file_name().unwrap()),
        &foreign,
        &notes,
        &linked,
        &elsewhere,
    ] {
        assert!(kept.exists(), "{}", kept.display());
    }
    assert_eq!(
        fixture.remaining(),
        (vec![10, 20, 90, 100], (4..=21).collect())
    );

    let copied = fixture.dir.parent().unwrap().join("copy");
    fs::rename(&fixture.dir, &copied).unwrap();
    assert!(
        prune(&copied, RetentionPolicy::Count(1), &false.into()).is_err(),
        "a directory not named after a cluster must be rejected"
    );
}

#[test]
fn keeps_archive_for_renamed_or_unreadable_backup() {
    let fixture = HourlyFixture::standard();
    fs::rename(
        fixture.add_backup(50..=50),
        fixture.dir.join("backup-before-the-move"),
    )
    .unwrap();
    fixture.prune("2");
    assert_eq!(
        fixture.remaining(),
        (vec![50, 90, 100], (10..=21).collect())
    );

    let later = fixture.add_backup(40..=40).join(MANIFEST_FILE);
    let text = fs::read_to_string(&later).unwrap();
    fs::write(&later, text.replace("\"format\":2", "\"format\":9")).unwrap();
    fs::remove_dir_all(fixture.dir.join("backup-before-the-move")).unwrap();
    fixture.prune("1");
    assert_eq!(fixture.remaining(), (vec![100], (10..=21).collect()));
    assert!(later.exists());
}

#[test]
fn removes_leftovers_of_crashed_prune() {
    let fixture = HourlyFixture::standard();
    let first = fixture.add_backup(10..=10);
    let leftover = first.with_extension("partial");
    fs::rename(&first, &leftover).unwrap();
    fs::remove_file(leftover.join(MANIFEST_FILE)).unwrap();
    fs::remove_file(fixture.dir.join(ARCHIVE_DIR).join("binlog.000001")).unwrap();
    assert!(
        prune(&fixture.dir, RetentionPolicy::Count(4), &true.into()).is_err(),
        "a cancelled prune must fail"
    );
    fixture.prune("4");
    assert!(!leftover.exists());
    assert_eq!(
        fixture.remaining(),
        (vec![70, 80, 90, 100], (14..=21).collect())
    );
}

#[test]
fn unreadable_open_file_is_not_taken_for_a_missing_one() {
    let fixture = HourlyFixture::standard();
    let archive = fixture.dir.join(ARCHIVE_DIR);
    ArchiveCatalog::read_live(&archive).unwrap();
    // Even root cannot read a directory as a file.
    fs::create_dir(archive.join("binlog.000022.open")).unwrap();
    assert!(ArchiveCatalog::read_live(&archive).is_err());
}

#[test]
fn keeps_newest_archive_file_and_updates_index() {
    let fixture = HourlyFixture::standard();
    let archive = fixture.dir.join(ARCHIVE_DIR);
    // Skipping an empty set just saves the catalog.
    record_gap(&archive, &GtidSet::new());
    let original = ArchiveCatalog::read_live(&archive).unwrap();
    let first = fs::read(archive.join("binlog.000013")).unwrap();
    fixture.add_backup(105..=105);
    fixture.add_backup(109..=109);
    fixture.prune("1");
    assert_eq!(
        fixture.remaining().1,
        [21],
        "the newest archive file must be kept"
    );
    let remaining = ArchiveCatalog::read_live(&archive).unwrap();
    assert_eq!(remaining.executed().unwrap(), original.executed().unwrap());
    let index = fs::read_to_string(archive.join("binlog.index")).unwrap();
    assert_eq!(index, "./binlog.000021\n");

    // An operator copies a pruned file back in order to restore an older point in time.
    fs::write(archive.join("binlog.000013"), first).unwrap();
    let found = ArchiveCatalog::read_live(&archive).unwrap().files;
    assert_eq!(
        found,
        [original.files[12].clone(), original.files[20].clone()]
    );
}
