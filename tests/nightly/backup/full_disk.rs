//! A full backup disk recovers with the next backup, and the archiver continues without a gap.

use std::process::Command;
use std::time::Duration;

use quorate_tests::{
    Archiver, Cluster, ClusterOptions, RestorePoint, RowWriter, SmallDisk, assert_restores,
    run_quorate, wait_until_archived,
};
use serde_json::Value;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oldest_backups_make_room() {
    fill_and_recover(false).await;
}

/// All these backups together are smaller than the data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compressed_backups_make_room() {
    fill_and_recover(true).await;
}

async fn fill_and_recover(compresses: bool) {
    let root = tempfile::tempdir().expect("create a temp directory");
    let store = root.path().join("store");
    std::fs::create_dir(&store).expect("create the backup directory");
    let disk = SmallDisk::mount(&store, 2000);
    let options = ClusterOptions {
        nodes: 1,
        ..ClusterOptions::default()
    };
    let name = format!("full-backup-disk-{compresses}");
    let cluster = Cluster::start(&name, BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.node(primary).root().await;
    sql.run_all(&[RowWriter::CREATE_TABLE, RestorePoint::EVENT])
        .await;
    let archiver = Archiver::start(BINARY, &cluster, &store);
    let dir = store.display().to_string();
    let create = |flags: &[&str]| {
        let mut command = Command::new(BINARY);
        command.args(["backup", "create", &dir, "--keep", "9"]);
        command.args((!compresses).then_some("--no-compress"));
        let status = command.args(flags).args(cluster.connection_args()).status();
        status.expect("run quorate").success()
    };
    let backups = || -> Vec<Value> {
        let listed = run_quorate(BINARY, &["backup", "list", &dir, "--json"]);
        let listed: Value = serde_json::from_str(&listed).expect("parse the list");
        let backups = listed["clusters"][0]["backups"].as_array();
        backups.expect("the list has backups").clone()
    };
    assert!((0..8).all(|_| create(&[])), "a backup failed");
    let before = backups();

    disk.fill();
    RestorePoint::create_tables(&cluster, primary).await;
    // This does not fit into the last block of the archive file.
    sql.run_all(&[
        "CREATE TABLE app.wide (id INT PRIMARY KEY, x BLOB)",
        "INSERT INTO app.wide VALUES (1, REPEAT('x', 60000))",
    ])
    .await;
    let point = RestorePoint::record(&cluster, primary).await;
    assert!(!create(&[]), "a backup fit on the full disk");
    assert_eq!(backups(), before, "--keep alone must delete nothing");
    assert!(create(&["--prune-if-full"]), "the disk is still full");
    let after = backups();
    assert!(after.contains(&before[7]) && !after.contains(&before[0]));

    let gtids = point.last.to_string().parse().expect("parse the GTID");
    wait_until_archived(&store, &gtids, TIMEOUT).await;
    // Only the large backups free enough space for a trial restore.
    if !compresses {
        run_quorate(BINARY, &["backup", "verify", &dir]);
    }
    archiver.stop();
    cluster.stop();
    // The point precedes the newest backup, so it needs the archive of the time without space.
    assert_restores(BINARY, &store, &format!("{} UTC", point.time), &point).await;
}
