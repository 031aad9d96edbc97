//! Runs the conformance suite on both stores, and tests the behaviour that is specific to each.

mod corruption;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_types::LogIndex;
use tempfile::TempDir;

use crate::suite::{CrashEnvironment, record, records, run, write};
use crate::{Error, LogDisk, LogRead, MemoryDisk, RaftMetadataKey, SledDisk, SledOptions, Write};

struct MemoryEnvironment(MemoryDisk);

impl CrashEnvironment for MemoryEnvironment {
    type Disk = MemoryDisk;

    fn open(&mut self) -> MemoryDisk {
        self.0.reopen()
    }

    fn crash(&mut self, _disk: MemoryDisk, seed: u64) {
        self.0.crash(seed);
    }
}

/// Simulates a process crash for sled: data written to the files survives, and data only in memory
/// is lost.
struct SledEnvironment(TempDir);

impl CrashEnvironment for SledEnvironment {
    type Disk = SledDisk;

    fn open(&mut self) -> SledDisk {
        SledDisk::open(self.0.path(), &SledOptions::default()).unwrap()
    }

    fn crash(&mut self, disk: SledDisk, _seed: u64) {
        let survivor = tempfile::tempdir().unwrap();
        copy_dir(self.0.path(), survivor.path());
        drop(disk);
        self.0 = survivor;
    }
}

fn copy_dir(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            std::fs::create_dir(&to).unwrap();
            copy_dir(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

fn open_sled(dir: &Path) -> Result<SledDisk, Error> {
    SledDisk::open(dir, &SledOptions::default())
}

#[test]
fn memory_disk_passes_conformance_suite() {
    run(256, || MemoryEnvironment(MemoryDisk::new()));
}

#[test]
fn sled_disk_passes_conformance_suite() {
    run(32, || SledEnvironment(tempfile::tempdir().unwrap()));
}

#[test]
fn crash_loses_none_some_or_all_unsynced_writes() {
    let lengths = (0..64).map(|seed| {
        let mut disk = MemoryDisk::new();
        write(&mut disk, [Write::Append(records(1..3, 10))]);
        disk.sync().unwrap();
        let group = [3..6, 6..9].map(|range| Write::Append(records(range, 10)));
        write(&mut disk, group);
        disk.crash(seed);
        assert!(
            disk.write(Vec::new()).is_err(),
            "a handle from before the crash must be invalid"
        );
        disk.reopen().reader().bounds().unwrap().unwrap().1.0
    });
    let lengths: std::collections::BTreeSet<_> = lengths.collect();
    assert!(
        lengths.contains(&2) && lengths.contains(&5) && lengths.contains(&8),
        "{lengths:?}"
    );
    assert!(
        lengths.contains(&6) || lengths.contains(&7),
        "no append was torn: {lengths:?}"
    );
}

#[test]
fn failed_sync_is_final() {
    let mut disk = MemoryDisk::new();
    write(&mut disk, [Write::Append(records(1..3, 10))]);
    disk.fail_next_sync();
    disk.sync().unwrap_err();
    disk.sync().unwrap_err();
    disk.crash(0);
    disk.reopen().sync().unwrap();
}

#[test]
fn failed_write_changes_nothing() {
    let mut disk = MemoryDisk::new();
    disk.fail_next_write();
    disk.write(vec![Write::Append(records(1..3, 10))])
        .unwrap_err();
    assert_eq!(disk.reader().bounds().unwrap(), None);
    disk.set_bytes_max(Some(100));
    disk.write(vec![Write::Append(records(1..3, 60))])
        .unwrap_err();
    write(&mut disk, [Write::Append(records(1..3, 50))]);
}

#[test]
fn rejects_directory_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let first = open_sled(dir.path()).unwrap();
    let error = open_sled(dir.path()).unwrap_err();
    assert!(matches!(error, Error::InUse { .. }), "{error}");
    drop(first);
    open_sled(dir.path()).unwrap();
}

#[test]
fn sled_never_creates_blob_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = open_sled(dir.path()).unwrap();
    for index in 1..80 {
        let append = Write::Append(vec![record(index, 65_520 + (index as usize % 7) * 9_000)]);
        let put = Write::PutAccepted(vec![record(index, 65_000)]);
        write(&mut disk, [append, put]);
    }
    disk.sync().unwrap();
    let blobs = dir.path().join("blobs");
    assert!(!blobs.exists() || std::fs::read_dir(blobs).unwrap().next().is_none());
    std::fs::create_dir_all(dir.path().join("blobs")).unwrap();
    drop(disk);
    std::fs::write(dir.path().join("blobs/1"), b"").unwrap();
    let error = open_sled(dir.path()).unwrap_err();
    assert!(matches!(error, Error::Corrupt { .. }), "{error}");
}

