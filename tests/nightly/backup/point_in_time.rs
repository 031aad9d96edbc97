//! Tests point-in-time recovery. A backup and a binlog archive are taken under write load and
//! across a failover, and are then used to restore a new cluster to a given GTID or timestamp.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_tests::{
    Archiver, Cluster, ClusterOptions, RestorePoint, RowWriter, SqlClient, assert_restores,
    cluster_backup_dir, eventually, mysql, run_quorate,
};
use quorate_types::GtidSet;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum lag of the archive while the nodes are reachable.
const MAX_ARCHIVE_LAG: Duration = Duration::from_secs(3);
const SETUP: [&str; 3] = [
    RowWriter::CREATE_TABLE,
    RestorePoint::EVENT,
    RestorePoint::DISABLED_EVENT,
];
/// Statements that only the archive has.
const EVENT_CHANGES: [&str; 2] = [
    "ALTER EVENT app.later DISABLE",
    "CREATE EVENT app.new ON SCHEDULE AT '2037-01-01' DO DO 0",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restores_to_a_gtid_and_to_a_timestamp() {
    let binary = BINARY;
    let store = tempfile::tempdir().expect("create the backup directory");
    let mut cluster = Cluster::start("backup", binary, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.node(primary).root().await;
    sql.run_all(&SETUP).await;
    let writer = RowWriter::start_throttled(cluster.read_write_ports(), 2);
    let archiver = Archiver::start(binary, &cluster, store.path());
    writer.wait_for_more_than(50, TIMEOUT).await;
    let out = store.path().display().to_string();
    let nodes = cluster.connection_args();
    let nodes = nodes.iter().map(String::as_str);
    let backup: Vec<_> = ["backup", "create", &out]
        .into_iter()
        .chain(nodes)
        .collect();
    println!("{}", run_quorate(binary, &backup));
    assert!(!cluster.node(primary).dir.join("backup").exists());

    RestorePoint::create_tables(&cluster, primary).await;
    run_order_dependent_update(&mut sql).await;
    let before = RestorePoint::record(&cluster, primary).await;
    cluster.kill_node(primary).await;
    let others = cluster.others(primary);
    let next = cluster.wait_for_primary_among(&others, TIMEOUT).await;
    let acknowledged = writer.snapshot().acknowledged.len();
    writer.wait_for_more_than(acknowledged + 50, TIMEOUT).await;
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    // Switch back, so that the transactions of one server UUID appear in separate parts of the
    // archive.
    let switchover = ["switchover", "--to", &primary.to_string()];
    let switched = cluster.run_command(next, &switchover).await;
    switched.expect("switch back");
    let acknowledged = writer.snapshot().acknowledged.len();
    writer.wait_for_more_than(acknowledged + 50, TIMEOUT).await;
    cluster
        .node(primary)
        .root()
        .await
        .run_all(&EVENT_CHANGES)
        .await;
    let after = RestorePoint::record(&cluster, primary).await;
    writer.wait_for_more_than(acknowledged + 100, TIMEOUT).await;
    let outcomes = writer.finish().await;
    println!(
        "{} rows, longest pause {:?}",
        outcomes.acknowledged.len(),
        outcomes.longest_gap()
    );

    let all = cluster.node(next).root().await.gtid_executed().await;
    let files = cluster_backup_dir(store.path()).join("archive");
    let caught_up = eventually(MAX_ARCHIVE_LAG, async || {
        gtids_in_all_files(&files).await == all
    });
    assert!(caught_up.await, "the archive did not catch up");
    archiver.stop();
    // The archiver can be stopped at any time and restarted.
    let archiver = Archiver::start(binary, &cluster, store.path());
    let closed = eventually(TIMEOUT, async || {
        gtids_in_indexed_files(&files).await == all
    });
    assert!(
        closed.await,
        "the GTIDs in the archive differ from those on the servers"
    );
    archiver.stop();
    cluster.stop();

    println!("{}", run_quorate(binary, &["backup", "list", &out]));
    let gtid = before.last.to_string();
    assert_restores(binary, store.path(), &gtid, &before).await;
    let time = format!("{} UTC", after.time);
    assert_restores(binary, store.path(), &time, &after).await;
}

/// Creates a table and runs an `UPDATE` on it that the restore can replay only row by row.
async fn run_order_dependent_update(sql: &mut SqlClient) {
    sql.run_all(&[
        "CREATE TABLE app.list (pos INT, UNIQUE (pos))",
        "INSERT INTO app.list VALUES (1), (2), (3)",
        "UPDATE app.list SET pos = pos + 1 ORDER BY pos DESC",
    ])
    .await;
}

/// Returns the GTIDs in all archive files, including the one that is still being written.
async fn gtids_in_all_files(archive: &Path) -> GtidSet {
    let files = archive
        .read_dir()
        .expect("list the archive")
        .flatten()
        .map(|file| file.path());
    let is_binlog = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str());
        name.is_some_and(|name| name.starts_with("binlog.0"))
    };
    let mut files: Vec<_> = files.filter(is_binlog).collect();
    files.sort();
    read_gtids(files).await
}

/// Returns the GTIDs in the archive files that `binlog.index` lists.
async fn gtids_in_indexed_files(archive: &Path) -> GtidSet {
    let index = std::fs::read_to_string(archive.join("binlog.index")).unwrap_or_default();
    read_gtids(index.lines().map(|line| archive.join(line)).collect()).await
}

/// Returns the GTIDs that `mysqlbinlog` reads from `files` with checksum verification on. Panics if
/// a GTID occurs twice.
async fn read_gtids(files: Vec<PathBuf>) -> GtidSet {
    let mut set = GtidSet::new();
    if files.is_empty() {
        return set;
    }
    let mut command = mysql().await.tool("mysqlbinlog");
    command.args(["--verify-binlog-checksum", "--base64-output=DECODE-ROWS"]);
    let output = command.args(files).output().expect("run mysqlbinlog");
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let next = line.split("GTID_NEXT= '").nth(1);
        let gtid = next.and_then(|rest| rest.split('\'').next());
        if let Some(gtid) = gtid.filter(|gtid| *gtid != "AUTOMATIC") {
            let is_new = set.insert(gtid.parse().expect("parse the GTID"));
            assert!(is_new, "duplicate GTID {gtid}");
        }
    }
    set
}
