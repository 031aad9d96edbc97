//! Tests of the archive writer: crash recovery, duplicate transactions and gaps.

use std::fs;
use std::path::Path;

use quorate_types::Gtid;

use super::writer::Writer;
use crate::store::archive::List;
use crate::store::examine::examine;
use crate::store::testing::{file, gtid, set};

/// Writes a new file in the way a node streams it: the file header, then each transaction in two
/// chunks.
fn send(writer: &mut Writer, sequences: std::ops::RangeInclusive<u64>) {
    let (bytes, ends) = file(writer.executed(), sequences.clone());
    writer.begin().unwrap();
    writer.write(&bytes[..ends[0]], None).unwrap();
    for (sequence, place) in sequences.zip(ends.windows(2)) {
        let (first, rest) = bytes[place[0]..place[1]].split_at(30);
        writer.write(first, None).unwrap();
        writer.write(rest, Some(gtid(sequence))).unwrap();
    }
}

/// Returns the GTIDs of all files listed in `binlog.index`, in order.
fn archived(folder: &Path) -> Vec<Gtid> {
    let index = fs::read_to_string(folder.join("binlog.index")).unwrap();
    let mut gtids = Vec::new();
    for name in index.lines() {
        let found = examine(&folder.join(name), |place| gtids.push(place.gtid)).unwrap();
        assert_eq!(found.damage, None, "{name}");
    }
    gtids
}

#[test]
fn a_crash_at_any_byte_loses_nothing_and_doubles_nothing() {
    let (bytes, ends) = file(&set("1-2"), 3..=5);
    let cuts = (0..bytes.len()).step_by(17);
    for cut in cuts.chain(ends.iter().copied()) {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let mut writer = Writer::open(folder).unwrap();
        send(&mut writer, 1..=2);
        writer.close().unwrap();
        drop(writer);
        fs::write(folder.join("binlog.000002.open"), &bytes[..cut]).unwrap();

        let mut writer = Writer::open(folder).unwrap();
        let whole = ends[1..].iter().filter(|end| **end <= cut).count() as u64;
        assert_eq!(
            *writer.executed(),
            set(&format!("1-{}", 2 + whole)),
            "{cut}"
        );
        if whole < 3 {
            send(&mut writer, 3 + whole..=5);
        }
        writer.close().unwrap();
        assert_eq!(archived(folder), [1, 2, 3, 4, 5].map(gtid), "{cut}");
    }
}

#[test]
fn a_file_keeps_its_content_whatever_is_lost_of_the_list() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let mut writer = Writer::open(folder).unwrap();
    assert!(Writer::open(folder).is_err(), "a second writer must be rejected");
    send(&mut writer, 1..=2);
    writer.close().unwrap();
    let list = fs::read(folder.join("archive.json")).unwrap();
    let first = fs::read(folder.join("binlog.000001")).unwrap();
    send(&mut writer, 3..=3);
    writer.close().unwrap();
    let whole = List::read(folder).unwrap();
    drop(writer);

    // Simulate a crash between renaming the file and saving the catalog, then a deleted catalog.
    fs::write(folder.join("archive.json"), list).unwrap();
    assert_eq!(List::read(folder).unwrap(), whole);
    fs::remove_file(folder.join("archive.json")).unwrap();
    let mut writer = Writer::open(folder).unwrap();
    assert_eq!(List::look(folder).unwrap(), whole);
    send(&mut writer, 4..=4);
    assert_eq!(
        List::look(folder).unwrap().files.len(),
        3,
        "the catalog must include the open file"
    );
    // A partial transaction, as left by a broken connection.
    writer.write(b"half", None).unwrap();
    writer.settle().unwrap();
    assert_eq!(*writer.executed(), set("1-4"));
    assert_eq!(archived(folder), [1, 2, 3, 4].map(gtid));
    assert_eq!(fs::read(folder.join("binlog.000001")).unwrap(), first);
}

#[test]
fn a_transaction_that_comes_twice_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let mut writer = Writer::open(folder.path()).unwrap();
    send(&mut writer, 1..=2);
    let again = writer.write(b"again", Some(gtid(2))).unwrap_err();
    assert!(again.to_string().contains("duplicate transaction"), "{again}");
}

#[test]
fn an_archive_goes_on_behind_a_gap() {
    let folder = tempfile::tempdir().unwrap();
    let mut writer = Writer::open(folder.path()).unwrap();
    send(&mut writer, 1..=2);
    writer.leave_out(&set("1-7")).unwrap();
    // The gap must survive a restart that happens before any further transaction arrives.
    drop(writer);
    let mut writer = Writer::open(folder.path()).unwrap();
    assert_eq!(*writer.executed(), set("1-7"));
    send(&mut writer, 8..=9);
    writer.close().unwrap();
    drop(writer);
    assert_eq!(*Writer::open(folder.path()).unwrap().executed(), set("1-9"));
}
