//! Tests of restore planning with gaps, corruption and clock skew in the archive.

use std::fs;

use chrono::DateTime;
use tempfile::TempDir;

use super::*;
use crate::store::manifest::tests::manifest;
use crate::store::testing::{binlog_file, gtid, record_gap, set};

fn second(second: i64) -> DateTime<Utc> {
    DateTime::from_timestamp(second, 0).unwrap()
}

/// Creates restore sources with one backup per `(surely, at_most)` pair. Each backup has the
/// transactions up to the first number, may have those up to the second, and ended half a second
/// after the second one committed.
fn sources(archive: &TempDir, backups: &[(u64, u64)]) -> BackupsAndBinlogArchive {
    let backups = backups.iter().map(|(in_backup, at_most)| {
        let mut manifest = manifest(&[]);
        manifest.gtid_set = set(&format!("1-{in_backup}")).to_string();
        manifest.gtid_set_at_most = set(&format!("1-{at_most}")).to_string();
        manifest.ended = DateTime::from_timestamp_millis(*at_most as i64 * 1000 + 500).unwrap();
        let dir = PathBuf::from(format!("backup-{in_backup}"));
        StoredBackup { dir, manifest }
    });
    BackupsAndBinlogArchive::new(backups.collect(), archive.path().to_owned()).unwrap()
}

/// Creates an archive with one file per entry: its previous GTIDs and its transaction numbers.
fn archive_of(files: &[(GtidSet, &[u64])]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (number, (before, sequences)) in (1..).zip(files) {
        let (bytes, _) = binlog_file(before, sequences.iter().copied());
        fs::write(dir.path().join(format!("binlog.{number:06}")), bytes).unwrap();
    }
    dir
}

/// Creates an archive whose files have transactions 1 to 4, 5 to 8 and, after a gap, 11 to 12.
fn archive() -> TempDir {
    archive_of(&[
        (GtidSet::new(), &[1, 2, 3, 4]),
        (set("1-4"), &[5, 6, 7, 8]),
        (set("1-10"), &[11, 12]),
    ])
}