#[test]
fn readers_see_no_gap_during_truncate_and_purge() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = open_sled(dir.path()).unwrap();
    let reader = disk.reader();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reading = scope.spawn(|| {
            let mut reads = 0_u64;
            while !done.load(Ordering::Relaxed) {
                if let Some((first, last)) = reader.bounds().unwrap() {
                    reader.read(first..last.next(), 1 << 20).unwrap();
                    reader
                        .read(LogIndex(last.0.saturating_sub(1))..last.next(), 1 << 20)
                        .unwrap();
                }
                reader.meta(RaftMetadataKey::Snapshot).unwrap();
                reader
                    .read_accepted(LogIndex(0)..LogIndex(u64::MAX), 1 << 20)
                    .unwrap();
                reads += 1;
            }
            reads
        });
        let mut next = 1;
        for round in 0..300 {
            let bytes = [500, 80_000, 3_000][round as usize % 3];
            let snapshot = record(round, [10, 200_000][round as usize % 2]).bytes;
            let writes = vec![
                Write::TruncateFrom(LogIndex(next - round % 3)),
                Write::Append(records(next - round % 3..next + 5, bytes)),
                Write::SetMeta(RaftMetadataKey::Snapshot, snapshot),
                Write::PutAccepted(records(next..next + 5, bytes)),
                Write::PurgeTo(LogIndex(next.saturating_sub(20))),
                Write::PurgeAcceptedTo(LogIndex(next.saturating_sub(20))),
            ];
            next += 5;
            disk.write(writes).unwrap();
            disk.sync().unwrap();
        }
        done.store(true, Ordering::Relaxed);
        assert!(reading.join().unwrap() > 10);
    });
}

#[test]
fn purged_space_is_reused() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = open_sled(dir.path()).unwrap();
    let mut largest = 0;
    for group in 0..600 {
        let from = 1 + group * 8;
        write(&mut disk, [Write::Append(records(from..from + 8, 30_000))]);
        write(
            &mut disk,
            [Write::PurgeTo(LogIndex(from.saturating_sub(80)))],
        );
        disk.sync().unwrap();
        largest = largest.max(disk.reader().disk_bytes().unwrap());
    }
    assert!(
        largest < 100 << 20,
        "the store grew to {largest} bytes, with 2.4 MB live out of 144 MB written"
    );
}

/// Purges like the node's retention does: whenever the log exceeds its limit by 1/64, the excess is
/// removed.
#[test]
#[ignore = "long tier"]
fn disk_usage_stays_below_three_times_retained_size() {
    // Large enough to outweigh the few spare 8 MiB segments that sled always keeps.
    const RETAINED: u64 = 128 << 20;
    const BYTES: u64 = 20_000;
    let dir = tempfile::tempdir().unwrap();
    let mut disk = open_sled(dir.path()).unwrap();
    let (mut first, mut next, mut largest) = (1, 1, 0);
    while next * BYTES < 5 * RETAINED {
        let group = records(next..next + 8, BYTES as usize);
        let index = records(next..next + 8, 40);
        write(&mut disk, [Write::Append(group), Write::PutAccepted(index)]);
        disk.sync().unwrap();
        disk.tidy().unwrap();
        next += 8;
        let excess = ((next - first) * BYTES).saturating_sub(RETAINED);
        if excess > RETAINED / 64 {
            first += excess / BYTES + 1;
            let writes = vec![
                Write::PurgeAcceptedTo(LogIndex(first - 1)),
                Write::PurgeTo(LogIndex(first - 1)),
            ];
            disk.write(writes).unwrap();
        }
        if next % 256 == 1 {
            largest = largest.max(disk.reader().disk_bytes().unwrap());
        }
    }
    let ratio = largest as f64 / RETAINED as f64;
    println!("{RETAINED} bytes retained, peak disk usage {largest} bytes, ratio {ratio:.2}");
    assert!(
        ratio < 3.0,
        "disk usage is {ratio:.2} times the retained size"
    );
}

#[test]
fn detects_copied_but_not_renamed_directory() {
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name);
    assert!(!open_sled(&path("log")).unwrap().is_copy());
    std::fs::create_dir(path("copy")).unwrap();
    copy_dir(&path("log"), &path("copy"));
    std::fs::rename(path("log"), path("renamed")).unwrap();
    assert!(!open_sled(&path("renamed")).unwrap().is_copy());

    assert!(open_sled(&path("copy")).unwrap().is_copy());
    SledDisk::copy_compacted(&path("copy"), &path("compact"), &SledOptions::default()).unwrap();
    for name in ["copy", "compact"] {
        let mut disk = open_sled(&path(name)).unwrap();
        assert!(disk.is_copy(), "{name}");
        disk.make_original().unwrap();
        drop(disk);
        assert!(!open_sled(&path(name)).unwrap().is_copy(), "{name}");
    }
}
