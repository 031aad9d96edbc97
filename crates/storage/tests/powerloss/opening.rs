//! Kills a process at each file system change that it makes while opening the store, and checks
//! that the store still opens with the same contents.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_storage::{LogDisk, Options, SledDisk};

use crate::contents;
use crate::workload::Workload;
use crate::writer::build_shim;

fn open(dir: &Path) -> Result<SledDisk, quorate_storage::Error> {
    SledDisk::open(dir, &Options::default())
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &to),
            false => drop(fs::copy(entry.path(), to).unwrap()),
        }
    }
}

/// Opens a copy of `store` in a child process that is killed just before its file system change
/// `number`. Returns whether it got that far. If so, the directory `live` has the state after a
/// kill, and `durable` the state after a power loss.
fn dies_at(number: u32, store: &Path, root: &Path, shim: &Path) -> bool {
    let (live, durable) = (root.join("live"), root.join("durable"));
    for folder in [&live, &durable] {
        if folder.exists() {
            fs::remove_dir_all(folder).unwrap();
        }
        copy(store, folder);
    }
    let status = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "opening::opens_until_it_is_killed", "--ignored"])
        .env("LD_PRELOAD", shim)
        .env("PL_LIVE", live)
        .env("PL_DURABLE", durable)
        .env("PL_DIES_AT", number.to_string())
        .stdout(Stdio::null())
        .status()
        .unwrap();
    assert!(status.success() || status.signal() == Some(9), "{status}");
    !status.success()
}

/// Checks a crash at every file system change while opening `store`, and returns the number of
/// crash points.
fn every_cut_is_survived(store: &Path) -> u32 {
    let root = tempfile::tempdir().unwrap();
    let root = root.path().canonicalize().unwrap();
    let shim = build_shim(&root);
    let original = root.join("original");
    copy(store, &original);
    let expected = contents(&open(&original).unwrap().reader()).unwrap();
    let mut number = 1;
    while dies_at(number, store, &root, &shim) {
        for left in ["live", "durable"] {
            let disk = open(&root.join(left))
                .unwrap_or_else(|error| panic!("{left}, change {number}: {error}"));
            assert_eq!(contents(&disk.reader()).unwrap(), expected);
        }
        number += 1;
    }
    number - 1
}

#[test]
fn a_kill_at_any_moment_of_an_opening_leaves_a_log_that_opens() {
    let dir = tempfile::tempdir().unwrap();
    let cuts = every_cut_is_survived(dir.path());
    println!("empty store: {cuts} crash points");
    assert!(cuts > 10);

    let mut disk = open(dir.path()).unwrap();
    for writes in Workload::new(1).take(200) {
        disk.write(writes).unwrap();
        disk.sync().unwrap();
        disk.tidy().unwrap();
    }
    // Copy the store while it is open, as a kill would leave it, without the writes made on drop.
    let killed = tempfile::tempdir().unwrap();
    copy(dir.path(), killed.path());
    drop(disk);
    let cuts = every_cut_is_survived(killed.path());
    println!("populated store: {cuts} crash points");
    assert!(cuts > 10);
}

#[test]
#[ignore = "runs only as a child process of the other tests"]
fn opens_until_it_is_killed() {
    let Some(live) = std::env::var_os("PL_LIVE").map(PathBuf::from) else {
        return;
    };
    // Do not drop the store, because the writes made on drop are not under test.
    std::mem::forget(open(&live).unwrap());
    // sled's threads exit with the process.
}
