use quorate_binlog::build::{EventBuilder, FileBuilder};
use quorate_types::GtidSet;

use super::*;

fn binlogs() -> (tempfile::TempDir, LocalBinlogs) {
    let folder = tempfile::tempdir().unwrap();
    let binlogs = LocalBinlogs::new(folder.path().join("mysql"), folder.path().join("cut"));
    std::fs::create_dir(&binlogs.data_folder).unwrap();
    for i in 1..=3 {
        let name = format!("binlog.00000{i}");
        std::fs::write(binlogs.data_folder.join(name), vec![i; 100]).unwrap();
    }
    let index = "./binlog.000001\n./binlog.000002\n./binlog.000003\n";
    std::fs::write(binlogs.data_folder.join(INDEX), index).unwrap();
    (folder, binlogs)
}

#[test]
fn an_empty_file_takes_the_place_of_all_others_and_looks_like_the_last_one() {
    for flags in [0, FLAG_IN_USE] {
        let (_folder, binlogs) = binlogs();
        let events = EventBuilder::new(7);
        let format = events.format_description("8.4.5-log", 0);
        let mut last = FileBuilder::with_format(events, &format, &GtidSet::new()).into_bytes();
        last[FLAGS_AT as usize] |= flags;
        std::fs::write(binlogs.data_folder.join("binlog.000003"), &last).unwrap();
        // A file with a similar name that is not a binlog file must not be removed.
        std::fs::write(binlogs.data_folder.join("binlog.000002.bak"), "mine").unwrap();
        for new in ["binlog.000004", "binlog.000004", "binlog.000005"] {
            binlogs.make_empty(new).unwrap();
            binlogs.keep_only(new).unwrap();
            assert_eq!(binlogs.list().unwrap(), [new]);
            assert_eq!(binlogs.left_open().unwrap().is_some(), flags != 0);
            assert_eq!(
                binlogs.written_by(new).unwrap(),
                Some(Version::new(8, 4, 5))
            );
        }
        let mut left: Vec<String> = std::fs::read_dir(&binlogs.data_folder)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned())
            .collect();
        left.sort();
        assert_eq!(left, ["binlog.000002.bak", "binlog.000005", INDEX]);
    }
}

/// mysqld purges expired binlog files on its own.
#[test]
fn a_note_outlives_the_file_that_it_ends_with() {
    let (_folder, binlogs) = binlogs();
    std::fs::remove_file(binlogs.data_folder.join("binlog.000001")).unwrap();
    for (last, text) in [("binlog.000001", "gone"), ("binlog.000002", "there")] {
        binlogs.note_judged(last, text).unwrap();
        assert_eq!(binlogs.judged().unwrap().as_deref(), Some(text));
    }
}

#[test]
fn an_index_of_zeros_is_made_anew() {
    let (_folder, binlogs) = binlogs();
    std::fs::write(binlogs.data_folder.join(INDEX), [0; 60]).unwrap();
    assert_eq!(binlogs.list().unwrap().len(), 3);
    binlogs.make_empty("binlog.000004").unwrap();
    binlogs.keep_only("binlog.000004").unwrap();
    assert_eq!(binlogs.list().unwrap(), ["binlog.000004"]);
}

#[test]
fn of_torn_files_nothing_is_copied() {
    let (_folder, binlogs) = binlogs();
    let version = Version::new(9, 7, 4);
    let binlogs = binlogs.of_program(version);
    binlogs.make_empty("binlog.000004").unwrap();
    binlogs.keep_only("binlog.000004").unwrap();
    assert!(binlogs.left_open().unwrap().is_some());
    assert_eq!(binlogs.written_by("binlog.000004").unwrap(), Some(version));
}

#[test]
fn the_index_that_a_crash_left_is_read_and_foreign_folders_are_refused() {
    let (_folder, binlogs) = binlogs();
    let index = binlogs.data_folder.join(INDEX);
    let left = binlogs.data_folder.join(format!("{INDEX}{OF_A_CRASH}"));
    std::fs::rename(&index, left).unwrap();
    assert_eq!(binlogs.list().unwrap().len(), 3);
    binlogs.make_empty("binlog.000004").unwrap();
    binlogs.keep_only("binlog.000004").unwrap();
    assert!(index.exists());
    std::fs::write(&index, "/elsewhere/binlog.000001\n").unwrap();
    assert!(binlogs.list().is_err());
}

