//! Tests of the background flush. They stall it by locking the store.

use std::sync::mpsc;
use std::time::Duration;

use quorate_types::LogIndex;

use super::*;
use crate::LogRead;
use crate::suite::records;

const RECORD_BYTES: usize = 32 << 10;

fn commit(disk: &mut SledDisk, index: u64) {
    let append = Write::Append(records(index..index + 1, RECORD_BYTES));
    disk.write(vec![append]).unwrap();
    disk.sync().unwrap();
    disk.tidy().unwrap();
}

fn assert_has_records(disk: &SledDisk, last: u64) {
    let found = disk
        .reader()
        .read(LogIndex(1)..LogIndex(u64::MAX), usize::MAX);
    assert!(found.unwrap() == records(1..last + 1, RECORD_BYTES));
}

#[test]
fn syncs_complete_while_sled_is_stalled() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = SledDisk::open(dir.path(), &SledOptions::default()).unwrap();
    let (store, (done_tx, done)) = (disk.store.shared(), mpsc::channel());
    let stall = store.lock();
    let last = 5 * FLUSH_THRESHOLD_BYTES / RECORD_BYTES as u64;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            (1..=last).for_each(|index| commit(&mut disk, index));
            done_tx.send(()).unwrap();
        });
        let result = done.recv_timeout(Duration::from_secs(60));
        drop(stall);
        result.expect("a sync waited for sled");
    });
    drop(store);
    assert_has_records(&disk, last);
    drop(disk);
    let disk = SledDisk::open(dir.path(), &SledOptions::default()).unwrap();
    assert_has_records(&disk, last);
}

#[test]
fn readers_miss_nothing_while_the_journal_is_reused() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = SledDisk::open(dir.path(), &SledOptions::default()).unwrap();
    let reader = disk.reader();
    for index in 1..=800_u64 {
        commit(&mut disk, index);
        let first = index.saturating_sub(50).max(1);
        let found = reader.read(LogIndex(first)..LogIndex(index + 1), usize::MAX);
        assert_eq!(found.unwrap().len() as u64, index + 1 - first);
    }
    drop((reader, disk));
    let disk = SledDisk::open(dir.path(), &SledOptions::default()).unwrap();
    assert_has_records(&disk, 800);
}

#[test]
fn sled_writes_a_bulk_load_about_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = SledDisk::open(dir.path(), &SledOptions::default()).unwrap();
    // This fits into one segment, so sled reuses no space, and the size of its file is the amount written.
    let (groups, count) = (3, 48);
    for first in (1..).step_by(count as usize).take(groups as usize) {
        disk.write(vec![Write::Append(records(
            first..first + count,
            RECORD_BYTES,
        ))])
        .unwrap();
        disk.sync().unwrap();
    }
    let written = dir.path().join("db").metadata().unwrap().len();
    let factor = written as f64 / (groups * count * RECORD_BYTES as u64) as f64;
    assert!((1.0..1.4).contains(&factor), "{factor}");
    assert_has_records(&disk, groups * count);
}

#[test]
fn recovery_drops_the_placeholders_of_a_failed_insert() {
    let dir = tempfile::tempdir().unwrap();
    let db = sled::open(dir.path()).unwrap();
    let mut file =
        data_file::DataFile::open(db.clone(), dir.path(), &SledOptions::default()).unwrap();
    let log = super::records::LogRecordTree::new((*db).clone(), true);
    log.insert(&records(1..4, RECORD_BYTES), &mut file).unwrap();
    for (index, piece) in [(3, 1), (3, 2), (4, 0)] {
        db.insert(
            frame::record_key(LogIndex(index), piece),
            large_values::PLACEHOLDER,
        )
        .unwrap();
    }
    log.drop_partial_tail(&mut file).unwrap();
    assert_eq!(
        log.bounds(LogIndex(0)).unwrap(),
        Some((LogIndex(1), LogIndex(2)))
    );
}

#[test]
fn large_writes_are_synced_once_per_segment() {
    const SEGMENT: i64 = data_file::SEGMENT_BYTES as i64;
    let dir = tempfile::tempdir().unwrap();
    let mut disk = SledDisk::open(dir.path(), &SledOptions::default()).unwrap();
    for (case, write) in [
        ("append", Write::Append(records(1..1500, RECORD_BYTES))),
        ("purge", Write::PurgeTo(LogIndex(1499))),
        ("index", Write::PutAccepted(records(1..20_000, 500))),
        ("clear", Write::ClearAccepted),
        ("new index", Write::PutAccepted(records(1..2, 500))),
        ("new log", Write::Append(records(1..2, RECORD_BYTES))),
    ] {
        disk.write(vec![write]).unwrap();
        disk.sync().unwrap();
        let sizes = std::mem::take(&mut disk.store.lock().file.sync_sizes);
        // A sync follows the batch that reaches the next segment.
        assert!(
            sizes.iter().all(|bytes| *bytes < 2 * SEGMENT),
            "{case}: {sizes:?}"
        );
        // The others are those of the opening, of the last segment, and of the caller.
        let syncs_max = sizes.iter().sum::<i64>() / SEGMENT + 3;
        assert!(sizes.len() as i64 <= syncs_max, "{case}: {sizes:?}");
    }
}
