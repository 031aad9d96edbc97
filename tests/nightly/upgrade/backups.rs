//! A release writes data, a backup and a binlog archive. The current version opens the data, continues the archive,
//! and restores the release's backup to points before and after the upgrade.
//!
//! All nodes are upgraded at once, so that no node of the release is left to repair one that cannot read its files.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_tests::{
    Archiver, Cluster, Release, RestorePoint, RowWriter, assert_restores, assert_rows_survived,
    cluster_backup_dir, copy_dir, released_binary, run_quorate,
};

use super::all_stopped::upgrade_all_nodes_and_compare_data;
use super::{TIMEOUT, assert_only_expected_warnings, wait_for_commits};
use crate::BINARY;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_fb90f36() {
    restore_across_upgrade(Release::FB90F36).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_f3db468a() {
    restore_across_upgrade(Release::F3DB468A).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_fb3f357d() {
    restore_across_upgrade(Release::FB3F357D).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_45675700() {
    restore_across_upgrade(Release::V0_3_0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_874ebe05() {
    restore_across_upgrade(Release::V0_4_0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_11c505ce() {
    restore_across_upgrade(Release::V0_5_0).await;
}

async fn restore_across_upgrade(release: Release) {
    let released = released_binary(release).await;
    let temp = tempfile::tempdir().expect("failed to create a directory for backups");
    let (continued, untouched) = (temp.path().join("continued"), temp.path().join("untouched"));
    std::fs::create_dir(&continued).expect("failed to create the backup directory");
    let name = format!("upgrade-backups-{}", release.commit);
    let mut cluster = Cluster::start(&name, &released, release.cluster_options()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.node(primary).root().await;
    sql.run_all(&[RowWriter::CREATE_TABLE, RestorePoint::EVENT])
        .await;
    drop(sql);

    println!("{} writes a backup and an archive", release.commit);
    let writer = RowWriter::start_throttled(cluster.read_write_ports(), 2);
    let archiver = Archiver::start(&released, &cluster, &continued);
    writer.wait_for_more_than(20, TIMEOUT).await;
    take_backup(&released, &cluster, &continued);
    create_parts_table(release, &cluster).await;
    let mut before_upgrade = record_archived_point(&cluster, &writer, &continued).await;
    archiver.stop();
    copy_dir(&continued, &untouched);
    // The next archiver must read these transactions from the Raft log that the release wrote.
    wait_for_commits(&writer).await;
    let outcomes = writer.finish().await;

    println!("the current version opens the data");
    upgrade_all_nodes_and_compare_data(&mut cluster).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &BTreeSet::new()).await;

    println!("the current version continues the archive");
    let archiver = Archiver::start(BINARY, &cluster, &continued);
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.node(primary).root().await;
    sql.run_all(&[
        "UPDATE app.written SET note = 'upgraded' WHERE id % 2 = 0",
        "INSERT INTO app.parts (id) VALUES (3)",
        "ALTER EVENT app.later ENABLE",
    ])
    .await;
    let after_upgrade = RestorePoint::record(&cluster, primary).await;
    sql.run_all(&["DELETE FROM app.written"]).await;
    wait_until_archived(&cluster, &continued).await;
    archiver.stop();
    assert_only_expected_warnings(&cluster);
    cluster.stop();

    // The release's backup of a replica does not have the status of the event.
    "?".clone_into(&mut before_upgrade.events);
    println!("restoring to a timestamp from the files as the release left them");
    assert_backup_is_listed(&untouched);
    let timestamp = format!("{} UTC", before_upgrade.time);
    assert_restores(BINARY, &untouched, &timestamp, &before_upgrade).await;

    println!("restoring the release's backup to a GTID after the upgrade");
    assert_backup_is_listed(&continued);
    let gtid = after_upgrade.last.to_string();
    assert_restores(BINARY, &continued, &gtid, &after_upgrade).await;
}

async fn create_parts_table(release: Release, cluster: &Cluster) {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    if release != Release::FB90F36 {
        return RestorePoint::create_tables(cluster, primary).await;
    }
    // This release does not record the session settings of DDL, so the table must not depend on them.
    let mut sql = cluster.node(primary).root().await;
    sql.run_all(&[
        "CREATE TABLE app.parts (id INT PRIMARY KEY, part DECIMAL(40, 20))",
        "INSERT INTO app.parts VALUES (1, 0.25), (2, 0.5)",
    ])
    .await;
}

fn take_backup(binary: &str, cluster: &Cluster, backup_dir: &Path) {
    let out = backup_dir.display().to_string();
    let connection = cluster.connection_args();
    // Every release understands this form.
    let mut args = vec!["backup", "--out", &out];
    args.extend(connection.iter().map(String::as_str));
    run_quorate(binary, &args);
}

/// Records a restore point, and waits until the archive extends past it: a restore must then stop early.
async fn record_archived_point(
    cluster: &Cluster,
    writer: &RowWriter,
    backup_dir: &Path,
) -> RestorePoint {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let point = RestorePoint::record(cluster, primary).await;
    wait_for_commits(writer).await;
    wait_until_archived(cluster, backup_dir).await;
    point
}

/// Waits until the archive has every transaction that the primary has executed so far.
async fn wait_until_archived(cluster: &Cluster, backup_dir: &Path) {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let executed = cluster.node(primary).root().await.gtid_executed().await;
    quorate_tests::wait_until_archived(backup_dir, &executed, TIMEOUT).await;
}

/// Checks that `backup list` has a table row for the only backup in `backup_dir`.
fn assert_backup_is_listed(backup_dir: &Path) {
    let entries = cluster_backup_dir(backup_dir).read_dir();
    let backups: Vec<_> = entries
        .expect("failed to list the backup directory")
        .flatten()
        .filter(|entry| entry.path().join("manifest.json").exists())
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    assert_eq!(backups.len(), 1, "{backups:?}");
    let dir = backup_dir.display().to_string();
    let list = run_quorate(BINARY, &["backup", "list", &dir]);
    println!("{list}");
    // A warning about an unreadable backup has the full path instead of the bare name.
    assert!(list.split_whitespace().any(|cell| cell == backups[0]));
}
