//! Tests of restore planning with gaps, corruption and clock skew in the archive.

use std::fs;

use chrono::DateTime;
use tempfile::TempDir;

use super::*;
use crate::store::manifest::tests::manifest;
use crate::store::testing::{file, gtid, leave_out, set};

fn second(second: i64) -> DateTime<Utc> {
    DateTime::from_timestamp(second, 0).unwrap()
}

/// Creates restore sources with one backup per `(surely, at_most)` pair. Each backup has the
/// transactions up to the first number, may have those up to the second, and ended half a second
/// after the second one committed.
fn sources(archive: &TempDir, backups: &[(u64, u64)]) -> Sources {
    let backups = backups.iter().map(|(surely, at_most)| {
        let mut manifest = manifest(&[]);
        manifest.gtid_set = set(&format!("1-{surely}")).to_string();
        manifest.gtid_set_at_most = set(&format!("1-{at_most}")).to_string();
        manifest.ended = DateTime::from_timestamp_millis(*at_most as i64 * 1000 + 500).unwrap();
        let folder = PathBuf::from(format!("backup-{surely}"));
        Backup { folder, manifest }
    });
    Sources::new(backups.collect(), archive.path().to_owned()).unwrap()
}

/// Creates an archive with one file per entry: its previous GTIDs and its transaction numbers.
fn archive_of(files: &[(GtidSet, &[u64])]) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (number, (before, sequences)) in (1..).zip(files) {
        let (bytes, _) = file(before, sequences.iter().copied());
        fs::write(folder.path().join(format!("binlog.{number:06}")), bytes).unwrap();
    }
    folder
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
fn reached(archive: &TempDir, sequences: &str) {
    let gtid_set = set(sequences);
    let text = format!(r#"{{"at":"1970-01-01T00:00:20Z","gtid_set":"{gtid_set}"}}"#);
    fs::write(archive.path().join("reached.json"), text).unwrap();
}

fn at(seconds: i64) -> Moment {
    Moment::Time(second(seconds))
}

fn plan(sources: &Sources, moment: Moment) -> Plan {
    sources.plan(moment, &false.into()).unwrap()
}

/// Asserts that planning a restore to `moment` fails with an error that contains `why`.
#[track_caller]
fn refused(sources: &Sources, moment: Moment, why: &str) {
    let said = sources.plan(moment, &false.into()).unwrap_err().to_string();
    assert!(said.contains(why), "{moment:?}: {said}");
}

fn last(plan: &Plan) -> Option<Gtid> {
    plan.last.map(|(last, _)| last)
}

#[test]
fn a_moment_is_the_last_backup_before_it_and_what_came_since() {
    let archive = archive();
    let sources = sources(&archive, &[(2, 3), (5, 6)]);
    let names = ["binlog.000001", "binlog.000002"];
    for (moment, backup, sequence, names) in [
        (at(4), "backup-2", 4, &names[..1]),
        (at(6), "backup-2", 6, &names[..]),
        (at(7), "backup-5", 7, &names[1..]),
        (Moment::Gtid(gtid(6)), "backup-2", 6, &names[..]),
        (Moment::Gtid(gtid(8)), "backup-5", 8, &names[1..]),
        (Moment::Latest, "backup-5", 8, &names[1..]),
    ] {
        let plan = plan(&sources, moment);
        assert_eq!(plan.backup.folder, PathBuf::from(backup), "{moment:?}");
        assert_eq!(last(&plan), Some(gtid(sequence)), "{moment:?}");
        let files = plan.files.iter().map(|file| file.path.file_name().unwrap());
        assert_eq!(files.collect::<Vec<_>>(), names, "{moment:?}");
        assert_eq!(plan.faults, [""; 0]);
        let all = set(&format!("1-{sequence}"));
        assert_eq!((&plan.wanted, &plan.at_most), (&all, &all), "{moment:?}");
    }
}

#[test]
fn what_cannot_be_reached_is_refused_with_what_can() {
    let archive = archive();
    let early = sources(&archive, &[(2, 3)]);
    let range = "from 1970-01-01 00:00:04 UTC to 1970-01-01 00:00:08 UTC";
    let too_early = "the oldest backup was taken after the restore target";
    for (moment, why) in [
        (at(3), too_early),
        (Moment::Gtid(gtid(2)), too_early),
        (at(9), "the archive has a gap before the requested time"),
        // This transaction is after the gap.
        (Moment::Gtid(gtid(12)), "is not in the archive"),
    ] {
        refused(&early, moment, why);
        refused(&early, moment, range);
    }
    let later = sources(&archive, &[(2, 3), (10, 10)]);
    assert_eq!(last(&plan(&later, at(12))), Some(gtid(12)));
    let ranges = "00:00:08 UTC, and from 1970-01-01 00:00:11 UTC";
    refused(&later, at(9), ranges);
}

#[test]
fn a_gap_is_one_before_anything_came_behind_it() {
    let archive = archive_of(&[(GtidSet::new(), &[1, 2, 3, 4])]);
    // Nothing was committed after second 4.
    reached(&archive, "1-4");
    let whole = sources(&archive, &[(2, 2)]);
    assert_eq!(last(&plan(&whole, at(15))), Some(gtid(4)));

    // Transactions 5 to 7 were purged before they were archived, but a backup has them.
    leave_out(archive.path(), &set("1-7"));
    reached(&archive, "1-7");
    let before = sources(&archive, &[(2, 2)]);
    refused(&before, at(15), "has a gap before the requested time");
    let behind = sources(&archive, &[(2, 2), (7, 9)]);
    assert_eq!(last(&plan(&behind, at(15))), None);
}

#[test]
fn a_copy_that_lacks_the_end_promises_nothing_behind_it() {
    let archive = archive();
    // The watermark was copied after the files, when the archive had already grown.
    reached(&archive, "1-13");
    let sources = sources(&archive, &[(10, 10)]);
    assert_eq!(last(&plan(&sources, at(12))), Some(gtid(12)));
    refused(&sources, at(13), "does not reach the requested time yet");
}

#[test]
fn an_end_that_the_archive_lost_is_no_end() {
    let archive = archive();
    let (mut bytes, _) = file(&set("1-12"), 13..=16);
    let wrong = bytes.len() - 30;
    bytes[wrong] ^= 1;
    fs::write(archive.path().join("binlog.000004.open"), bytes).unwrap();
    let plan = |sequences| {
        reached(&archive, sequences);
        plan(&sources(&archive, &[(10, 10)]), Moment::Latest)
    };
    // Transaction 16 is not in the watermark, so it may still be in the process of being written.
    assert_eq!(plan("1-15").faults, [""; 0]);
    let lost = plan("1-16");
    assert_eq!(lost.faults.len(), 1);
    for part in ["binlog.000004.open is corrupt", &set("16").to_string()] {
        assert!(lost.faults[0].contains(part), "{:?}", lost.faults);
    }
    assert_eq!(way_out(&lost), at(15));
}

/// Returns the restore target that the plan's advice suggests.
fn way_out(plan: &Plan) -> Moment {
    let text = plan.way_out.as_ref().expect("the plan must have advice");
    let at = text.split('"').nth(1).expect("the advice must contain a quoted time");
    Moment::parse(at).expect("the suggested time must be valid for --at").0
}

#[test]
fn one_wrong_byte_costs_no_moment_before_it() {
    let archive = archive();
    let second_file = archive.path().join("binlog.000002");
    let (whole, ends) = file(&set("1-4"), 5..=8);
    // Skipping an empty set just saves the catalog.
    leave_out(archive.path(), &GtidSet::new());
    let of_backups = [(2, 2), (6, 6)].map(|backup| sources(&archive, &[backup]));
    for wrong in (0..whole.len()).step_by(7) {
        let mut bytes = whole.clone();
        bytes[wrong] ^= 1;
        fs::write(&second_file, bytes).unwrap();
        for (sources, has) in of_backups.iter().zip([2, 6]) {
            let plan = |moment| plan(sources, moment);
            for last in has + 1..=8 {
                let until = second(last as i64);
                let all = set(&format!("1-{last}"));
                let is_before = last < 5 || ends[last as usize - 4] <= wrong;
                for moment in [Moment::Gtid(gtid(last)), Moment::Time(until)] {
                    let made = plan(moment);
                    if made.faults.is_empty() {
                        assert_eq!(made.wanted, all, "byte {wrong}, {moment:?}");
                        continue;
                    }
                    assert!(!is_before, "byte {wrong}, {moment:?}: {:?}", made.faults);
                    let before = plan(way_out(&made));
                    assert_eq!(before.faults, [""; 0], "byte {wrong}, {moment:?}");
                }
            }
        }
    }
}

#[test]
fn the_moment_before_damage_is_the_last_one() {
    let archive = archive();
    leave_out(archive.path(), &GtidSet::new());
    let (mut bytes, ends) = file(&set("1-4"), 5..=8);
    let sources = sources(&archive, &[(2, 2)]);
    bytes[ends[3] - 10] ^= 1;
    fs::write(archive.path().join("binlog.000002"), bytes).unwrap();
    let latest = plan(&sources, Moment::Latest);
    assert_eq!(way_out(&latest), Moment::Time(second(7) - MOMENT));
    // This backup already contains the corrupt transaction.
    let later = self::sources(&archive, &[(7, 7)]);
    let plan = plan(&later, Moment::Gtid(gtid(8)));
    assert_eq!((plan.faults, plan.wanted), (Vec::new(), set("1-8")));
}

#[test]
fn a_backup_in_a_gap_gives_its_own_moment() {
    let archive = archive();
    let sources = sources(&archive, &[(2, 3), (9, 9)]);
    let range = sources.range().unwrap();
    assert!(
        range.contains("and a backup alone can be restored with `--at` \"1970-01-01 00:00:09.500 UTC\""),
        "{range}"
    );
    let at = |ms| Moment::Time(DateTime::from_timestamp_millis(ms).unwrap());
    let own = plan(&sources, at(9500));
    assert_eq!(own.backup.folder, PathBuf::from("backup-9"));
    assert_eq!((own.files, own.wanted), (Vec::new(), set("1-9")));
    for ms in [9000, 9499, 9501, 10_000] {
        refused(&sources, at(ms), "has a gap before");
    }
}

#[test]
fn every_missing_and_damaged_file_is_named() {
    let archive = archive();
    let sources = sources(&archive, &[(2, 2)]);
    fs::remove_file(archive.path().join("binlog.000001")).unwrap();
    let second = archive.path().join("binlog.000002");
    let mut bytes = fs::read(&second).unwrap();
    let middle = bytes.len() - 100;
    bytes[middle] ^= 1;
    fs::write(&second, bytes).unwrap();
    let faults = plan(&sources, Moment::Latest).faults;
    assert_eq!(faults.len(), 2, "{faults:?}");
    assert!(
        faults[0].ends_with("binlog.000001 is missing"),
        "{faults:?}"
    );
    assert!(faults[1].contains("binlog.000002 is corrupt"), "{faults:?}");
}

#[test]
fn a_transaction_in_the_backup_ends_nothing_though_its_clock_was_ahead() {
    let folder = archive_of(&[(GtidSet::new(), &[1, 2, 3, 4, 5, 6, 7, 8, 9])]);
    let mut sources = sources(&folder, &[(5, 5)]);
    sources.backups[0].manifest.ended = second(2);
    assert_eq!(last(&plan(&sources, at(4))), Some(gtid(5)));
}

/// The primary's clock was ahead for two transactions (90 and 91).
#[test]
fn a_transaction_counts_with_the_earliest_time_behind_it() {
    let folder = archive_of(&[
        (GtidSet::new(), &[1, 2, 90, 3]),
        (set("1-3:90"), &[91, 4, 5]),
    ]);
    let sources = sources(&folder, &[(1, 1)]);
    for (seconds, has) in [(2, "1-2"), (3, "1-3:90"), (4, "1-4:90-91")] {
        assert_eq!(plan(&sources, at(seconds)).wanted, set(has), "{seconds}");
    }
}
