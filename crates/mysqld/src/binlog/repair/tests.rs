//! Tests that a repair survives a crash at each of its steps, and sample binlogs for the other unit
//! tests.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_binlog::build::{EventBuilder, InMemoryBinlogFileBuilder};

use super::*;
use crate::binlog::files::LocalBinlogs;
use crate::binlog::scan_summary::load_valid_summary;

/// An accepted index that contains every GTID up to the given sequence number, for any source.
pub(crate) struct AcceptedUpTo(pub(crate) u64);

impl AcceptedIndex for AcceptedUpTo {
    fn is_accepted(&self, gtid: &Gtid) -> bool {
        gtid.sequence <= self.0
    }

    fn checksum(&self, _: &Gtid) -> Option<u32> {
        None
    }
}

/// The point within a repair step at which the simulated crash happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CrashPoint {
    Before,
    /// Halfway through the step, leaving partly written files.
    During,
    After,
}

/// Binlog files that simulate a crash during a chosen modifying step.
struct CrashingBinlogs {
    files: LocalBinlogs,
    steps: AtomicUsize,
    crash_step: usize,
    crash_point: CrashPoint,
}

impl CrashingBinlogs {
    fn new(files: LocalBinlogs, crash_step: usize, crash_point: CrashPoint) -> Self {
        Self {
            files,
            steps: AtomicUsize::new(0),
            crash_step,
            crash_point,
        }
    }

    fn step(
        &self,
        complete: impl FnOnce() -> io::Result<()>,
        partial: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let step = self.steps.fetch_add(1, Ordering::Relaxed) + 1;
        let killed = || Err(io::Error::other("killed"));
        match self.crash_point {
            _ if step < self.crash_step => complete(),
            _ if step > self.crash_step => killed(),
            CrashPoint::Before => killed(),
            CrashPoint::During => partial().and_then(|()| killed()),
            CrashPoint::After => complete().and_then(|()| killed()),
        }
    }
}

impl BinlogFiles for CrashingBinlogs {
    type File = std::fs::File;

    fn list(&self) -> io::Result<Vec<String>> {
        self.files.list()
    }

    fn open(&self, file: &str) -> io::Result<Self::File> {
        self.files.open(file)
    }

    fn length(&self, file: &str) -> io::Result<u64> {
        self.files.length(file)
    }

    fn read_scan_summary(&self) -> io::Result<Option<String>> {
        self.files.read_scan_summary()
    }

    fn write_scan_summary(&self, last: &str, text: &str) -> io::Result<()> {
        let new = self.files.datadir.join("quorate.judged.new");
        self.step(
            || self.files.write_scan_summary(last, text),
            || std::fs::write(new, &text[..text.len() / 2]),
        )
    }

    fn save_discarded(&self, label: &str, file: &str, range: Range<u64>) -> io::Result<()> {
        let half = range.start..(range.start + range.end) / 2;
        self.step(
            || self.files.save_discarded(label, file, range),
            || self.files.save_discarded(label, file, half),
        )
    }

    fn describe_discarded(&self, label: &str, text: &str) -> io::Result<()> {
        let file = self.files.discarded_dir.join(label).join("repair.txt.new");
        self.step(
            || self.files.describe_discarded(label, text),
            || {
                std::fs::create_dir_all(self.files.discarded_dir.join(label))?;
                std::fs::write(file, "half")
            },
        )
    }

    fn create_empty(&self, file: &str) -> io::Result<()> {
        let path = self.files.datadir.join(file);
        self.step(
            || self.files.create_empty(file),
            || std::fs::write(path, b"\xfebin"),
        )
    }

    /// The real implementation replaces the index first, and then removes the files one by one.
    fn keep_only(&self, file: &str) -> io::Result<()> {
        let partial = || {
            let dir = &self.files.datadir;
            let first = self.files.list()?.swap_remove(0);
            let bytes = std::fs::read(dir.join(&first))?;
            self.files.keep_only(file)?;
            // Simulate an old file that was not removed yet.
            std::fs::write(dir.join(first), bytes)
        };
        self.step(|| self.files.keep_only(file), partial)
    }
}

pub(crate) fn gtid(sequence: u64) -> Gtid {
    format!("30b06607-e52b-11f1-b1db-02fc00000001:{sequence}")
        .parse()
        .unwrap()
}

/// Returns the GTIDs of the test server's first `count` transactions.
pub(crate) fn first_gtids(count: u64) -> GtidSet {
    (1..=count).map(gtid).collect()
}

/// Creates three binlog files with two transactions each. The last transaction is truncated.
pub(crate) fn create_sample_binlogs(dir: &Path) -> LocalBinlogs {
    let files = LocalBinlogs::new(dir.join("mysql"), dir.join("cut"));
    std::fs::create_dir(&files.datadir).unwrap();
    let events = EventBuilder::new(1);
    let mut index = String::new();
    for number in 1..=3 {
        let mut file = InMemoryBinlogFileBuilder::new(events, &first_gtids(number * 2 - 2));
        for sequence in [number * 2 - 1, number * 2] {
            file.extend(&events.insert(gtid(sequence), 1, sequence, &[0, 1, 0, 0, 0, 1, b'x']));
        }
        let mut bytes = file.into_bytes();
        if number == 3 {
            bytes.truncate(bytes.len() - 5);
        }
        let name = format!("binlog.00000{number}");
        std::fs::write(files.datadir.join(&name), bytes).unwrap();
        index.push_str(&format!("./{name}\n"));
    }
    std::fs::write(files.datadir.join("binlog.index"), index).unwrap();
    files
}

