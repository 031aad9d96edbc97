//! Tests point-in-time recovery. A backup and a binlog archive are taken under write load and
//! across a failover, and are then used to restore a new cluster to a given GTID or timestamp.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_tests::{
    Archiver, Cluster, Options, RestorePoint, Writer, assert_restores, cluster_backup_dir,
    eventually, mysql, run_quorate,
};
use quorate_types::GtidSet;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(20);
/// The maximum lag of the archive while the nodes are reachable.
const BEHIND_MAX: Duration = Duration::from_secs(3);
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restores_to_a_gtid_and_to_a_timestamp() {
    let program = PROGRAM;
    let store = tempfile::tempdir().expect("create the backup directory");
    let mut cluster = Cluster::start("backup", program, Options::default()).await;
    let primary = cluster.wait_for_primary(SOON).await;
    let mut sql = cluster.node(primary).root().await;
    for statement in [Writer::TABLE, RestorePoint::EVENT] {
        sql.run(statement).await.expect(statement);
    }
    let writer = Writer::steady(cluster.read_write_ports(), 2);
    let archive = Archiver::start(program, &cluster, store.path());
    writer.wait_for_more_than(50, SOON).await;
    let out = store.path().display().to_string();
    let nodes = cluster.connection_args();
    let nodes = nodes.iter().map(String::as_str);
    let backup: Vec<_> = ["backup", "--out", &out].into_iter().chain(nodes).collect();
    println!("{}", run_quorate(program, &backup));
    assert!(!cluster.node(primary).dir.join("backup").exists());

    RestorePoint::create_tables(&cluster, primary).await;
    // The restore can replay this UPDATE only row by row.
    for statement in [
        "CREATE TABLE app.list (pos INT, UNIQUE (pos))",
        "INSERT INTO app.list VALUES (1), (2), (3)",
        "UPDATE app.list SET pos = pos + 1 ORDER BY pos DESC",
    ] {
        sql.run(statement).await.expect(statement);
    }
    let before = RestorePoint::record(&cluster, primary).await;
    cluster.kill_node(primary).await;
    let next = cluster
        .wait_for_primary_among(&cluster.others(primary), SOON)
        .await;
    let acknowledged = writer.so_far().acknowledged.len();
    writer.wait_for_more_than(acknowledged + 50, SOON).await;
    cluster.node_mut(primary).start(false);
    cluster.wait_until_whole(Duration::from_secs(60)).await;
    // Switch back, so that the transactions of one server UUID appear in separate parts of the
    // archive.
    let back = ["switchover", "--to", &primary.to_string()];
    cluster.ask(next, &back).await.expect("switch back");
    let acknowledged = writer.so_far().acknowledged.len();
    writer.wait_for_more_than(acknowledged + 50, SOON).await;
    let after = RestorePoint::record(&cluster, primary).await;
    writer.wait_for_more_than(acknowledged + 100, SOON).await;
    let outcomes = writer.finish().await;
    println!(
        "{} rows, longest pause {:?}",
        outcomes.acknowledged.len(),
        outcomes.longest_gap()
    );

    let all = cluster.node(next).root().await.gtid_executed().await;
    let files = cluster_backup_dir(store.path()).join("archive");
    let caught_up = eventually(BEHIND_MAX, async || open_and_closed(&files).await == all);
    assert!(caught_up.await, "the archive did not catch up");
    archive.stop();
    // The archiver can be stopped at any time and restarted.
    let archive = Archiver::start(program, &cluster, store.path());
    let closed = eventually(SOON, async || gtids_of_the_tool(&files).await == all);
    assert!(
        closed.await,
        "the GTIDs in the archive differ from those on the servers"
    );
    archive.stop();
    cluster.stop();

    println!("{}", run_quorate(program, &["backup", "--list", &out]));
    let gtid = before.last.to_string();
    assert_restores(program, store.path(), &gtid, &before).await;
    let time = format!("{} UTC", after.time);
    assert_restores(program, store.path(), &time, &after).await;
}

/// Returns the GTIDs in all archive files, including the one that is still being written.
async fn open_and_closed(archive: &Path) -> GtidSet {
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
    gtids(files).await
}

/// Returns the GTIDs in the archive files that `binlog.index` lists.
async fn gtids_of_the_tool(archive: &Path) -> GtidSet {
    let index = std::fs::read_to_string(archive.join("binlog.index")).unwrap_or_default();
    gtids(index.lines().map(|line| archive.join(line)).collect()).await
}

/// Returns the GTIDs that `mysqlbinlog` reads from `files` with checksum verification on. Panics if
/// a GTID occurs twice.
async fn gtids(files: Vec<PathBuf>) -> GtidSet {
    let mut set = GtidSet::new();
    if files.is_empty() {
        return set;
    }
    let mut tool = mysql().await.tool("mysqlbinlog");
    tool.args(["--verify-binlog-checksum", "--base64-output=DECODE-ROWS"]);
    let output = tool.args(files).output().expect("run mysqlbinlog");
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let next = line.split("GTID_NEXT= '").nth(1);
        let gtid = next.and_then(|rest| rest.split('\'').next());
        if let Some(gtid) = gtid.filter(|gtid| *gtid != "AUTOMATIC") {
            let new = set.insert(gtid.parse().expect("parse the GTID"));
            assert!(new, "duplicate GTID {gtid}");
        }
    }
    set
}
