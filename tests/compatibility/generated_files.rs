//! Names of the files that commands write without a cluster, and of the packaged systemd units.

use std::path::Path;
use std::process::Command;

use quorate_tests::{ReleasedList, path_exists};

use crate::BINARY;

/// The host names only end up in certificates and configuration files; nothing connects to them.
const COMMANDS: [&str; 6] = [
    "certs --out certs --nodes db1,db2,db3",
    "certs --out certs --add monitoring --add admin=alice",
    "init --out init --hosts db1,db2,db3 --prometheus",
    "manual --out manual",
    "passwords new --out init",
    "add-proxy web --out init",
];

#[test]
fn commands_write_released_file_names() {
    let dir = tempfile::tempdir().expect("create a directory");
    for args in COMMANDS {
        let mut command = Command::new(BINARY);
        let output = command.args(args.split(' ')).current_dir(&dir).output();
        let output = output.expect("run quorate");
        assert!(output.status.success(), "{args}: {output:?}");
    }
    ReleasedList::load("files-generated.txt").assert_all(|entry| path_exists(dir.path(), entry));
}

/// Building the package takes minutes, so this test checks the directory that its units are copied from.
#[test]
fn package_has_released_systemd_units() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/quorate/packaging");
    ReleasedList::load("systemd-units.txt").assert_all(|entry| path_exists(&dir, entry));
}