/// Writes a watermark which records that the archive had these transactions at second 20.
fn write_watermark(archive: &TempDir, sequences: &str) {
    let gtid_set = set(sequences);
    let text = format!(r#"{{"at":"1970-01-01T00:00:20Z","gtid_set":"{gtid_set}"}}"#);
    fs::write(archive.path().join("reached.json"), text).unwrap();
}

fn at(seconds: i64) -> RestoreTarget {
    RestoreTarget::Time(second(seconds))
}

fn plan(sources: &BackupsAndBinlogArchive, target: RestoreTarget) -> RestorePlan {
    sources.plan(target, &false.into()).unwrap()
}

/// Asserts that planning a restore to `target` fails with an error that contains `expected`.
#[track_caller]
fn assert_rejected(sources: &BackupsAndBinlogArchive, target: RestoreTarget, expected: &str) {
    let error = sources.plan(target, &false.into()).unwrap_err().to_string();
    assert!(error.contains(expected), "{target:?}: {error}");
}

fn last_gtid(plan: &RestorePlan) -> Option<Gtid> {
    plan.last_transaction.map(|(last, _)| last)
}

#[test]
fn selects_newest_backup_before_target_and_later_files() {
    let archive = archive();
    let sources = sources(&archive, &[(2, 3), (5, 6)]);
    let names = ["binlog.000001", "binlog.000002"];
    for (target, backup, sequence, names) in [
        (at(4), "backup-2", 4, &names[..1]),
        (at(6), "backup-2", 6, &names[..]),
        (at(7), "backup-5", 7, &names[1..]),
        (RestoreTarget::Gtid(gtid(6)), "backup-2", 6, &names[..]),
        (RestoreTarget::Gtid(gtid(8)), "backup-5", 8, &names[1..]),
        (RestoreTarget::Latest, "backup-5", 8, &names[1..]),
    ] {
        let plan = plan(&sources, target);
        assert_eq!(plan.backup.dir, PathBuf::from(backup), "{target:?}");
        assert_eq!(last_gtid(&plan), Some(gtid(sequence)), "{target:?}");
        let files = plan.files.iter().map(|file| file.path.file_name().unwrap());
        assert_eq!(files.collect::<Vec<_>>(), names, "{target:?}");
        assert_eq!(plan.problems, [""; 0]);
        let all = set(&format!("1-{sequence}"));
        assert_eq!(
            (&plan.required_gtids, &plan.allowed_gtids),
            (&all, &all),
            "{target:?}"
        );
    }
}

#[test]
fn rejects_unreachable_target_and_lists_ranges() {
    let archive = archive();
    let early = sources(&archive, &[(2, 3)]);
    let range = "from 1970-01-01 00:00:04 UTC to 1970-01-01 00:00:08 UTC";
    let too_early = "the oldest backup was taken after the restore target";
    for (target, expected) in [
        (at(3), too_early),
        (RestoreTarget::Gtid(gtid(2)), too_early),
        (at(9), "the archive has a gap before the requested time"),
        // This transaction is after the gap.
        (RestoreTarget::Gtid(gtid(12)), "is not in the archive"),
    ] {
        assert_rejected(&early, target, expected);
        assert_rejected(&early, target, range);
    }
    let later = sources(&archive, &[(2, 3), (10, 10)]);
    assert_eq!(last_gtid(&plan(&later, at(12))), Some(gtid(12)));
    let ranges = "00:00:08 UTC, and from 1970-01-01 00:00:11 UTC";
    assert_rejected(&later, at(9), ranges);
}

#[test]
fn detects_gap_with_no_file_after_it() {
    let archive = archive_of(&[(GtidSet::new(), &[1, 2, 3, 4])]);
    // Nothing was committed after second 4.
    write_watermark(&archive, "1-4");
    let complete = sources(&archive, &[(2, 2)]);
    assert_eq!(last_gtid(&plan(&complete, at(15))), Some(gtid(4)));

    // Transactions 5 to 7 were purged before they were archived, but a backup has them.
    record_gap(archive.path(), &set("1-7"));
    write_watermark(&archive, "1-7");
    let before = sources(&archive, &[(2, 2)]);
    assert_rejected(&before, at(15), "has a gap before the requested time");
    let after_gap = sources(&archive, &[(2, 2), (7, 9)]);
    assert_eq!(last_gtid(&plan(&after_gap, at(15))), None);
}

#[test]
fn ignores_watermark_ahead_of_copied_files() {
    let archive = archive();
    // The watermark was copied after the files, when the archive had already grown.
    write_watermark(&archive, "1-13");
    let sources = sources(&archive, &[(10, 10)]);
    assert_eq!(last_gtid(&plan(&sources, at(12))), Some(gtid(12)));
    assert_rejected(&sources, at(13), "does not reach the requested time yet");
}

#[test]
fn reports_corrupt_tail_covered_by_watermark() {
    let archive = archive();
    let (mut bytes, _) = binlog_file(&set("1-12"), 13..=16);
    let corrupt_at = bytes.len() - 30;
    bytes[corrupt_at] ^= 1;
    fs::write(archive.path().join("binlog.000004.open"), bytes).unwrap();
    let plan = |sequences| {
        write_watermark(&archive, sequences);
        plan(&sources(&archive, &[(10, 10)]), RestoreTarget::Latest)
    };
    // Transaction 16 is not in the watermark, so it may still be in the process of being written.
    assert_eq!(plan("1-15").problems, [""; 0]);
    let lost = plan("1-16");
    assert_eq!(lost.problems.len(), 1);
    for part in ["binlog.000004.open is corrupt", &set("16").to_string()] {
        assert!(lost.problems[0].contains(part), "{:?}", lost.problems);
    }
    assert_eq!(suggested_target(&lost), at(15));
}

/// Returns the restore target that the plan's advice suggests.
fn suggested_target(plan: &RestorePlan) -> RestoreTarget {
    let text = plan.advice.as_ref().expect("the plan must have advice");
    let at = text
        .split('"')
        .nth(1)
        .expect("the advice must contain a quoted time");
    RestoreTarget::parse(at)
        .expect("the suggested time must be valid for --at")
        .0
}

#[test]
fn corrupt_byte_does_not_affect_earlier_targets() {
    let archive = archive();
    let second_file = archive.path().join("binlog.000002");
    let (intact, ends) = binlog_file(&set("1-4"), 5..=8);
    // Skipping an empty set just saves the catalog.
    record_gap(archive.path(), &GtidSet::new());
    let of_backups = [(2, 2), (6, 6)].map(|backup| sources(&archive, &[backup]));
    for corrupt_at in (0..intact.len()).step_by(7) {
        let mut bytes = intact.clone();
        bytes[corrupt_at] ^= 1;
        fs::write(&second_file, bytes).unwrap();
        for (sources, has) in of_backups.iter().zip([2, 6]) {
            let plan = |target| plan(sources, target);
            for last in has + 1..=8 {
                let until = second(last as i64);
                let all = set(&format!("1-{last}"));
                let is_before = last < 5 || ends[last as usize - 4] <= corrupt_at;
                for target in [RestoreTarget::Gtid(gtid(last)), RestoreTarget::Time(until)] {
                    let planned = plan(target);
                    if planned.problems.is_empty() {
                        assert_eq!(planned.required_gtids, all, "byte {corrupt_at}, {target:?}");
                        continue;
                    }
                    assert!(
                        !is_before,
                        "byte {corrupt_at}, {target:?}: {:?}",
                        planned.problems
                    );
                    let before = plan(suggested_target(&planned));
                    assert_eq!(before.problems, [""; 0], "byte {corrupt_at}, {target:?}");
                }
            }
        }
    }
}

#[test]
fn suggests_last_time_before_corruption() {
    let archive = archive();
    record_gap(archive.path(), &GtidSet::new());
    let (mut bytes, ends) = binlog_file(&set("1-4"), 5..=8);
    let sources = sources(&archive, &[(2, 2)]);
    bytes[ends[3] - 10] ^= 1;
    fs::write(archive.path().join("binlog.000002"), bytes).unwrap();
    let latest = plan(&sources, RestoreTarget::Latest);
    assert_eq!(
        suggested_target(&latest),
        RestoreTarget::Time(second(7) - TIME_RESOLUTION)
    );
    // This backup already contains the corrupt transaction.
    let later = self::sources(&archive, &[(7, 7)]);
    let plan = plan(&later, RestoreTarget::Gtid(gtid(8)));
    assert_eq!(
        (plan.problems, plan.required_gtids),
        (Vec::new(), set("1-8"))
    );
}

#[test]
fn backup_in_gap_restores_its_own_end_time() {
    let archive = archive();
    let sources = sources(&archive, &[(2, 3), (9, 9)]);
    let range = sources.describe_ranges().unwrap();
    assert!(
        range.contains(
            "and a backup alone can be restored with `--at` \"1970-01-01 00:00:09.500 UTC\""
        ),
        "{range}"
    );
    let at = |ms| RestoreTarget::Time(DateTime::from_timestamp_millis(ms).unwrap());
    let backup_only = plan(&sources, at(9500));
    assert_eq!(backup_only.backup.dir, PathBuf::from("backup-9"));
    assert_eq!(
        (backup_only.files, backup_only.required_gtids),
        (Vec::new(), set("1-9"))
    );
    for ms in [9000, 9499, 9501, 10_000] {
        assert_rejected(&sources, at(ms), "has a gap before");
    }
}

#[test]
fn reports_every_missing_and_corrupt_file() {
    let archive = archive();
    let sources = sources(&archive, &[(2, 2)]);
    fs::remove_file(archive.path().join("binlog.000001")).unwrap();
    let second = archive.path().join("binlog.000002");
    let mut bytes = fs::read(&second).unwrap();
    let middle = bytes.len() - 100;
    bytes[middle] ^= 1;
    fs::write(&second, bytes).unwrap();
    let problems = plan(&sources, RestoreTarget::Latest).problems;
    assert_eq!(problems.len(), 2, "{problems:?}");
    assert!(
        problems[0].ends_with("binlog.000001 is missing"),
        "{problems:?}"
    );
    assert!(
        problems[1].contains("binlog.000002 is corrupt"),
        "{problems:?}"
    );
}

#[test]
fn includes_backup_transactions_with_later_timestamps() {
    let dir = archive_of(&[(GtidSet::new(), &[1, 2, 3, 4, 5, 6, 7, 8, 9])]);
    let mut sources = sources(&dir, &[(5, 5)]);
    sources.backups[0].manifest.ended = second(2);
    assert_eq!(last_gtid(&plan(&sources, at(4))), Some(gtid(5)));
}

/// The primary's clock was ahead for two transactions (90 and 91).
#[test]
fn uses_earliest_later_commit_time_under_clock_skew() {
    let dir = archive_of(&[
        (GtidSet::new(), &[1, 2, 90, 3]),
        (set("1-3:90"), &[91, 4, 5]),
    ]);
    let sources = sources(&dir, &[(1, 1)]);
    for (seconds, has) in [(2, "1-2"), (3, "1-3:90"), (4, "1-4:90-91")] {
        assert_eq!(
            plan(&sources, at(seconds)).required_gtids,
            set(has),
            "{seconds}"
        );
    }
}
