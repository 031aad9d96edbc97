//! Tests of the archive writer: crash recovery, duplicate transactions and gaps.

use std::fs;
use std::path::Path;

use quorate_types::Gtid;

use super::writer::ArchiveWriter;
use crate::store::archive::ArchiveCatalog;
use crate::store::scan::scan_binlog;
use crate::store::testing::{binlog_file, gtid, set};

/// Writes a new file in the way a node streams it: the file header, then each transaction in two
/// chunks.
fn write_file(writer: &mut ArchiveWriter, sequences: std::ops::RangeInclusive<u64>) {
    let (bytes, ends) = binlog_file(writer.executed(), sequences.clone());
    writer.start_file().unwrap();
    writer.write(&bytes[..ends[0]], None).unwrap();
    for (sequence, span) in sequences.zip(ends.windows(2)) {
        let (first, rest) = bytes[span[0]..span[1]].split_at(30);
        writer.write(first, None).unwrap();
        writer.write(rest, Some(gtid(sequence))).unwrap();
    }
}

/// Returns the GTIDs of all files listed in `binlog.index`, in order.
fn archived_gtids(dir: &Path) -> Vec<Gtid> {
    let index = fs::read_to_string(dir.join("binlog.index")).unwrap();
    let mut gtids = Vec::new();
    for name in index.lines() {
        let scan = scan_binlog(&dir.join(name), |span| gtids.push(span.gtid)).unwrap();
        assert_eq!(scan.damage, None, "{name}");
    }
    gtids
}

#[test]
fn crash_at_any_offset_keeps_each_transaction_once() {
    let (bytes, ends) = binlog_file(&set("1-2"), 3..=5);
    let crash_offsets = (0..bytes.len()).step_by(17);
    for offset in crash_offsets.chain(ends.iter().copied()) {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let mut writer = ArchiveWriter::open(dir).unwrap();
        write_file(&mut writer, 1..=2);
        writer.close_file().unwrap();
        drop(writer);
        fs::write(dir.join("binlog.000002.open"), &bytes[..offset]).unwrap();

        let mut writer = ArchiveWriter::open(dir).unwrap();
        let complete = ends[1..].iter().filter(|end| **end <= offset).count() as u64;
        assert_eq!(
            *writer.executed(),
            set(&format!("1-{}", 2 + complete)),
            "{offset}"
        );
        if complete < 3 {
            write_file(&mut writer, 3 + complete..=5);
        }
        writer.close_file().unwrap();
        assert_eq!(archived_gtids(dir), [1, 2, 3, 4, 5].map(gtid), "{offset}");
    }
}

#[test]
fn files_survive_stale_or_missing_catalog() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut writer = ArchiveWriter::open(dir).unwrap();
    assert!(
        ArchiveWriter::open(dir).is_err(),
        "a second writer must be rejected"
    );
    write_file(&mut writer, 1..=2);
    writer.close_file().unwrap();
    let saved_catalog = fs::read(dir.join("archive.json")).unwrap();
    let first = fs::read(dir.join("binlog.000001")).unwrap();
    write_file(&mut writer, 3..=3);
    writer.close_file().unwrap();
    let expected = ArchiveCatalog::read(dir).unwrap();
    drop(writer);

    // Simulate a crash between renaming the file and saving the catalog, then a deleted catalog.
    fs::write(dir.join("archive.json"), saved_catalog).unwrap();
    assert_eq!(ArchiveCatalog::read(dir).unwrap(), expected);
    fs::remove_file(dir.join("archive.json")).unwrap();
    let mut writer = ArchiveWriter::open(dir).unwrap();
    assert_eq!(ArchiveCatalog::read_live(dir).unwrap(), expected);
    write_file(&mut writer, 4..=4);
    assert_eq!(
        ArchiveCatalog::read_live(dir).unwrap().files.len(),
        3,
        "the catalog must include the open file"
    );
    // A partial transaction, as left by a broken connection.
    writer.write(b"half", None).unwrap();
    writer.recover().unwrap();
    assert_eq!(*writer.executed(), set("1-4"));
    assert_eq!(archived_gtids(dir), [1, 2, 3, 4].map(gtid));
    assert_eq!(fs::read(dir.join("binlog.000001")).unwrap(), first);
}

#[test]
fn rejects_duplicate_transaction() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = ArchiveWriter::open(dir.path()).unwrap();
    write_file(&mut writer, 1..=2);
    let error = writer.write(b"again", Some(gtid(2))).unwrap_err();
    assert!(
        error.to_string().contains("duplicate transaction"),
        "{error}"
    );
}

#[test]
fn resumes_after_gap() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = ArchiveWriter::open(dir.path()).unwrap();
    write_file(&mut writer, 1..=2);
    writer.skip(&set("1-7")).unwrap();
    // The gap must survive a restart that happens before any further transaction arrives.
    drop(writer);
    let mut writer = ArchiveWriter::open(dir.path()).unwrap();
    assert_eq!(*writer.executed(), set("1-7"));
    write_file(&mut writer, 8..=9);
    writer.close_file().unwrap();
    drop(writer);
    assert_eq!(
        *ArchiveWriter::open(dir.path()).unwrap().executed(),
        set("1-9")
    );
}