#[test]
fn an_index_names_its_files_in_every_way_that_a_server_writes() {
    let (folder, binlogs) = binlogs();
    let index = binlogs.data_folder.join(INDEX);
    let link = folder.path().join("link");
    std::os::unix::fs::symlink(&binlogs.data_folder, &link).unwrap();
    let (real, link) = (binlogs.data_folder.display(), link.display());
    let text = format!("{real}/binlog.000001\n./binlog.000002\r\n{link}/binlog.000003\n");
    std::fs::write(&index, text).unwrap();
    let all = ["binlog.000001", "binlog.000002", "binlog.000003"];
    assert_eq!(binlogs.list().unwrap(), all);
    binlogs.keep_only("binlog.000002").unwrap();
    assert_eq!(binlogs.list().unwrap(), all[1..2]);
    let written = std::fs::read_to_string(&index).unwrap();
    assert_eq!(written, "./binlog.000002\n");
    std::fs::write(&index, "deeper/binlog.000001\n").unwrap();
    assert!(binlogs.list().is_err());
}

#[test]
fn the_binlog_of_any_server_is_found_by_its_index() {
    let folder = tempfile::tempdir().unwrap();
    assert!(LocalBinlogs::find(folder.path()).is_err());
    std::fs::write(folder.path().join("host-relay-bin.index"), "").unwrap();
    assert!(LocalBinlogs::find(folder.path()).is_err());
    std::fs::write(folder.path().join("mysql-bin.index_crash_safe"), "").unwrap();
    let found = LocalBinlogs::find(folder.path()).unwrap();
    assert_eq!(found.index(), "mysql-bin.index");
    std::fs::write(folder.path().join("other.index"), "").unwrap();
    assert!(LocalBinlogs::find(folder.path()).is_err());
    // The index of a managed server takes precedence over any others.
    std::fs::write(folder.path().join(INDEX), "").unwrap();
    assert_eq!(LocalBinlogs::find(folder.path()).unwrap().index(), INDEX);
}

#[test]
fn what_was_cut_is_listed_and_removed_by_its_name() {
    let (folder, binlogs) = binlogs();
    assert_eq!(binlogs.kept().unwrap(), []);
    binlogs.keep_aside("4-1", "binlog.000002", 60..100).unwrap();
    binlogs.keep_aside("4-1", "binlog.000003", 0..100).unwrap();
    binlogs.describe_kept("4-1", "why").unwrap();
    std::fs::write(folder.path().join("cut/3-binlog.000001-7"), "old").unwrap();
    let mut kept = binlogs.kept().unwrap();
    kept.sort_by(|one, other| one.name.cmp(&other.name));
    let of: Vec<_> = kept
        .iter()
        .map(|cut| (cut.name.as_str(), cut.bytes))
        .collect();
    assert_eq!(of, [("3-binlog.000001-7", 3), ("4-1", 143)]);
    assert!(kept.iter().all(|cut| cut.at_ms > 1_600_000_000_000));
    for name in ["4-1", "4-1", "3-binlog.000001-7"] {
        binlogs.forget_kept(name).unwrap();
    }
    assert_eq!(binlogs.kept().unwrap(), []);
    for outside in ["", ".", "..", "../mysql", "/etc"] {
        assert!(binlogs.forget_kept(outside).is_err(), "{outside}");
    }
}

#[test]
fn a_binlog_that_was_not_closed_is_named_whatever_it_is_called() {
    let (_folder, binlogs) = binlogs();
    let data = &binlogs.data_folder;
    let mut closed = vec![0; 100];
    std::fs::write(data.join("binlog.000003"), &closed).unwrap();
    assert_eq!(binlogs.left_open().unwrap(), None);
    closed[21] = FLAG_IN_USE;
    std::fs::write(data.join("mysql-bin.000007"), &closed).unwrap();
    std::fs::write(data.join("mysql-bin.index"), "./mysql-bin.000007\n").unwrap();
    let open = Some("mysql-bin.000007".to_owned());
    assert_eq!(binlogs.left_open().unwrap(), open);
    std::fs::write(data.join("mysql-bin.000007"), &closed[..10]).unwrap();
    assert_eq!(binlogs.left_open().unwrap(), open);
}

#[test]
fn who_wrote_a_file_is_read_from_its_beginning() {
    let (_folder, binlogs) = binlogs();
    let path = binlogs.data_folder.join("binlog.000003");
    let events = EventBuilder::new(7);
    // Versions that Quorate does not support are recognized too.
    for (text, version) in [
        ("8.4.5-log", Version::new(8, 4, 5)),
        ("5.7.44-log", Version::new(5, 7, 44)),
    ] {
        let format = events.format_description(text, 0);
        let file = FileBuilder::with_format(events, &format, &GtidSet::new());
        std::fs::write(&path, file.into_bytes()).unwrap();
        let known = binlogs.written_by("binlog.000003").unwrap();
        assert_eq!(known, Some(version));
    }
    // A damaged or truncated header has no version.
    assert_eq!(binlogs.written_by("binlog.000001").unwrap(), None);
    std::fs::write(&path, [0xfe; 40]).unwrap();
    assert_eq!(binlogs.written_by("binlog.000003").unwrap(), None);
}
