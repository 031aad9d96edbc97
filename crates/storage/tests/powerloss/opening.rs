//! Kills a process at each file system change that it makes while opening the store, and checks
//! that the store still opens with the same contents.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_storage::{LogDisk, SledDisk, SledOptions};

use crate::contents;
use crate::workload::Workload;
use crate::writer::build_shim;

fn open(dir: &Path) -> Result<SledDisk, quorate_storage::Error> {
    SledDisk::open(dir, &SledOptions::default())
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy_dir(&entry.path(), &to),
            false => drop(fs::copy(entry.path(), to).unwrap()),
        }
    }
}

/// Opens a copy of `store` in a child process that is killed just before its file system change
/// `number`. Returns whether it got that far. If so, the directory `live` has the state after a
/// kill, and `durable` the state after a power loss.
fn crash_at_change(number: u32, store: &Path, root: &Path, shim: &Path) -> bool {
    let (live, durable) = (root.join("live"), root.join("durable"));
    for dir in [&live, &durable] {
        if dir.exists() {
            fs::remove_dir_all(dir).unwrap();
        }
        copy_dir(store, dir);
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
fn check_every_crash_point(store: &Path) -> u32 {
    let root = tempfile::tempdir().unwrap();
    let root = root.path().canonicalize().unwrap();
    let shim = build_shim(&root);
    let original = root.join("original");
    copy_dir(store, &original);
    let expected = contents(&open(&original).unwrap().reader()).unwrap();
    let mut number = 1;
    while crash_at_change(number, store, &root, &shim) {
        for dir_name in ["live", "durable"] {
            let disk = open(&root.join(dir_name))
                .unwrap_or_else(|error| panic!("{dir_name}, change {number}: {error}"));
            assert_eq!(contents(&disk.reader()).unwrap(), expected);
        }
        number += 1;
    }
    number - 1
}

#[test]
#[ignore = "long tier"]
fn store_survives_kill_at_any_point_while_opening() {
    let dir = tempfile::tempdir().unwrap();
    let crash_points = check_every_crash_point(dir.path());
    println!("empty store: {crash_points} crash points");
    assert!(crash_points > 10);

    let mut disk = open(dir.path()).unwrap();
    for writes in Workload::new(1).take(200) {
        disk.write(writes).unwrap();
        disk.sync().unwrap();
        disk.tidy().unwrap();
    }
    // Copy the store while it is open, as a kill would leave it, without the writes made on drop.
    let killed = tempfile::tempdir().unwrap();
    copy_dir(dir.path(), killed.path());
    drop(disk);
    let crash_points = check_every_crash_point(killed.path());
    println!("populated store: {crash_points} crash points");
    assert!(crash_points > 10);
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