/// Returns the contents of all files under a directory, by relative path.
fn contents(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut contents = BTreeMap::new();
    let Ok(entries) = std::fs::read_dir(dir) else {
        return contents;
    };
    for entry in entries {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() {
            for (inner, bytes) in self::contents(&path) {
                contents.insert(format!("{name}/{inner}"), bytes);
            }
        } else {
            contents.insert(name, std::fs::read(&path).unwrap());
        }
    }
    contents
}

#[test]
fn retry_after_crash_at_any_step_preserves_tail() {
    let dir = tempfile::tempdir().unwrap();
    let files = create_sample_binlogs(dir.path());
    let original = contents(&files.datadir);
    let no_crash = CrashingBinlogs::new(files.clone(), usize::MAX, CrashPoint::Before);
    analyze_and_reset(
        &no_crash,
        "1",
        &AcceptedUpTo(1),
        BinlogScanCheckpoint::default(),
    )
    .unwrap();
    let steps = no_crash.steps.into_inner();
    assert_eq!(
        steps, 7,
        "expected steps: describe, save three files, create empty file, save summary, remove old files"
    );
    assert_eq!(files.list().unwrap(), ["binlog.000004"]);
    let saved: Vec<Vec<u8>> = contents(&files.discarded_dir)
        .into_iter()
        .filter(|(name, _)| !name.ends_with("repair.txt"))
        .map(|(_, bytes)| bytes)
        .collect();
    assert_eq!(saved.len(), 3);
    assert!(original["binlog.000001"].ends_with(&saved[0]));
    assert_eq!(saved[2], original["binlog.000003"]);

    for crash_step in 1..=steps {
        for crash_point in [CrashPoint::Before, CrashPoint::During, CrashPoint::After] {
            let dir = tempfile::tempdir().unwrap();
            let files = create_sample_binlogs(dir.path());
            let crashing = CrashingBinlogs::new(files.clone(), crash_step, crash_point);
            let killed = analyze_and_reset(
                &crashing,
                "1",
                &AcceptedUpTo(1),
                BinlogScanCheckpoint::default(),
            );
            assert!(killed.is_err(), "{crash_step} {crash_point:?}");
            // The next start of the node uses a different label.
            let summary = || load_valid_summary(&files, &first_gtids(1)).unwrap();
            let second = analyze_and_reset(&files, "2", &AcceptedUpTo(1), summary()).unwrap();
            assert!(
                matches!(second, BinlogRepairOutcome::MayStart(_)),
                "{second:?}"
            );
            let listed = files.list().unwrap();
            let remaining = contents(&files.datadir);
            assert_eq!(listed.len(), 1, "{crash_step} {crash_point:?}");
            assert_eq!(
                remaining.into_keys().collect::<Vec<_>>(),
                [listed[0].as_str(), "binlog.index", "quorate.judged"],
                "{crash_step} {crash_point:?}"
            );
            let copies: Vec<Vec<u8>> = contents(&files.discarded_dir).into_values().collect();
            for bytes in &saved {
                assert!(
                    copies.contains(bytes),
                    "{crash_step} {crash_point:?}: a copy of discarded \
                     transactions is missing"
                );
            }
            let third = analyze_and_reset(&files, "3", &AcceptedUpTo(1), summary()).unwrap();
            let nothing = BinlogRepairOutcome::MayStart(BinlogRepairReport::default());
            assert_eq!(third, nothing, "{crash_step} {crash_point:?}");
        }
    }
}

#[test]
fn reports_the_writes_that_were_not_discarded() {
    let dir = tempfile::tempdir().unwrap();
    let files = create_sample_binlogs(dir.path());
    let previous = BinlogScanCheckpoint::default();
    let outcome = analyze_and_reset(&files, "1", &AcceptedUpTo(1), previous).unwrap();
    let BinlogRepairOutcome::MayStart(report) = &outcome else {
        panic!("{outcome:?}");
    };
    assert_eq!(report.logged_writes, GtidSet::from_iter([gtid(1)]));
}

#[test]
fn leaves_binlog_unchanged_if_clone_is_required() {
    let dir = tempfile::tempdir().unwrap();
    let files = create_sample_binlogs(dir.path());
    let before = contents(dir.path());
    struct ChecksumMismatch;
    impl AcceptedIndex for ChecksumMismatch {
        fn is_accepted(&self, _: &Gtid) -> bool {
            true
        }

        fn checksum(&self, gtid: &Gtid) -> Option<u32> {
            (gtid.sequence == 3).then_some(7)
        }
    }
    let outcome = analyze_and_reset(
        &files,
        "1",
        &ChecksumMismatch,
        BinlogScanCheckpoint::default(),
    )
    .unwrap();
    assert!(
        matches!(outcome, BinlogRepairOutcome::MustClone(_)),
        "{outcome:?}"
    );
    assert_eq!(contents(dir.path()), before);
}

#[test]
fn rejects_encrypted_binlog_with_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let files = create_sample_binlogs(dir.path());
    let path = files.datadir.join("binlog.000002");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[0] = 0xfd;
    std::fs::write(&path, bytes).unwrap();
    let before = contents(dir.path());
    let error = analyze_and_reset(
        &files,
        "1",
        &AcceptedUpTo(1),
        BinlogScanCheckpoint::default(),
    )
    .unwrap_err();
    let RepairError::Scan { file, source } = &error else {
        panic!("{error:?}");
    };
    assert_eq!(file, "binlog.000002");
    assert!(source.to_string().contains("binlog_encryption=OFF"));
    assert_eq!(contents(dir.path()), before);
}
